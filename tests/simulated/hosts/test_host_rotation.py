"""``operator rotate gossip-key`` and ``agent-ca`` in a cluster that manages its hosts."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial

import pytest
from support.managed import Managed
from support.polling import eventually
from support.simulated_cluster import DAY, WRITTEN, simulated
from support.simulated_rotation import RotateCommand
from support.soak import ALL_CASES, sample

from lictor.registry.hosts import agent_ca, rotation
from lictor.registry.state.commands.hosts.lookup import trust_of

pytestmark = pytest.mark.slow

ROTATION, KEYRING = "/v1/lictor/rotation", "/v1/operator/keyring"
SECRETS = ["gossip-key", "agent-ca"]
until = partial(eventually, within=300)


class Site(Managed):
    def __init__(self, cluster, directory, command):
        super().__init__(cluster, directory)
        self.rotate = partial(command, cluster, token=self.token)

    async def settled(self):
        async def is_settled():
            found = await self.response("GET", ROTATION)
            return found.status == 200 and not any(map(found.json().get, ("Rotation", "Waiting")))

        for _ in range(300):
            if await is_settled():
                return
            await asyncio.sleep(1)
        pytest.fail(str(await self.call("GET", ROTATION)))

    def accepted(self, secret):
        """The gossip keys or the roots that any running agent accepts."""
        if secret == "gossip-key":
            return {key for each in self.cluster.agents.values() for key in each.port.keyring.keys}
        files = [each.port.security.files_in_use()[0] for each in self.cluster.agents.values()]
        return {pem.strip() for it in files for pem in it.authorities.split(b"-----BEGIN")[1:]}

    def assert_replaced(self, secret, old):
        (new,) = self.accepted(secret)
        assert new not in old

    def step(self, name="s0"):
        running = trust_of(self.state(name)).rotation
        return running and running.step

    async def serves(self, name):
        await until(lambda: self.cluster.writes(name, token=self.token))

    @asynccontextmanager
    async def writing(self, *routes):
        async def write(name, datacenter):
            while not is_done:
                assert (
                    await self.cluster.put(name, f"k?dc={datacenter}", token=self.token) == WRITTEN
                )
                await asyncio.sleep(0.25)

        is_done = False
        async with asyncio.TaskGroup() as group:
            for route in routes:
                group.create_task(write(*route))
            yield
            await asyncio.sleep(4)  # until connections of the old CA are closed
            is_done = True


@pytest.fixture
def form(tmp_path, monkeypatch, capfd):
    async def formed(cluster, servers=1, **others):
        site = Site(cluster, tmp_path, RotateCommand(monkeypatch, capfd))
        await site.form(servers, **others)
        await site.settled()
        return site

    return formed


@pytest.mark.parametrize("secret", SECRETS)
@simulated()
async def test_two_datacenters_fail_no_write_and_old_files_undo_nothing(cluster, form, secret):
    site = await form(cluster, clients=["worker"], secondary=["t0"])
    old, hosts = site.accepted(secret), list(site.state().hosts.rows.values())
    async with site.writing(("worker", "dc2"), ("t0", "dc1")):
        outcome = await site.rotate(secret, at="t0")
        assert outcome.code == 0, outcome.text
        site.assert_replaced(secret, old)
        assert all(len(pool["Keys"]) == 1 for pool in await site.call("GET", KEYRING))
    if secret == "agent-ca":
        for state in (site.state(), site.state("t0")):
            for host in hosts:
                assert host.key_id not in state.hosts.rows[host.key].key_ids
                assert not state.tokens.rows.keys() & host.tokens.values()
    for name in list(cluster.agents):
        await cluster.restart(name)
        site.assert_replaced(secret, old)
    await until(lambda: cluster.writes("worker", "k?dc=dc2", token=site.token))


@pytest.mark.parametrize("secret", sample(SECRETS, 2, 1))
@simulated()
async def test_a_rotation_outlasts_its_command_and_a_leader_in_each_step(cluster, form, secret):
    site = await form(cluster, 3)
    old = site.accepted(secret)
    assert (await site.rotate(secret, "-timeout=0s")).code == 1
    for step in ("trust", "use", "retire"):
        await until(lambda step=step: site.step() == step)
        await cluster.restart(await cluster.leader())
        await until(lambda: trust_of(site.state()))
    await site.settled()
    site.assert_replaced(secret, old)


@pytest.mark.parametrize("secret", sample(SECRETS, 2))
@simulated()
async def test_hosts_that_are_down_are_named_and_return_after_force(cluster, form, secret):
    site = await form(cluster, 3, clients=["worker"])
    old = site.accepted(secret)
    await site.call(
        "PUT",
        "/v1/operator/autopilot/configuration",
        {"LastContactThreshold": "1s", "MaxTrailingLogs": 250},
    )
    cluster.crash("worker", "s2")
    await site.serves("s0")
    outcome = await site.rotate(secret, "-timeout=20s")
    assert outcome.code == 1
    assert "down in dc1: s2, worker" in outcome.text
    assert old < site.accepted(secret)
    other = {"gossip-key": "agent-ca", "agent-ca": "gossip-key"}[secret]
    assert (await site.response("PUT", ROTATION, {"Secret": other})).status == 409
    prepared = site.accepted(secret) - old
    assert (await site.rotate(secret, "-force")).code == 0
    assert site.accepted(secret) == prepared
    for name in ("s2", "worker"):
        await cluster.restart(name)
    await site.settled()
    assert site.accepted(secret) == prepared
    for name in ("s2", "worker"):
        await site.serves(name)


@simulated()
async def test_gossip_reveals_no_new_key_and_a_removal_repeats_the_rotation(cluster, form):
    site = await form(cluster, clients=["worker", "gone"])
    cluster.crash("gone")
    assert (await site.rotate("gossip-key", "-timeout=10s")).code == 1
    exposed = site.accepted("gossip-key")
    assert len(exposed) == 2
    assert (await cluster.restart("worker")).port.keyring.sealed
    await site.serves("worker")
    pool = cluster.agents["worker"].cluster.pool
    listed = await pool.list_keys()
    assert (listed.keys, listed.primary_keys, listed.errors) == ({}, {}, 2)
    await pool.install_key(b"x" * 32)
    assert site.accepted("gossip-key") == exposed
    await site.call("DELETE", "/v1/lictor/host/gone")
    await site.settled()
    site.assert_replaced("gossip-key", exposed)


@simulated()
async def test_a_removed_host_that_still_runs_neither_blocks_nor_gets_the_key(cluster, form):
    site = await form(cluster, clients=["worker"])
    old, keyring = site.accepted("gossip-key"), cluster.agents["worker"].port.keyring
    await site.call("DELETE", "/v1/lictor/host/worker")
    outcome = await site.rotate("gossip-key")
    assert outcome.code == 0, outcome.text
    assert set(keyring.keys) == old
    assert not old & set(cluster.agents["s0"].port.keyring.keys)


@simulated()
async def test_nothing_starts_with_an_unmanaged_member_or_a_lost_datacenter(cluster, form):
    site = await form(cluster, secondary=["t0"])
    site.folders.add(clients=["guest"])
    await site.start("guest")
    await site.serves("guest")
    outcome = await site.rotate("gossip-key")
    assert (outcome.code, site.step()) == (1, None)
    assert "dc1: guest" in outcome.text
    old = site.accepted("gossip-key")
    assert (await site.rotate("gossip-key", "-keyring")).code == 0
    await cluster.restart("t0")
    await asyncio.sleep(10)
    site.assert_replaced("gossip-key", old)
    cluster.crash("t0")
    outcome = await site.rotate("agent-ca", "-force")
    assert (outcome.code, site.step()) == (1, None)
    assert "dc2: t0" in outcome.text


@simulated()
async def test_the_leader_renews_the_root_although_a_host_is_gone(cluster, form):
    site = await form(cluster, clients=["worker", "gone"])
    old = site.accepted("agent-ca")
    expiry = rotation.root_expiry(trust_of(site.state()))
    cluster.crash("gone")

    def let_pass(seconds):
        for name in cluster.agents:
            cluster.world.host(name).runtime.clock.wall_error += seconds

    let_pass(expiry - 300 * DAY - cluster.world.host("s0").runtime.clock.wall())
    await asyncio.sleep(2 * rotation.SILENCE)
    assert site.step() == "trust"
    let_pass(rotation.UNATTENDED_WAIT)
    await until(lambda: site.step() is None)
    site.assert_replaced("agent-ca", old)
    await site.serves("worker")


@pytest.mark.parametrize(
    ("servers", "everywhere"), [(1, True), (1, False), *[(3, True), (3, False)] * ALL_CASES]
)
@simulated()
async def test_a_rotation_by_wrong_clocks_leaves_a_working_cluster(
    cluster, form, servers, everywhere
):
    site = await form(cluster, servers, clients=["worker"])
    (old,) = trust_of(site.state()).roots
    wrong = list(cluster.agents) if everywhere else [await cluster.leader()]
    clocks = [cluster.world.host(name).runtime.clock for name in wrong]
    error = old.expires_at + 100 * DAY - clocks[0].wall()
    for clock in clocks:
        clock.wall_error += error
    await asyncio.sleep(3 * rotation.SILENCE)
    if servers == 1:
        assert (old in trust_of(site.state()).roots) != everywhere
    for clock in clocks:
        clock.wall_error -= error
    await site.settled()
    for name in list(cluster.agents):
        await cluster.restart(name)
    await site.serves("worker")


@simulated()
async def test_a_rotation_needs_the_right_to_its_secret_and_is_audited(cluster, form):
    site = await form(cluster)

    async def start(secret, *resources):
        name, rules = "-".join((secret, *resources)), [f'{it} = "write"' for it in resources]
        await site.call("PUT", "/v1/acl/policy", {"Name": name, "Rules": "\n".join(rules)})
        token = await site.call("PUT", "/v1/acl/token", {"Policies": [{"Name": name}]})
        body = {"Secret": secret}
        status = await cluster.status("s0", "PUT", ROTATION, body, token=token["SecretID"])
        return status, token["AccessorID"]

    for secret, needed, other in (("gossip-key", "keyring", "acl"), ("agent-ca", "acl", "keyring")):
        assert (
            (await start(secret, needed))[0] == (await start(secret, "operator", other))[0] == 403
        )
        status, accessor = await start(secret, "operator", needed)
        assert status == 200
        await site.settled()
        records = await site.call("GET", "/v1/lictor/audit?limit=1000")
        assert any("host-trust" in str(it) for it in records if it.get("Accessor") == accessor)


@simulated()
async def test_hosts_connect_with_a_domain_that_is_newer_than_their_constrained_root(cluster, form):
    site = await form(cluster, clients=["worker"])
    assert (await site.rotate("agent-ca")).code == 0
    assert agent_ca.certificate_domain(trust_of(site.state()).roots, "corp") == "consul"
    for name in ("s0", "worker"):
        cluster.crash(name)
        await site.start(name, domain="corp")
    await site.serves("worker")
    assert (await site.rotate("agent-ca")).code == 0
    await site.serves("worker")
