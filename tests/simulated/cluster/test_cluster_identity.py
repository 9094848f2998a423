"""Clusters that meet stay apart, and client agents follow only their own cluster."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from support.polling import eventually
from support.simulated_cluster import FEW, SimulatedCluster, simulated
from support.soak import ALL_CASES, SOAK

from lictor.registry.cluster import bootstrap
from lictor.registry.cluster.autopilot_loop import AutopilotLoop

pytestmark = pytest.mark.slow


async def other_cluster(world, size=3):
    other = SimulatedCluster(world, prefix="b")
    await other.form(size)
    return other


async def fill(cluster, prefix, count):
    for number in range(count):
        assert await cluster.put(cluster.names[0], f"{prefix}/{number}") == (200, b"true")


async def keys(cluster, name):
    status, body = await cluster.request(name, "GET", "/v1/kv/?keys&consistent")
    return {key.partition("/")[0] for key in json.loads(body)} if status == 200 else status


async def until_keys(cluster, name, expected, *, within=20.0):
    async def has_them():
        return await keys(cluster, name) == expected

    await eventually(has_them, within=within)


async def names_in(cluster, name, path, field):
    return sorted(each[field] for each in await cluster.get(name, path))


async def assert_apart(cluster, prefix, *clients):
    assert await cluster.peers() == [(name, True) for name in cluster.names]
    expected = sorted([*cluster.names, *clients])
    for name in expected:
        assert await keys(cluster, name) == {prefix}
        assert await names_in(cluster, name, "/v1/agent/members", "Name") == expected
    assert await names_in(cluster, expected[0], "/v1/catalog/nodes", "Node") == expected


async def findings(cluster, name, code):
    report = await cluster.get(name, "/v1/lictor/doctor")
    return next(each["Findings"] for each in report["Checks"] if each["Code"] == code)


def cluster_id(cluster, name):
    return cluster.agents[name].cluster.identity.cluster_id


@pytest.mark.parametrize("size", [1, 3])
@simulated(3)
async def test_a_join_between_two_clusters_is_refused_and_both_keep_their_data(a, world, size):
    b = await other_cluster(world, size)
    await fill(a, "a", 20)
    await fill(b, "b", 40)
    assert await a.status("s0", "PUT", f"/v1/agent/join/{world.host('b0').address}") == 500
    await asyncio.sleep(35)
    await assert_apart(a, "a")
    await assert_apart(b, "b")
    assert await findings(a, "s1", "foreign-cluster")
    assert await findings(b, "b0", "foreign-cluster")
    await b.close()


@simulated(1)
async def test_a_server_that_ran_consul_is_foreign_only_until_it_has_joined(cluster, world):
    report = cluster.agents["s0"].cluster.identity.report
    report("s1.dc1", world.host("s1").address, "it is a server of Consul")
    assert await findings(cluster, "s0", "foreign-cluster")
    await cluster.start("s1", bootstrap_expect=0, retry_join=["s0"])
    await asyncio.sleep(20)
    assert not await findings(cluster, "s0", "foreign-cluster")


@simulated(3)
async def test_a_client_that_names_two_clusters_stays_with_the_first_also_while_it_is_down(
    a, world
):
    b = await other_cluster(world, FEW)
    await fill(a, "a", 1)
    await fill(b, "b", 1)
    await a.start_client(retry_join=["s0", "b0"])
    await asyncio.sleep(40)
    await assert_apart(a, "a", "c")
    a.crash(*a.names, "c")
    await a.start_client(retry_join=["b0", "s0"])
    await asyncio.sleep(40)
    assert await keys(a, "c") == 500
    for name in a.names:
        await a.start(name)
    await until_keys(a, "c", {"a"})
    await assert_apart(b, "b")
    await b.close()


@simulated(1)
async def test_a_client_changes_its_cluster_only_after_a_leave(a, world):
    b = await other_cluster(world, 1)
    await fill(a, "a", 1)
    await fill(b, "b", 1)
    await a.start_client()
    await until_keys(a, "c", {"a"})
    await a.agents["c"].leave()  # as on SIGTERM
    a.crash("c")
    await a.start_client(retry_join=["b0"])
    await until_keys(a, "c", {"a"})
    await assert_apart(b, "b")
    assert await a.status("c", "PUT", "/v1/agent/leave") == 200
    a.crash("c")
    await a.start_client(retry_join=["b0"])
    await until_keys(a, "c", {"b"})
    await b.close()


@simulated(3)
async def test_a_new_server_that_names_two_clusters_joins_one(a, world):
    b = await other_cluster(world, FEW)
    await fill(a, "a", 1)
    await fill(b, "b", 1)
    await a.start("s3", retry_join=["s0", "b0"])
    await asyncio.sleep(35)
    a.names.append("s3")
    await assert_apart(a, "a")
    assert await b.peers() == [(name, True) for name in b.names]
    assert await keys(b, "b0") == {"b"}
    await b.close()


@pytest.mark.parametrize("seed", range(8 if SOAK else 1))
@simulated(3)
async def test_new_servers_do_not_bootstrap_beside_a_cluster_without_a_leader(a, seed):
    a.crash("s1")
    a.crash("s2")
    for name in ("n0", "n1", "n2", "n3"):
        await a.start(name)
    await asyncio.sleep(15)
    assert not any(agent.server.raft.is_leader for agent in a.agents.values())


def store_no_id(monkeypatch):
    """Let servers write the Raft configuration of formats 1 to 3, which has no cluster ID."""

    async def never(*_):
        return False

    monkeypatch.setattr(bootstrap, "identified", lambda configuration: configuration)
    monkeypatch.setattr(AutopilotLoop, "_identify", never)


@pytest.mark.parametrize("has_id", [False, True])
@simulated()
async def test_an_old_server_is_kept_out_of_a_rebuilt_cluster(old, world, has_id, monkeypatch):
    if not has_id:
        store_no_id(monkeypatch)
    await old.form(3)
    monkeypatch.undo()
    await fill(old, "old", 20)
    old.crash(*old.names)
    new = await other_cluster(world)
    await fill(new, "new", 40)
    await old.start("s0", retry_join=["b0"])
    await asyncio.sleep(40)
    assert await new.peers() == [(name, True) for name in new.names]
    assert await keys(old, "s0") == 500
    assert await findings(new, "b0", "foreign-cluster")
    await new.start_client(retry_join=["b0"])
    await until_keys(new, "c", {"new"})
    assert {each.name for each in new.agents["c"].servers()} == set(new.names)
    await new.close()


@pytest.mark.parametrize(
    ("size", "outage"), [(1, 0), (1, 40), (3, 0), (3, 40)] if ALL_CASES else [(1, 40), (3, 0)]
)
@simulated()
async def test_clients_follow_servers_that_were_rebuilt_in_place(cluster, world, size, outage):
    await cluster.form(size)
    await fill(cluster, "old", 1)
    await cluster.start_client("c0")
    await cluster.start_client("c1", retry_join=None)
    await cluster.request("c1", "PUT", f"/v1/agent/join/{world.host('c0').address}")
    await cluster.request("c1", "PUT", "/v1/agent/service/register", b'{"Name": "web"}')
    await asyncio.sleep(3)
    before = cluster_id(cluster, "c0")
    cluster.wipe(*cluster.names)
    await asyncio.sleep(outage)
    await cluster.form(size)
    await fill(cluster, "new", 1)
    for name in ("c0", "c1"):
        await until_keys(cluster, name, {"new"})
        assert before != cluster_id(cluster, name) == cluster_id(cluster, "s0")

    async def is_registered():
        return await cluster.get("s0", "/v1/catalog/service/web")

    await eventually(is_registered, within=20)


@pytest.mark.parametrize("setting", ["retry_join", "start_join"])
@simulated(3)
async def test_a_client_follows_its_join_addresses_once_its_servers_are_gone(old, world, setting):
    await old.start_client()
    await asyncio.sleep(3)
    old.crash(*old.names, "c")
    new = await other_cluster(world)
    await fill(new, "new", 1)
    await new.start_client(**{"retry_join": None, setting: ["b0", "b1"]})
    await until_keys(new, "c", {"new"})
    await new.close()


@simulated(3)
async def test_clients_follow_a_recovery_and_the_servers_left_out_stay_out(cluster, world):
    await fill(cluster, "kept", 1)
    await cluster.start_client()
    await asyncio.sleep(3)
    cluster.crash(*cluster.names)
    peers = json.dumps([f"{world.host('s0').address}:8300"]).encode()
    world.host("s0").disk.write_atomic(Path("/data/raft/peers.json"), peers)
    await cluster.start("s0")
    await fill(cluster, "recovered", 1)
    await until_keys(cluster, "c", {"kept", "recovered"})
    await cluster.start("s1")
    await cluster.start("s2")
    await asyncio.sleep(35)
    assert await cluster.peers("s0") == [("s0", True)]
    assert await keys(cluster, "s0") == await keys(cluster, "c") == {"kept", "recovered"}
    assert await keys(cluster, "s1") == {"kept"}


@pytest.mark.parametrize("join", [["s0"], ["s0", "s1", "s2"]])
@simulated(3)
async def test_a_client_does_not_follow_one_wiped_server_while_the_others_restart(cluster, join):
    await fill(cluster, "a", 1)
    await cluster.start_client(retry_join=join)
    await asyncio.sleep(3)
    cluster.wipe("s0")
    await cluster.start("s0", bootstrap_expect=1, retry_join=None)
    cluster.crash("s1", "s2")
    await asyncio.sleep(20)
    assert await keys(cluster, "c") == 500
    for name in ("s1", "s2"):
        await cluster.start(name)
    await until_keys(cluster, "c", {"a"})


@pytest.mark.parametrize("seed", range(8 if SOAK else 1))
@pytest.mark.parametrize("others", ["running", "down"])
@simulated(1)
async def test_a_server_rolled_back_to_when_it_was_alone_yields_to_the_others(
    cluster, world, others, seed
):
    await fill(cluster, "a", 3)
    disk = world.host("s0").disk.storage()
    image = disk.image()
    for name in ("s1", "s2"):
        await cluster.start(name, bootstrap_expect=None, retry_join=["s0", "s1", "s2"])
    await cluster.until_voters(3)
    await fill(cluster, "b", 20)
    await asyncio.sleep(2)
    restarted = ("s0",) if others == "running" else ("s0", "s1", "s2")
    cluster.crash(*restarted)
    await asyncio.sleep(3)
    disk.roll_back(image)
    disk._durable.summary = disk._live.summary = image.summary
    for name in restarted:
        await cluster.start(name, bootstrap_expect=None, retry_join=["s0", "s1", "s2"])
        await asyncio.sleep(8)
    for name in ("s0", "s1", "s2"):
        await until_keys(cluster, name, {"a", "b"})


@simulated(3)
async def test_a_blocking_query_ends_when_its_server_sets_its_log_aside(cluster, world):
    first = await cluster.leader()
    rolled, lagging = (name for name in cluster.names if name != first)
    await asyncio.sleep(1)
    disk = world.host(rolled).disk.storage()
    image = disk.image()
    cluster.crash(lagging)
    for number in range(100):
        await cluster.put(first, f"lost/{number}")
    index = (await cluster.get(first, "/v1/kv/lost/99"))[0]["ModifyIndex"]
    path = f"/v1/kv/lost/99?index={index}&wait=5m"
    watch = asyncio.ensure_future(cluster.request(first, "GET", path))
    await asyncio.sleep(0.1)
    world.pause(first)
    cluster.crash(rolled)
    disk.roll_back(image)
    disk._durable.summary = disk._live.summary = image.summary
    for name in (rolled, lagging):
        await cluster.start(name)
    await asyncio.sleep(5)
    world.resume(first)
    assert (await asyncio.wait_for(watch, 15))[0] == 404


@simulated(3)
async def test_a_client_that_missed_the_leaders_id_in_gossip_reaches_it_through_a_follower(cluster):
    client = await cluster.start_client()
    await asyncio.sleep(3)
    leader, known = await cluster.leader(), client.cluster.servers()
    client.cluster.servers = lambda: [each for each in known if each.name != leader]
    assert await cluster.put("c", "k") == (200, b"true")


@simulated()
async def test_a_cluster_that_starts_on_data_without_an_id_gets_one(cluster, monkeypatch):
    store_no_id(monkeypatch)
    await cluster.form(3)
    await cluster.start_client()
    assert {cluster_id(cluster, each) for each in cluster.agents} == {0}
    cluster.crash(*cluster.names)
    monkeypatch.undo()
    for name in cluster.names:
        await cluster.start(name)
    await asyncio.sleep(30)
    [found] = {cluster_id(cluster, each) for each in cluster.agents}
    assert found
    await fill(cluster, "a", 1)
    await assert_apart(cluster, "a", "c")


@simulated()
async def test_a_server_that_was_removed_before_the_cluster_had_an_id_may_return(
    cluster, monkeypatch
):
    store_no_id(monkeypatch)
    await cluster.form(3)
    cluster.crash("s2")
    await asyncio.sleep(10)
    await cluster.request("s0", "PUT", "/v1/agent/force-leave/s2")
    await cluster.until_voters(2)
    monkeypatch.undo()
    for name in ("s0", "s1"):
        await cluster.restart(name)
        await asyncio.sleep(10)
    assert cluster_id(cluster, "s0")
    await cluster.start("s2")
    await cluster.until_voters(3)
    assert cluster_id(cluster, "s2") == cluster_id(cluster, "s0")
