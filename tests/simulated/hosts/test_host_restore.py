"""Snapshot restores in a cluster that manages its hosts, and on its rebuilt servers."""

import asyncio

import pytest
from support.managed import Managed, enrollment
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.cli.commands.init import grants
from lictor.registry.model.commands import RemoveHost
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


@pytest.mark.parametrize("folder", ["same", "new"])
@simulated()
async def test_the_old_hosts_rejoin_rebuilt_servers(cluster, tmp_path, folder):
    site = await Managed(cluster, tmp_path / "same").form(secondary=["t0"])
    await site.enroll("web")
    await site.until_confirmed()
    archive = await cluster.snapshot("s0", token=site.token)
    cluster.wipe("s0")
    if folder == "new":
        site = Managed(cluster, tmp_path / "new")
        site.folders.add(servers=["s0"])
    await site.start("s0")
    await eventually(lambda: cluster.writes("s0", token=site.token))
    await site.call("PUT", "/v1/snapshot", archive)
    await eventually(lambda: cluster.writes("s0", token=site.token))
    for body in grants.tokens(site.folders.inventory) if folder == "new" else ():
        await site.call("PUT", "/v1/acl/token", body)
    await site.adopt()

    await eventually(lambda: trust_of(site.state()).rotation is None, within=600)
    await site.until_confirmed(within=300)
    await eventually(lambda: cluster.writes("web", token=site.token), within=120)
    await until_replicated(site, "later")
    assert len(trust_of(site.state("t0")).roots) == 1


@simulated()
async def test_a_rebuild_in_the_wrong_order_is_reported_and_stops_no_host(cluster, tmp_path):
    site = await Managed(cluster, tmp_path).form()
    web = await site.enroll("web")
    await site.until_confirmed()
    archive = await cluster.snapshot("s0", token=site.token)
    cluster.wipe("s0")
    await asyncio.sleep(10)
    await site.start("s0")
    await site.create_tokens()
    await site.adopt()
    restored = await site.response("PUT", "/v1/snapshot", archive)
    await asyncio.sleep(200)
    assert not web.credentials.removed.done()
    assert restored.headers["x-lictor-left-out"].startswith("1 ")

    cluster.wipe("s0")
    await site.start("s0")
    await eventually(lambda: cluster.writes("s0", token=site.token))
    await site.call("PUT", "/v1/snapshot", archive)
    await site.adopt()
    await eventually(lambda: cluster.writes("web", token=site.token), within=300)
