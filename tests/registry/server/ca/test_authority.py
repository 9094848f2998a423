"""The authority over a replicated state: made once, rotated, and a year of it in virtual time."""

import asyncio

import msgspec
import pytest
from prometheus_client import CollectorRegistry
from support.catalog import ca_configuration
from support.memory_server import MemoryServer
from support.scenarios import run_by

from lictor.connect.ca import certificates
from lictor.raft.simulation.world import World
from lictor.registry.agent.mesh import leaf_certs
from lictor.registry.agent.mesh.leaf_certs import LeafCerts
from lictor.registry.agent.mesh.leaf_metrics import LeafMetrics
from lictor.registry.errors import Overloaded, Refused
from lictor.registry.model.questions.mesh import ReadCAConfiguration, ReadCARoots
from lictor.registry.server.ca.authority import CAManager
from lictor.registry.server.ca.metrics import AuthorityMetrics
from lictor.registry.state.store import State

DAY = 24 * 3600.0


class Mesh:
    """A state with an authority, and one agent's leaves."""

    def __init__(self, world, **config):
        self.world = world
        self.runtime = world.host("a").runtime
        self.server = MemoryServer(self.runtime)
        self.registry = CollectorRegistry()
        self.ca = CAManager(
            self.server.machine,
            self.runtime,
            self.server.write,
            datacenter="dc1",
            config=config,
            metrics=AuthorityMetrics(self.registry),
        )
        self.server.sign_leaf = self.sign_leaf
        self.leaves = LeafCerts(
            self.runtime, self.server, datacenter="dc1", make_key=certificates.make_key
        )

    async def sign_leaf(self, request, *, token=""):
        return await self.ca.sign(request)

    async def begin(self):
        self.ca.lead()
        await asyncio.sleep(1.0)

    async def end(self):
        await self.leaves.close()
        await self.ca.step_down()

    @property
    def roots(self):
        return self.server.value(ReadCARoots())

    @property
    def wall(self):
        return self.runtime.clock.wall()

    async def configure(self, **config):
        await self.ca.configure(ca_configuration(config))


def play(story, *, seed=1, **config):
    """Run ``story(mesh)`` in a world of its own; return what it returns."""

    async def whole(world):
        mesh = Mesh(world, **config)
        await mesh.begin()
        try:
            return await story(mesh)
        finally:
            await mesh.end()

    with World(seed=seed) as world:
        return world.run(whole(world), limit=400 * DAY)


@run_by(play)
async def test_the_first_leader_makes_one_root_and_the_next_keeps_it(mesh):
    first = mesh.roots
    await mesh.ca.step_down()
    await mesh.begin()
    assert mesh.roots == first
    assert len(first.roots) == 1
    assert first.roots[0].id == first.active_root_id
    assert first.trust_domain == f"{first.roots[0].external_trust_domain}.consul"


EC_384 = {"PrivateKeyBits": 384}
RSA = {"private_key_type": "rsa", "private_key_bits": 2048}
OWN_KEY = {"PrivateKey": certificates.make_key()}


@pytest.mark.parametrize(
    ("first", "change", "new_key"),
    [
        (EC_384, {}, None),
        (EC_384, {"PrivateKeyType": "ec"}, None),
        (EC_384, {"PrivateKeyBits": None}, None),
        (RSA, {}, None),
        (RSA, {"PrivateKeyType": "rsa"}, None),
        (RSA, {"PrivateKeyBits": 2048}, None),
        (OWN_KEY, {}, None),
        (OWN_KEY, {"PrivateKeyType": "ec", "PrivateKeyBits": 256}, None),
        (EC_384, {"privatekeybits": 256}, ("ec", 256)),
        (RSA, {"PrivateKeyType": "ec"}, ("ec", 256)),
        (OWN_KEY, EC_384, ("ec", 384)),
        (OWN_KEY, {"PrivateKey": ""}, ("ec", 256)),
    ],
)
def test_only_a_named_change_of_the_key_rotates_the_root(first, change, new_key):
    async def story(mesh):
        before = mesh.roots.active_root_id
        for lifetime in ("48h", "24h"):
            await mesh.configure(LeafCertTTL=lifetime, **change)
        assert mesh.server.value(ReadCAConfiguration()).config["LeafCertTTL"] == "24h"
        new = [root for root in mesh.roots.roots if root.id != before]
        return [(root.private_key_type, root.private_key_bits) for root in new]

    assert play(story, **first) == ([new_key] if new_key else [])


def test_a_request_just_after_the_first_election_waits_for_the_root():
    async def story(mesh):
        mesh.ca.lead()
        await mesh.configure(LeafCertTTL="24h")
        await mesh.end()
        return mesh.roots

    with World(seed=1) as world:
        assert world.run(story(Mesh(world)), limit=DAY).active_root_id


@run_by(play)
async def test_the_watch_of_the_roots_blocks_at_servers_that_have_none(mesh):
    await mesh.leaves.get("web")
    rebuilt = MemoryServer(mesh.runtime)

    async def read(question, **options):
        await asyncio.sleep(0.1)
        return await rebuilt.read(question, **options)

    mesh.server.read = read
    await asyncio.sleep(3 * leaf_certs.MAX_WAIT)
    assert 0 < rebuilt.reads < 10


def test_leaves_wait_for_the_first_root_but_not_for_long():
    async def story(mesh):
        def ask(service):
            return asyncio.create_task(mesh.leaves.get(service))

        early = [ask(service) for service in ("web", "db") * 50]
        await asyncio.sleep(4.0)
        late = ask("web")
        await asyncio.sleep(2.0)
        assert all(isinstance(each.exception(), Refused) for each in early)
        await mesh.begin()
        leaf, _, _ = late.result()
        assert (await ask("web"))[0] is leaf
        await mesh.end()

    with World(seed=1) as world:
        world.run(story(Mesh(world)), limit=DAY)


@run_by(play)
async def test_a_state_that_is_restored_without_an_authority_gets_one_at_once(mesh):
    """As from a snapshot of Consul's, whose own is left out."""
    before = mesh.roots.active_root_id
    mesh.server.machine.rebuild(State().snapshot().frames())()
    assert not mesh.roots.roots
    await asyncio.sleep(5.0)
    assert mesh.roots.active_root_id not in {"", before}


@run_by(play)
async def test_leadership_lost_and_regained_at_once_restarts_the_routine(mesh):
    leaving = mesh.ca.step_down()
    mesh.ca.lead()
    await leaving
    await mesh.configure(PrivateKey=certificates.make_key())
    await asyncio.sleep(7 * DAY)
    assert len(mesh.roots.roots) == 1  # the duties go on: the old root was forgotten


@run_by(play, cluster_id="AAAA2222-0000-0000-0000-000000000000", leaf_cert_ttl="24h")
async def test_the_configuration_file_initializes_the_ca(mesh):
    config = mesh.server.value(ReadCAConfiguration()).config
    leaf, _, _ = await mesh.leaves.get("web")
    assert mesh.roots.trust_domain == "aaaa2222-0000-0000-0000-000000000000.consul"
    assert config["LeafCertTTL"] == "24h"
    assert "ClusterID" not in config
    validity = certificates.validity_of(certificates.read_certificate(leaf.cert_pem))
    assert validity.length == 25 * 3600 - 60


@pytest.mark.parametrize(("ttl", "seconds"), [("1ms", 2), ("10s", 10), ("1m", 60), ("5m", 300)])
@run_by(play)
async def test_short_lived_leaves_are_good_when_made_and_renewed_when_due(mesh, *, ttl, seconds):
    await mesh.configure(SkipValidate=True, LeafCertTTL=ttl)
    first, _, _ = await mesh.leaves.get("web")
    left = certificates.validity_of(certificates.read_certificate(first.cert_pem)).not_after
    left -= mesh.wall
    await asyncio.sleep(10 * seconds)
    last, known, _ = await mesh.leaves.get("web")
    serials = [int(leaf.serial_number.replace(":", ""), 16) for leaf in (first, last)]
    renewals = serials[1] - serials[0]
    assert left > seconds / 2
    assert known
    assert 10 <= renewals <= 20  # each at 60 to 90 percent of its life


@run_by(play)
async def test_serial_numbers_go_up_by_one(mesh):
    root = mesh.roots.roots[0].serial_number
    leaves = [(await mesh.leaves.get(name))[0] for name in "abc"]
    serials = [root, *(int(leaf.serial_number.replace(":", ""), 16) for leaf in leaves)]
    assert serials == list(range(serials[0], serials[0] + 4))


@run_by(play)
async def test_a_leaf_is_kept_until_it_is_due(mesh):
    first, known, _ = await mesh.leaves.get("web")
    await asyncio.sleep(30.0)
    second, again, age = await mesh.leaves.get("web")
    assert (first == second, known, again, round(age)) == (True, False, True, 30)


@run_by(play)
async def test_concurrent_requests_share_one_signing(mesh):
    got = await asyncio.gather(*(mesh.leaves.get("web") for _ in range(20)))
    assert len({leaf.serial_number for leaf, _, _ in got}) == 1


@run_by(play)
async def test_a_rotation_reaches_waiting_proxies_within_half_a_minute(mesh):
    leaf, _, _ = await mesh.leaves.get("web")
    old = mesh.roots.active_root_id
    waiting = asyncio.ensure_future(mesh.leaves.get("web", index=leaf.modify_index, wait=300.0))
    await asyncio.sleep(1.0)
    await mesh.configure(PrivateKey=certificates.make_key())
    began = mesh.runtime.clock.now()
    renewed, _, _ = await waiting
    took = mesh.runtime.clock.now() - began
    assert took <= 31.0
    roots = {root.id: root for root in mesh.roots.roots}
    assert len(roots) == 2
    assert not roots[old].active
    active = roots[mesh.roots.active_root_id]
    (bridge,) = active.intermediate_certs
    assert renewed.cert_pem.endswith(bridge)
    leaf = certificates.read_certificate(renewed.cert_pem)
    above = certificates.read_certificate(bridge)
    assert certificates.is_signed_by(leaf, above)
    assert certificates.is_signed_by(above, certificates.read_certificate(roots[old].root_cert))


@run_by(play)
async def test_a_retired_root_loses_its_key_and_is_then_pruned(mesh):
    old = mesh.roots.active_root_id
    await mesh.configure(PrivateKey=certificates.make_key())
    signers = mesh.server.machine.state.ca_signers.rows
    before = signers[old].private_key
    await asyncio.sleep(7 * DAY)
    assert (before, old in signers, len(mesh.roots.roots)) == ("", False, 1)


@run_by(play)
async def test_the_same_settings_change_nothing(mesh):
    before = mesh.roots
    await mesh.configure(LeafCertTTL="72h")
    assert before == mesh.roots


@run_by(play)
async def test_the_provider_test_state_is_shown_and_preserved(mesh):
    await mesh.configure(test_state={"a": "b", "c": 1})
    await mesh.configure(LeafCertTTL="71h")
    assert mesh.server.value(ReadCAConfiguration()).state == {"a": "b"}


@pytest.mark.parametrize(
    ("config", "words"),
    [
        ({"LeafCertTTL": "30m"}, "LeafCertTTL is below"),
        ({"LeafCertTTL": 1e30, "SkipValidate": True}, "LeafCertTTL must be positive"),
        ({"RootCertTTL": "-1h", "PrivateKeyBits": 384}, "RootCertTTL"),
        ({"RootCertTTL": "1ns", "PrivateKeyBits": 384, "SkipValidate": True}, "RootCertTTL"),
        ({"LeafCertTTL": "xx"}, "'LeafCertTTL': invalid duration \"xx\""),
        ({"PrivateKeyBits": "x"}, "'PrivateKeyBits' must be an integer"),
        ({"PrivateKey": "secret"}, "the private key cannot be read"),
    ],
)
@run_by(play)
async def test_bad_settings_change_nothing(mesh, *, config, words):
    before = mesh.server.value(ReadCAConfiguration())
    with pytest.raises(Refused, match=words) as failure:
        await mesh.configure(**config)
    assert "secret" not in str(failure.value)
    assert before == mesh.server.value(ReadCAConfiguration())


@run_by(play)
async def test_too_many_concurrent_requests_are_rejected(mesh):
    await mesh.configure(CSRMaxPerSecond=1)
    names = [f"s{number}" for number in range(5)]
    got = await asyncio.gather(*map(mesh.leaves.get, names), return_exceptions=True)
    assert sum(isinstance(each, Overloaded) for each in got) == 4
    assert "rate limit" in str(got[-1])


def test_a_token_that_fills_the_leaf_cache_gives_way_to_another(monkeypatch):
    monkeypatch.setattr(leaf_certs, "MAX_LEAVES", 4)

    async def scenario(mesh):
        for name in "abcd":
            leaf, _, _ = await mesh.leaves.get(name, token="heavy")
        watch = asyncio.ensure_future(mesh.leaves.get("d", index=leaf.modify_index, token="heavy"))
        await asyncio.sleep(1.0)
        for name in ("web", "db"):
            await mesh.leaves.get(name, token="light")
        assert watch.done()  # its leaf is not renewed any more
        for token in ("heavy", "light"):
            with pytest.raises(Refused):
                await mesh.leaves.get("more", token=token)
        assert all([(await mesh.leaves.get(name))[1] for name in ("a", "b", "web", "db")])
        await asyncio.sleep(7 * DAY)  # unused leaves are forgotten, and free their room
        for name in "efgh":
            await mesh.leaves.get(name, token="heavy")

    play(scenario)


@run_by(play)
async def test_secrets_are_neither_in_the_history_nor_in_what_is_read(mesh):
    await mesh.configure(PrivateKey=certificates.make_key())
    await mesh.leaves.get("web")
    state = mesh.server.machine.state
    assert not {"ca-signers", "ca-config", "ca-trust"} & set(state.history.versions)
    assert b"PRIVATE" not in msgspec.json.encode(mesh.roots)


@run_by(play)
async def test_a_snapshot_carries_the_authority(mesh):
    chunks = []
    mesh.server.machine.snapshot()(chunks.append)
    restored = State.restored(chunks)
    mesh.server.machine.rebuild(chunks)()
    leaf, _, _ = await mesh.leaves.get("web")
    assert (len(restored.ca_signers.rows), leaf.service) == (1, "web")


@pytest.mark.slow
@run_by(play)
async def test_leaves_and_roots_stay_valid_for_a_year(mesh):
    """A root a quarter, leaves of three days: nobody ever holds a leaf that does not verify."""
    names = ("web", "db")
    seen = {name: set() for name in names}
    trusted = {}
    for day in range(365):
        if day % 90 == 45:
            await mesh.configure(PrivateKey=certificates.make_key())
        await asyncio.sleep(DAY)
        now = mesh.wall
        roots = {
            root.id: certificates.read_certificate(root.root_cert) for root in mesh.roots.roots
        }
        for name in names:
            leaf, known, _ = await mesh.leaves.get(name)
            assert known or day == 0
            seen[name].add(leaf.serial_number)
            certificate = certificates.read_certificate(leaf.cert_pem)
            validity = certificates.validity_of(certificate)
            assert validity.not_before <= now < validity.not_after
            active = roots[mesh.roots.active_root_id]
            assert certificates.is_signed_by(certificate, active)
        trusted.update(roots)
    assert len(trusted) == 5
    for count in map(len, seen.values()):
        assert 365 / 3 / 0.9 <= count <= 365 / 3 / 0.6 + 5
    assert len(mesh.roots.roots) == 1


def test_the_root_lifetime_is_not_reported_after_the_authority_stops():
    async def scenario(mesh):
        assert mesh.registry.get_sample_value("lictor_connect_root_lifetime_seconds") > 0
        return mesh.registry

    assert play(scenario).get_sample_value("lictor_connect_root_lifetime_seconds") is None


@run_by(play)
async def test_leaves_are_counted(mesh):
    LeafMetrics(mesh.registry, mesh.leaves)
    await mesh.leaves.get("a")
    await asyncio.sleep(DAY)
    await mesh.leaves.get("b")
    sample = mesh.registry.get_sample_value
    count, left = sample("lictor_connect_leaves"), sample("lictor_connect_leaf_lifetime_seconds")
    assert count == 2
    assert 2 * DAY - 70 < left < 2 * DAY


@run_by(play, RootCertTTL="100h")
async def test_a_root_near_its_end_is_counted_and_warned_of(mesh, *, capsys):
    await asyncio.sleep(3601.0)
    left = mesh.registry.get_sample_value("lictor_connect_root_lifetime_seconds")
    assert 98 * 3600 < left < 100 * 3600
    assert "root expires soon" in capsys.readouterr().out


@run_by(play, RootCertTTL="100h", LeafCertTTL="10h")
async def test_a_generated_root_renews_itself(mesh):
    for _ in range(35):
        await asyncio.sleep(10 * 3600.0)
        assert mesh.registry.get_sample_value("lictor_connect_root_lifetime_seconds") > 23 * 3600
        await mesh.leaves.get("web")
