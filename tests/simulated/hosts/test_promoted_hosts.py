"""Hosts come and go in a datacenter that was promoted."""

import asyncio

import pytest
from msgspec.structs import replace
from support.managed import Managed, start_enrolled
from support.polling import eventually
from support.simulated_cluster import simulated

pytestmark = pytest.mark.slow


async def promoted(cluster, directory):
    site = await Managed(cluster, directory).form(1, secondary=["t0"])
    await site.until_confirmed()
    await asyncio.sleep(10)
    cluster.crash("s0")
    await site.call("PUT", "/v1/lictor/federation/promote", at="t0")
    return site


@simulated()
async def test_hosts_enroll_and_are_removed_and_secrets_rotate(cluster, tmp_path):
    site = await promoted(cluster, tmp_path)
    await start_enrolled(cluster, "web", await site.invite(at="t0"))
    await site.call("DELETE", "/v1/lictor/host/s0?host-dc=dc1&force", at="t0")
    await site.until_confirmed()
    assert set(await site.hosts(at="t0")) == {"t0", "web"}
    await site.call("DELETE", "/v1/lictor/host/web", at="t0")
    cluster.crash("web")
    await site.call("PUT", "/v1/lictor/mesh-root/rotate", at="t0")
    await asyncio.sleep(120)
    found = await site.call("PUT", "/v1/lictor/mesh-root/retire", at="t0")
    assert found["Retiring"] == found["Down"] == [], found


@simulated()
async def test_a_former_primary_learns_from_a_leader_that_it_has_no_record_of(cluster, tmp_path):
    site = await promoted(cluster, tmp_path)
    for name in ("t1", "t2"):
        await start_enrolled(cluster, name, await site.invite(at="t0", Server=True))
    await cluster.until_voters(3)
    await site.call("POST", "/v1/operator/raft/transfer-leader", at="t0")
    former = await site.start("s0")
    await eventually(lambda: former.primary.name == "dc2", within=240, interval=1)
    await asyncio.sleep(20)
    await site.response("POST", "/v1/lictor/invitations", {}, at="s0")
    assert not site.state("s0").invitations.rows
    assert not any(agent.credentials.removed.done() for agent in cluster.agents.values())


@simulated()
async def test_a_promotion_is_not_believed_from_servers_without_a_record(cluster, tmp_path):
    site = await promoted(cluster, tmp_path)
    for name in ("t1", "t2"):
        await start_enrolled(cluster, name, await site.invite(at="t0", Server=True))
    await cluster.until_voters(3)
    cluster.crash("t0")
    former = await site.start("s0", retry_join_wan=[cluster.world.host("t1").address])
    await asyncio.sleep(30)
    assert former.primary.claims
    assert former.primary.name == "dc1"


@simulated()
async def test_rebuilt_servers_keep_their_management_token_through_the_restore(cluster, tmp_path):
    site = await promoted(cluster, tmp_path / "old")
    archive = await cluster.snapshot("t0", token=site.token)
    cluster.wipe("t0")
    rebuilt = Managed(cluster, tmp_path / "new")
    rebuilt.folders.inventory = replace(rebuilt.folders.inventory, primary="dc2")
    rebuilt.folders.add(servers=["t0"], datacenter="dc2")
    await rebuilt.start("t0")
    await rebuilt.until_writable("t0")
    await rebuilt.call("PUT", "/v1/snapshot", archive, at="t0")
    await eventually(lambda: cluster.writes("t0", token=rebuilt.token))
