"""An agent of a release before the last one is refused, is told why, and harms nobody."""

import asyncio
from contextlib import contextmanager

import pytest
from structlog.testing import capture_logs
from support.held_formats import form_held
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.daemon import rpc_port
from lictor.raft.transport.handshake import NAME_LIMIT, OUTDATED, Versions
from lictor.registry.cluster import tags
from lictor.registry.model.format_version import FORMAT_VERSION, OLDEST_PEER_FORMAT
from lictor.registry.rpc.versions import FORMATS, VERSIONS

FORMAT = "/v1/lictor/operator/format"
READY = "/v1/lictor/ready"


@contextmanager
def release_0_5_0():
    """Agents that start meanwhile have its tags and its RPC versions."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tags, "FORMAT_VERSION", 12)
        patch.setattr(rpc_port, "VERSIONS", Versions(1, 14))
        yield


def refusals(lines):
    """The lines with the message, apart from those in which a caller reports each failed call."""
    return [line for line in lines if OUTDATED in line.get("detail", line.get("reason", ""))]


def test_gossip_and_rpc_refuse_the_same_releases_with_a_message_that_arrives_whole():
    assert FORMATS[VERSIONS.oldest] == OLDEST_PEER_FORMAT
    assert len(OUTDATED) <= NAME_LIMIT


@simulated(3)
async def test_a_server_and_a_client_that_join_hold_nothing_back(cluster):
    archive = await cluster.snapshot("s0")
    with capture_logs() as lines:
        with release_0_5_0():
            await cluster.start("old", bootstrap_expect=None)
            await cluster.start_client("old-client")
        await cluster.start_client()
        await asyncio.sleep(60)
        logged = len(refusals(lines))
        await asyncio.sleep(300)
    assert 0 < logged == len(refusals(lines))
    assert await cluster.peers() == [(name, True) for name in ("s0", "s1", "s2")]
    assert {each.name for each in cluster.agents["c"].servers()} == {"s0", "s1", "s2"}
    nodes = {each["Node"] for each in await cluster.get("c", "/v1/catalog/nodes")}
    assert nodes == {"s0", "s1", "s2", "c"}
    status = await cluster.get("c", FORMAT)
    assert (status["Supported"], status["OlderServers"]) == (FORMAT_VERSION, [])
    assert await cluster.status("c", "PUT", "/v1/snapshot", archive) == 200
    checks = (await cluster.get("c", "/v1/lictor/doctor"))["Checks"]
    skew = next(each for each in checks if each["Code"] == "version-skew")
    assert (skew["Status"], skew["Findings"][0]["Subject"]) == ("error", "old, old-client")

    for name in ("old", "old-client"):
        await cluster.restart(name)
    await cluster.until_voters(4)
    await eventually(lambda: cluster.writes("old-client"))


@simulated()
async def test_a_server_does_not_count_for_bootstrap_expect(cluster):
    with release_0_5_0():
        await cluster.start("old", bootstrap_expect=3, retry_join=["s0"])
    for name in ("s0", "s1"):
        await cluster.start(name, bootstrap_expect=3, retry_join=["old"])
    await asyncio.sleep(30)
    assert not any(each.raft.configuration.members for each in cluster.servers.values())
    await cluster.start("s2", bootstrap_expect=3, retry_join=["old"])
    await eventually(lambda: cluster.writes("s2"))
    assert await cluster.peers() == [(name, True) for name in ("s0", "s1", "s2")]


@simulated(1)
async def test_new_agents_beside_an_outdated_cluster_say_why_they_are_not_ready(cluster):
    with release_0_5_0():
        await cluster.restart("s0")
    await asyncio.sleep(5)
    for name in ("n0", "n1"):
        await cluster.start(name, bootstrap_expect=2, retry_join=["s0"])
    await cluster.start_client()
    await asyncio.sleep(30)
    assert not cluster.servers["n0"].raft.configuration.members
    for name in ("n0", "c"):
        status, text = await cluster.request(name, "GET", READY)
        assert (status, OUTDATED.encode() in text) == (503, True)


@pytest.mark.parametrize("role", ["leader", "follower"])
@simulated(3, **{"autopilot.cleanup_dead_servers": False})
async def test_a_member_of_raft_gets_no_entries_until_it_is_upgraded(cluster, role):
    old = await getattr(cluster, role)()
    other = next(name for name in cluster.names if name != old)
    with capture_logs() as lines:
        with release_0_5_0():
            await cluster.restart(old)
        await asyncio.sleep(10)
        index = cluster.servers[old].raft.last_index
        await eventually(lambda: cluster.writes(other))
        await asyncio.sleep(120)
    assert cluster.servers[old].raft.last_index == index
    assert "stream not opened" in {line["event"] for line in refusals(lines)}
    assert len(refusals(lines)) < 20
    await cluster.restart(old)
    await eventually(lambda: cluster.servers[old].raft.last_index > index)


@simulated(1)
async def test_a_datacenter_gets_no_requests(cluster):
    await cluster.add_datacenter()
    with capture_logs() as lines:
        with release_0_5_0():
            await cluster.restart("far")
        await asyncio.sleep(60)
    assert "far.dc2" in {line.get("member") for line in refusals(lines)}
    status, text = await cluster.request("s0", "GET", "/v1/catalog/nodes?dc=dc2")
    assert (status, b"No path to datacenter" in text) == (500, True)
    await cluster.restart("far")
    await asyncio.sleep(60)
    assert await cluster.get("s0", "/v1/catalog/nodes?dc=dc2")


@pytest.mark.parametrize("version", [10, 11, 12])
@simulated()
async def test_a_cluster_with_an_old_hold_starts_while_a_server_is_still_down(cluster, version):
    await form_held(cluster, version, 3)
    cluster.crash(*cluster.names)
    for name in ("s0", "s1"):
        await cluster.start(name)
    await eventually(lambda: cluster.writes("s0"))
    assert (await cluster.get("s0", FORMAT))["Format"] == version
    await cluster.start("s2")
    await asyncio.sleep(10)
    await cluster.call("s0", "PUT", FORMAT, {"Release": True})
    assert (await cluster.get("s0", FORMAT))["Format"] == FORMAT_VERSION
