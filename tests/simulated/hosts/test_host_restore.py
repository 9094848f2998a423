"""Snapshot restores in a cluster that manages its hosts, and on its rebuilt servers."""

import asyncio
from pathlib import Path

import pytest
from support.managed import ADOPT, Managed, adoption, enrollment, start_enrolled
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.cli.commands.init import grants
from lictor.daemon.hosts.local_host import LocalHost
from lictor.registry.membership.errors import MembershipError
from lictor.registry.model.commands.hosts import RemoveHost
from lictor.registry.state.commands.hosts.lookup import trust_of

pytestmark = pytest.mark.slow


async def until_replicated(site, name):
    await site.cluster.servers["s0"].write(enrollment(await site.invite(), name))
    await eventually(lambda: ("dc1", name) in site.state("t0").hosts.rows)
    await eventually(lambda: set(site.state("t0").tokens.rows) == set(site.state().tokens.rows))


@pytest.mark.parametrize("at", ["s0", "t0"])
@simulated()
async def test_a_restore_changes_no_membership(cluster, tmp_path, at):
    site = await Managed(cluster, tmp_path).form(secondary=["t0"])
    await until_replicated(site, "old")
    archive = await cluster.snapshot(at, token=site.token)
    await cluster.servers["s0"].write(RemoveHost("dc1", "old"))
    await site.enroll("new")
    report = await site.call("PUT", "/v1/lictor/snapshot/dry-run", archive, at=at)
    assert not report.get("RevivedTokens")
    await site.call("PUT", "/v1/snapshot", archive, at=at)
    await until_replicated(site, "later")
    assert set(await site.hosts(at="t0")) == {"s0", "t0", "new", "later"}
    await eventually(lambda: cluster.writes("new", token=site.token))


async def save(site):
    await site.until_confirmed()
    archive = await site.cluster.snapshot("s0", token=site.token)
    await asyncio.sleep(2)
    return archive


async def new_server(site, directory=None):
    """Replace the only server, with a new `lictor init` in ``directory`` if that is given."""
    cluster = site.cluster
    cluster.wipe("s0")
    await asyncio.sleep(2)
    if directory:
        site = Managed(cluster, directory)
        site.folders.add(servers=["s0"])
    await site.start("s0")
    await site.until_writable("s0")
    return site


async def rebuild(site, archive, first, directory=None):
    """Restore and finish on a new server, with time between the two for hosts to call."""
    site = await new_server(site, directory)
    if first == "finish":
        await site.create_tokens()
        await site.adopt()
        await asyncio.sleep(70)
    await site.call("PUT", "/v1/snapshot", archive)
    await eventually(lambda: site.cluster.writes("s0", token=site.token))
    if first == "restore":
        await asyncio.sleep(70)
        for body in grants.tokens(site.folders.inventory) if directory else ():
            await site.call("PUT", "/v1/acl/token", body)
        await site.call("PUT", ADOPT, adoption(site.folders))
    return site


async def until_back(site, *names):
    """Wait until these agents reach the servers with valid tokens of their own."""

    async def is_back(name):
        token = site.cluster.agents[name].tokens.agent
        is_valid = any(each.secret_id == token for each in site.state().tokens.rows.values())
        return is_valid and await site.cluster.writes(name, token=site.token)

    for name in names:
        await eventually(lambda name=name: is_back(name), within=300, interval=2)


either_order = pytest.mark.parametrize("first", ["restore", "finish"])


@either_order
@pytest.mark.parametrize("folder", ["same", "new"])
@simulated()
async def test_the_old_hosts_rejoin_rebuilt_servers(cluster, tmp_path, folder, first):
    site = await Managed(cluster, tmp_path / "same").form(clients=["c0"], secondary=["t0"])
    group = await site.invite(NamePrefix="web-")
    await start_enrolled(cluster, "web-saved", group)
    archive = await save(site)
    await start_enrolled(cluster, "web-late", group)
    await site.until_confirmed()
    site = await rebuild(site, archive, first, tmp_path / "new" if folder == "new" else None)

    await eventually(lambda: trust_of(site.state()).rotation is None, within=600)
    await site.until_confirmed(within=300)
    await until_back(site, "s0", "c0", "web-saved", "web-late")
    await until_replicated(site, "later")
    assert len(trust_of(site.state("t0")).roots) == 1


@either_order
@simulated()
async def test_no_removed_host_returns_with_its_groups_invitation(cluster, tmp_path, first):
    site = await Managed(cluster, tmp_path).form(clients=["c0"])
    group = await site.invite(NamePrefix="web-")

    async def remove_while_off(name):
        cluster.crash(name)
        await cluster.apply(RemoveHost("dc1", name))

    for name in ("web-before", "web-after", "web-saved"):
        await start_enrolled(cluster, name, group)
    await remove_while_off("web-before")
    await remove_while_off("c0")
    archive = await save(site)
    for name in ("web-between", "web-again"):
        await start_enrolled(cluster, name, group)
    for name in ("web-between", "web-saved"):
        await cluster.apply(RemoveHost("dc1", name))
        await eventually(cluster.agents[name].credentials.removed.done, within=120)
        cluster.crash(name)
    cluster.crash("web-after")
    await rebuild(site, archive, first)
    await cluster.apply(RemoveHost("dc1", "web-after"))
    await until_back(site, "web-again")
    await remove_while_off("web-again")
    await site.call("PUT", "/v1/snapshot", archive)

    for name in ("c0", "web-before", "web-after", "web-between", "web-again", "web-saved"):
        agent = await cluster.restart(name)
        await eventually(agent.credentials.removed.done, within=120)
        cluster.crash(name)
    assert set(await site.hosts()) == {"s0", "web-saved"}
    assert site.folders.inventory.hosts[1].agent.accessor not in site.state().tokens.rows


@simulated()
async def test_lost_servers_start_until_a_host_has_followed_a_new_address(cluster, tmp_path):
    old = await Managed(cluster, tmp_path / "old").form(3)
    await old.enroll("web")
    archive = await save(old)
    cluster.crash(*cluster.names)
    site = Managed(cluster, tmp_path / "new")
    site.folders.add(servers=["n0"])
    await site.start("n0")
    await site.until_writable("n0")
    await site.call("PUT", "/v1/snapshot", archive, at="n0")
    await eventually(lambda: cluster.writes("n0", token=site.token))
    await site.call("PUT", ADOPT, adoption(site.folders), at="n0")

    for name in cluster.names:  # so far, it is a rehearsal
        await old.start(name)
    await eventually(lambda: cluster.writes("web", token=old.token), within=60)
    await asyncio.sleep(5)
    cluster.crash("web", *cluster.names)

    join = [cluster.world.host(name).address for name in ("s0", "n0")]
    await start_enrolled(cluster, "web", retry_join=join)
    await eventually(lambda: cluster.writes("web", token=site.token), within=90, interval=2)
    for name in cluster.names * 2:
        with pytest.raises(MembershipError, match="web"):
            await old.start(name)

    cluster.world.host("s0").disk.remove(Path("/data/serf/local.members"))
    await old.start("s0")


@pytest.mark.parametrize("told", [pytest.param("all", marks=pytest.mark.release), "follower"])
@simulated()
async def test_a_secondary_follows_a_primary_at_a_new_address(cluster, tmp_path, told):
    old, names = await Managed(cluster, tmp_path / "old").form(), ["t0", "t1", "t2"]
    for name in names:
        await old.enroll(name, Datacenter="dc2", Server=True, BootstrapExpect=3)
    await eventually(lambda: cluster.writes("t0", token=old.token), within=60)
    await eventually(lambda: all(old.state(name).host_trust.rows for name in names))
    await old.enroll("web", at="t0", Datacenter="dc2")
    archive = await save(old)
    cluster.crash("s0")
    site = Managed(cluster, tmp_path / "new")
    site.folders.add(servers=["n0"])
    await site.start("n0")
    await site.until_writable("n0")
    await site.call("PUT", "/v1/snapshot", archive, at="n0")
    await eventually(lambda: cluster.writes("n0", token=site.token))
    await site.call("PUT", ADOPT, adoption(site.folders), at="n0")

    names.sort(key=lambda name: cluster.servers[name].raft.is_leader)
    for name in names if told == "all" else names[:1]:
        cluster.crash(name)
        await start_enrolled(cluster, name, retry_join_wan=[cluster.world.host("n0").address])
    token = await site.call("PUT", "/v1/acl/token", {}, at="n0")
    for name in names:
        await eventually(
            lambda name=name: token["AccessorID"] in site.state(name).tokens.rows, within=180
        )
    await eventually(lambda: cluster.writes("web", token=site.token), within=180, interval=2)


@simulated()
async def test_rebuilt_servers_keep_the_node_of_an_absent_client_for_a_while(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(clients=["c0"])
    archive = await save(site)
    cluster.crash("c0")
    await rebuild(site, archive, "restore")
    assert "c0" in site.state().nodes.rows
    await eventually(lambda: "c0" not in site.state().nodes.rows, within=660, interval=10)


@simulated()
async def test_rebuilt_servers_list_a_client_as_alive_only_once_it_is_back(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form(clients=["c0"])
    archive = await save(site)
    cluster.crash("c0")
    await rebuild(site, archive, "restore")

    async def is_listed_as(status):
        listed = await site.call("GET", "/v1/lictor/hosts")
        return {each["Name"]: each["Status"] for each in listed} == {"s0": "alive", "c0": status}

    await eventually(lambda: is_listed_as("absent"), within=5)
    assert [each["Status"] for each in await site.call("GET", "/v1/health/node/c0")] == ["passing"]
    await site.start("c0")
    await eventually(lambda: is_listed_as("alive"), within=120, interval=2)


@simulated()
async def test_a_forgotten_host_returns_with_a_new_invitation(cluster, tmp_path, monkeypatch):
    site = await Managed(cluster, tmp_path).form()
    archive = await save(site)
    web = await site.enroll("web")
    await rebuild(site, archive, "restore")
    await eventually(web.credentials.removed.done, within=120)
    cluster.world.host("web").disk.write_atomic(Path("/invitation"), (await site.invite()).encode())

    async def disk_full(*_):
        raise OSError("no space left")

    with monkeypatch.context() as patch:  # so the first reply is lost
        patch.setattr(LocalHost, "set_gossip_keys", disk_full)
        await cluster.restart("web")
        await eventually(lambda: ("dc1", "web") in site.state().hosts.rows, within=120)
        await asyncio.sleep(2)
    await until_back(site, "web")


@simulated()
async def test_a_restore_keeps_the_hosts_that_rebuilt_servers_have_enrolled(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    await site.enroll("old")
    archive = await save(site)
    await new_server(site)
    await site.create_tokens()
    await site.adopt()
    await site.enroll("new")
    restored = await site.response("PUT", "/v1/snapshot", archive)
    assert "x-lictor-left-out" not in restored.headers
    await until_back(site, "old", "new")


@simulated()
async def test_a_restore_on_adopted_servers_with_a_retired_ca_changes_nothing(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    await site.call("PUT", "/v1/lictor/rotation", {"Secret": "agent-ca"})
    await eventually(lambda: trust_of(site.state()).rotation is None, within=400)
    archive = await save(site)
    await new_server(site)
    await site.create_tokens()
    await site.adopt()
    before = trust_of(site.state())
    refused = await site.response("PUT", "/v1/snapshot", archive)
    assert refused.status >= 400
    assert b"lictor init" in refused.body
    assert trust_of(site.state()) == before
