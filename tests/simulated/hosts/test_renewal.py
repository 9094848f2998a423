"""Hosts renew their credentials, and come back after an expiry or a rotation that they missed."""

import asyncio
from pathlib import Path

import pytest
from support.managed import Managed, start_enrolled
from support.polling import eventually
from support.simulated_cluster import DAY, FEW, simulated

from lictor.registry.hosts import agent_ca
from lictor.registry.model.commands.hosts import RemoveHost
from lictor.registry.state.commands.hosts.lookup import host_named, trust_of

pytestmark = pytest.mark.slow


def age(cluster, days):
    for host in cluster.world.hosts.values():
        host.runtime.clock.wall_error += days * DAY


def days_left(cluster, name):
    chain = cluster.agents[name].port.security.files_in_use()[0].chain.decode()
    return (
        agent_ca.inspect(chain).expires_at - cluster.world.host(name).runtime.clock.wall()
    ) / DAY


async def until_renewed(cluster):
    await eventually(lambda: all(89 < days_left(cluster, name) <= 90 for name in cluster.agents))


async def until_all_write(site):
    for name in site.cluster.agents:
        await eventually(lambda name=name: site.cluster.writes(name, token=site.token), interval=2)


async def rotate(site, secret):
    await site.call("PUT", "/v1/lictor/rotation", {"Secret": secret, "Force": True})
    await eventually(lambda: trust_of(site.state()).rotation is None, within=400)


@simulated()
async def test_an_unmanaged_cluster_stores_and_serves_nothing(cluster, tmp_path):
    await Managed(cluster, tmp_path).form(clients=["c0"], adopt=False)
    await asyncio.sleep(10)
    for name, agent in cluster.agents.items():
        assert agent.port.multiplexer.hosts is None
        assert cluster.world.host(name).disk.names(Path("/data/host")) == []


@simulated()
async def test_all_hosts_renew_also_while_the_primary_is_down(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(clients=["c0"], secondary=["t0"])
    await site.enroll("web", Datacenter="dc2")
    await site.until_confirmed()
    age(cluster, 29)
    await asyncio.sleep(10)
    assert all(60 < days_left(cluster, name) < 61 for name in cluster.agents)
    age(cluster, 32)
    await until_renewed(cluster)
    await until_all_write(site)

    cluster.crash("s0", "c0")
    age(cluster, 61)
    await until_renewed(cluster)


@pytest.mark.parametrize(
    ("days", "servers"), [(200, 3), (40_000, FEW)], ids=["certificates", "root"]
)
@simulated()
async def test_a_cluster_that_was_off_past_an_expiry_comes_back(cluster, tmp_path, days, servers):
    site = await Managed(cluster, tmp_path).form(servers, secondary=["t0"])
    await site.enroll("web")
    await site.until_confirmed()
    names = list(cluster.agents)
    cluster.crash(*names)
    age(cluster, days)
    for name in names:
        await cluster.restart(name)
    await until_all_write(site)
    await eventually(lambda: all(days_left(cluster, name) > 89 for name in names), within=400)


@simulated()
async def test_hosts_come_back_after_missing_rotations(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(clients=["c0"], secondary=["t0"])
    await site.enroll("web", Datacenter="dc2")
    await site.until_confirmed()
    invitation, away = await site.invite(), ("c0", "web")
    before = {name: cluster.agents[name].tokens.agent for name in away}
    cluster.crash(*away)
    for secret in ("agent-ca", "gossip-key"):
        await rotate(site, secret)
    for name in away:
        await cluster.restart(name)
    await start_enrolled(cluster, "late", invitation)
    await site.until_confirmed()
    await until_all_write(site)
    valid = {token.secret_id for token in site.state().tokens.rows.values()}
    for name in away:
        agent = await cluster.restart(name)
        assert agent.tokens.agent in valid
        assert before[name] not in valid
        assert agent.port.keyring.keys == cluster.agents["s0"].port.keyring.keys


@simulated()
async def test_a_datacenter_comes_back_after_its_root_was_retired(cluster, tmp_path):
    # One clock alone retires no root, so the primary needs a second host.
    site = await Managed(cluster, tmp_path).form(clients=["c0"], secondary=["t0"])
    await site.until_confirmed()
    (old,) = trust_of(site.state()).roots
    cluster.crash("t0")
    age(cluster, 40_000)
    await eventually(lambda: old not in trust_of(site.state()).roots, within=600)
    await cluster.restart("t0")
    await site.until_confirmed()


@simulated()
async def test_a_crash_while_the_key_is_replaced_loses_nothing(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    await site.enroll("web")
    await site.until_confirmed()
    deleted = host_named(site.state(), "dc1", "web").tokens["dns"]
    await site.call("DELETE", f"/v1/acl/token/{deleted}")
    count = len(site.state().tokens.rows)
    await site.call("PUT", "/v1/lictor/rotation", {"Secret": "agent-ca"})
    await eventually(lambda: host_named(site.state(), "dc1", "web").former_key_id)
    agent = await cluster.restart("web")
    await eventually(lambda: trust_of(site.state()).rotation is None, within=200)
    key_id = agent_ca.inspect(agent.credentials.held.chain).key_id
    assert host_named(site.state(), "dc1", "web").key_ids == (key_id,)
    assert await cluster.status("web", "GET", "/v1/acl/token/self", token=agent.tokens.agent) == 200
    assert len(site.state().tokens.rows) == count


@simulated()
async def test_a_host_follows_a_keyring_that_was_changed_by_hand(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(clients=["c0"])
    await site.until_confirmed()
    cluster.crash("c0")
    await eventually(lambda: cluster.agents["s0"].cluster.pool.member("c0").status.name == "FAILED")
    new, old = "A" * 43 + "=", site.folders.inventory.gossip_key
    for method, key in (("POST", new), ("PUT", new), ("DELETE", old)):
        await site.call(method, "/v1/operator/keyring?force", {"Key": key})
    agent = await cluster.restart("c0")
    await until_all_write(site)
    assert agent.port.keyring.keys == (bytes(32),)


@simulated()
async def test_a_server_recovers_from_a_clock_that_was_a_year_ahead(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(clients=["c0"])
    await site.until_confirmed()
    clock = cluster.world.host("s0").runtime.clock
    clock.wall_error += 365 * DAY
    await cluster.restart("c0")
    await asyncio.sleep(20)
    assert 89 < days_left(cluster, "c0") <= 90
    clock.wall_error -= 365 * DAY
    await until_renewed(cluster)
    await until_all_write(site)


@pytest.mark.parametrize("days", [365, 7300], ids=["within the root", "before the root"])
@simulated()
async def test_servers_that_boot_with_an_old_date_recover_with_their_clocks(
    cluster, tmp_path, days
):
    site = await Managed(cluster, tmp_path).form(3)
    await site.until_confirmed()
    cluster.crash(*cluster.names)
    for name in cluster.names:
        cluster.world.host(name).clock.wall_error -= days * DAY
        await cluster.restart(name)
    await asyncio.sleep(70)
    for name in cluster.names:
        cluster.world.host(name).clock.wall_error += days * DAY
    await eventually(lambda: any(it.raft.is_leader for it in cluster.servers.values()), within=6)
    await until_all_write(site)


@simulated()
async def test_only_a_removal_stops_an_agent(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    web = await site.enroll("web")
    site.folders.add(clients=["early"])
    early = await site.start("early")
    cluster.crash("s0")
    await asyncio.sleep(20)
    await cluster.restart("s0")
    await asyncio.sleep(10)
    assert not web.credentials.removed.done()
    await cluster.apply(RemoveHost("dc1", "web"))
    await eventually(web.credentials.removed.done, within=120)
    assert not early.credentials.removed.done()
    await site.adopt()
    await eventually(lambda: early.credentials.held, within=120)


@pytest.mark.parametrize("name", ["s2", "c0", "t0"])
@simulated()
async def test_a_host_with_a_new_disk_fetches_the_rotated_gossip_key(cluster, tmp_path, name):
    servers, secondary = (3 if name == "s2" else 1), (["t0"] if name == "t0" else [])
    site = await Managed(cluster, tmp_path).form(servers, clients=["c0"], secondary=secondary)
    await site.until_confirmed()
    await rotate(site, "gossip-key")
    cluster.wipe(name)
    await asyncio.sleep(20)
    agent = await site.start(name)
    await eventually(lambda: agent.port.keyring.keys == cluster.agents["s0"].port.keyring.keys)
    await until_all_write(site)
    await site.until_confirmed()
    await cluster.until_voters(servers)


@simulated()
async def test_a_removed_host_with_a_new_disk_gets_no_gossip_key(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(clients=["c0"])
    await site.until_confirmed()
    cluster.wipe("c0")
    await cluster.apply(RemoveHost("dc1", "c0"))
    await rotate(site, "gossip-key")
    agent = await site.start("c0")
    await eventually(agent.credentials.removed.done)
    assert agent.port.keyring.keys != cluster.agents["s0"].port.keyring.keys
