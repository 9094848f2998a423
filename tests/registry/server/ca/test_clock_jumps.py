"""Leaves and roots while a wall clock is wrong, and after its correction."""

import asyncio
from itertools import pairwise

import pytest
from prometheus_client import CollectorRegistry
from structlog.testing import capture_logs
from support.catalog import ca_configuration
from support.memory_server import MemoryServer
from support.scenarios import run_by

from lictor.connect.ca import authority as rules
from lictor.connect.ca import certificates
from lictor.raft.simulation.world import World
from lictor.registry.agent.mesh.leaf_certs import LeafCerts
from lictor.registry.errors import Refused
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.server.ca.authority import CAManager
from lictor.registry.server.ca.metrics import AuthorityMetrics

HOUR = 3600
DAY = 24 * HOUR


class Mesh:
    """A leader and an agent, each with its own clock."""

    def __init__(self, world):
        leader, agent = world.host("leader"), world.host("agent")
        self.leader, self.agent = leader.clock, agent.clock
        self.server = MemoryServer(leader.runtime)
        self.ca = CAManager(
            self.server.machine, leader.runtime, self.server.write, datacenter="dc1",
            metrics=AuthorityMetrics(CollectorRegistry()),
        )  # fmt: skip
        self.server.sign_leaf = self.sign_leaf
        self.signed = 0
        self.leaves = LeafCerts(
            agent.runtime, self.server, datacenter="dc1", make_key=certificates.make_key
        )
        self.watched = []
        self.watcher = None

    async def sign_leaf(self, request, *, token=""):
        self.signed += 1
        return await self.ca.sign(request)

    async def watch(self):
        """Follow the leaf of ``web`` with blocking queries, as a proxy does."""

        async def follow():
            index = 0
            while True:
                leaf, _, _ = await self.leaves.get("web", index=index)
                if leaf.modify_index != index:
                    self.watched.append(leaf)
                index = leaf.modify_index

        self.watcher = asyncio.ensure_future(follow())
        await asyncio.sleep(1)

    async def set_clocks(self, leader, agent, *, then=6):
        self.leader.wall_error, self.agent.wall_error = leader, agent
        await asyncio.sleep(then)

    def is_valid(self, pem=""):
        certificate = certificates.read_certificate(pem or self.watched[-1].cert_pem)
        validity = certificates.validity_of(certificate)
        return validity.not_before <= self.agent.wall() < validity.not_after

    @property
    def roots(self):
        return self.server.value(ReadCARoots()).roots

    async def configure(self, **config):
        await self.ca.configure(ca_configuration(config))


def play(story, *, error=0):
    async def whole(world):
        mesh = Mesh(world)
        await mesh.set_clocks(error, error, then=0)
        mesh.ca.lead()
        await asyncio.sleep(1)
        try:
            await story(mesh)
        finally:
            if mesh.watcher is not None:
                mesh.watcher.cancel()
                await asyncio.wait({mesh.watcher})
            await mesh.leaves.close()
            await mesh.ca.step_down()

    with capture_logs() as logs, World(seed=1) as world:
        world.run(whole(world), limit=30 * DAY)
    return [each for each in logs if each["log_level"] == "warning"]


@pytest.mark.parametrize("jump", [4 * DAY, -4 * DAY])
def test_a_watched_leaf_follows_a_jump_and_its_correction(jump):
    async def story(mesh):
        await mesh.watch()
        for error in (jump, 0):
            await mesh.set_clocks(error, error, then=2)
            assert mesh.is_valid()
        assert mesh.signed == 3

    assert any(each.get("service") == "web" for each in play(story))


@pytest.mark.parametrize("error", [2 * HOUR, -4 * DAY])
def test_a_leader_with_a_wrong_clock_is_asked_slowly_until_it_is_corrected(error):
    async def story(mesh):
        await mesh.set_clocks(error, 0)
        await mesh.watch()
        names = [f"s{number}" for number in range(10)]
        for _ in range(60):
            await asyncio.gather(*map(mesh.leaves.get, names))
            await asyncio.sleep(1)
        assert not mesh.is_valid()
        assert mesh.signed <= 11 + 60 / 2.5
        await mesh.set_clocks(0, 0)
        assert mesh.is_valid()
        assert not mesh.leaves.postdated()

    assert play(story)


@pytest.mark.parametrize("error", [4 * DAY, -4 * DAY])
@run_by(play)
async def test_a_leaf_that_works_is_not_replaced_by_one_that_does_not(mesh, *, error):
    await mesh.watch()
    await mesh.set_clocks(error, 0)
    await mesh.configure(PrivateKeyBits=384)
    await asyncio.sleep(60)
    assert mesh.signed > 1
    assert len(mesh.watched) == 1
    await mesh.set_clocks(0, 0)
    assert len(mesh.watched) == 2
    assert mesh.is_valid()


@pytest.mark.parametrize("error", [600, HOUR + 600, -68 * HOUR])
@run_by(play)
async def test_with_a_constant_skew_there_is_always_a_valid_leaf(mesh, *, error):
    await mesh.watch()
    await mesh.set_clocks(error, 0)
    for _ in range(4 * 24 * 12):
        await asyncio.sleep(300)
        assert mesh.is_valid()
    assert 1 < mesh.signed <= 50  # at half of the four hours that are left


@run_by(play, error=4 * DAY)
async def test_a_root_from_a_clock_that_was_ahead_is_reissued_with_its_key(mesh):
    await mesh.watch()
    (old,) = mesh.roots
    await mesh.set_clocks(0, 0, then=2)
    (new,) = mesh.roots
    assert mesh.is_valid(new.root_cert)
    assert mesh.is_valid()
    assert (new.signing_key_id, new.not_after) == (old.signing_key_id, old.not_after)
    for leaf in mesh.watched:
        certificates.read_certificate(leaf.cert_pem).verify_directly_issued_by(
            certificates.read_certificate(new.root_cert)
        )


@run_by(play)
async def test_a_rotation_under_a_clock_that_was_ahead_is_repaired(mesh):
    await mesh.set_clocks(100 * DAY, 100 * DAY)
    await mesh.configure(PrivateKeyBits=384)
    await mesh.set_clocks(0, 0, then=2)
    (active,) = (root for root in mesh.roots if root.active)
    assert all(map(mesh.is_valid, (active.root_cert, *(active.intermediate_certs or ()))))
    assert len(mesh.roots) == 2


@run_by(play)
async def test_a_supplied_root_that_is_not_valid_yet_is_refused(mesh):
    now = int(mesh.leader.wall())
    root = rules.new_root(rules.Settings(), cluster_id="a", label="b", serial=1, now=now + DAY)
    with pytest.raises(Refused, match="not valid yet"):
        await mesh.configure(PrivateKey=root.private_key, RootCert=root.certificate)


def test_the_mesh_heals_after_a_leader_has_renewed_the_root_ten_years_early():
    async def story(mesh):
        await mesh.watch()
        (first,) = mesh.roots
        await mesh.set_clocks(3660 * DAY, 0, then=60)
        assert mesh.is_valid()
        assert first.id in {root.id for root in mesh.roots if not root.active}
        await mesh.set_clocks(0, 0, then=60)
        (active,) = (root.root_cert for root in mesh.roots if root.active)
        assert mesh.is_valid()
        assert mesh.is_valid(active)
        pems = mesh.watched[-1].cert_pem, active
        assert certificates.is_signed_by(*map(certificates.read_certificate, pems))

    play(story)


@pytest.mark.parametrize("error", [120, HOUR - 30])
def test_a_new_chain_is_valid_by_a_clock_that_is_under_an_hour_behind(error):
    async def story(mesh):
        await mesh.set_clocks(0, -error)
        await mesh.configure(PrivateKeyBits=384)
        await mesh.watch()
        (root,) = (root for root in mesh.roots if root.active)
        (cross_signed,) = root.intermediate_certs
        assert all(map(mesh.is_valid, (mesh.watched[-1].cert_pem, cross_signed, root.root_cert)))
        assert not mesh.leaves.postdated()

    assert not play(story)


@run_by(play)
async def test_the_allowance_moves_neither_expiry_nor_renewal(mesh):
    await mesh.configure(LeafCertTTL="1h")
    await mesh.watch()
    end = certificates.chain_validity(mesh.watched[0].cert_pem.encode()).not_after
    assert end - mesh.leader.wall() == pytest.approx(HOUR - 60, abs=3)
    await asyncio.sleep(20 * HOUR)
    ends = [certificates.chain_validity(it.cert_pem.encode()).not_after for it in mesh.watched]
    gaps = [later - earlier + 60 for earlier, later in pairwise(ends)]
    assert 0.6 * HOUR - 1 <= min(gaps) <= max(gaps) <= 0.9 * HOUR + 1
