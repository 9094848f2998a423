"""Operators' work on whole clusters in a simulated world: majorities, replacement, handing over."""

from __future__ import annotations

import asyncio
import json
import platform
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path

import pytest
from support.polling import eventually
from support.simulated_cluster import NO_LEADER, simulated
from support.soak import SOAK

pytestmark = pytest.mark.slow

KEEP = {"autopilot.cleanup_dead_servers": False}
WRITERS = 6 if SOAK else 1
"""For each server."""


async def longest_gap(cluster, names, *, during):
    """Seconds between two acknowledged writes, at most, while ``during`` goes on.

    Also how many writes were not acknowledged.
    """
    world = cluster.world
    acknowledged, refused = [world.now], []
    running = True

    async def write(name, writer):
        number = 0
        while running:
            number += 1
            answer = await cluster.put(name, f"w/{name}/{writer}/{number}")
            if answer == (200, b"true"):
                acknowledged.append(world.now)
            else:
                refused.append(answer)
            await asyncio.sleep(0.02)

    writers = [
        asyncio.ensure_future(write(name, writer)) for name in names for writer in range(WRITERS)
    ]
    await asyncio.sleep(0.2)
    await during
    await asyncio.sleep(0.3)
    running = False
    await asyncio.gather(*writers)
    acknowledged.sort()
    gaps = [late - early for early, late in pairwise(acknowledged)]
    return max(gaps), refused


@asynccontextmanager
async def writing(cluster, *, pause):
    """A writer on each server, for as long as the context lasts; the keys that were promised."""
    acknowledged = set()
    running = True

    async def write(name):
        number = 0
        while running:
            number += 1
            key = f"w/{name}/{number}"
            if await cluster.writes(name, key):
                acknowledged.add(key)
            await asyncio.sleep(pause)

    writers = [asyncio.ensure_future(write(name)) for name in cluster.names]
    yield acknowledged
    running = False
    await asyncio.gather(*writers)


@pytest.mark.parametrize("size", [4, 5])
@simulated()
async def test_four_and_five_voters_need_three_for_a_majority(cluster, size):
    await cluster.form(size, **KEEP)
    while len(cluster.agents) > 3:
        cluster.crash(await cluster.follower())
    for name in cluster.agents:
        assert await cluster.put(name, "with-three") == (200, b"true")
    cluster.crash(await cluster.leader())  # two are left of four or five
    await asyncio.sleep(5.0)
    for name in cluster.agents:
        assert await cluster.put(name, "with-two") == NO_LEADER
        assert await cluster.request(name, "GET", "/v1/kv/with-three") == NO_LEADER
        stale = await cluster.request(name, "GET", "/v1/kv/with-three?stale&raw")
        assert stale == (200, b"1")


@simulated(3)
async def test_a_lone_survivor_of_three_answers_stale_reads_and_refuses_the_rest(cluster):
    assert await cluster.put("s0", "a", b"kept") == (200, b"true")
    await asyncio.sleep(0.5)
    survivor = await cluster.follower()
    for name in cluster.names:
        if name != survivor:
            cluster.crash(name)
    await asyncio.sleep(5.0)
    assert await cluster.request(survivor, "GET", "/v1/kv/a?stale&raw") == (200, b"kept")
    assert await cluster.peers(survivor) == [(name, True) for name in cluster.names]
    for method, path in (
        ("GET", "/v1/kv/a"),
        ("GET", "/v1/kv/a?consistent"),
        ("PUT", "/v1/kv/a"),
        ("DELETE", "/v1/kv/a"),
        ("GET", "/v1/operator/raft/configuration"),
        ("GET", "/v1/operator/autopilot/health"),
        ("GET", "/v1/operator/autopilot/configuration"),
        ("DELETE", "/v1/operator/raft/peer?id=x"),
        ("POST", "/v1/operator/raft/transfer-leader"),
    ):
        assert await cluster.request(survivor, method, path) == NO_LEADER, path


@simulated(3, **{"autopilot.min_quorum": 2})
async def test_a_dead_server_is_removed_and_votes_again_when_it_is_back(cluster, world):
    dead = await cluster.follower()
    leader = await cluster.leader()
    cluster.crash(dead)
    began = world.now

    async def unwell():
        status = await cluster.status(leader, "GET", "/v1/operator/autopilot/health")
        return status == 429

    await eventually(unwell)
    await cluster.until_voters(2)
    assert 1.0 < world.now - began < 30.0
    catalog = await cluster.get(leader, "/v1/catalog/nodes")
    assert dead not in [node["Node"] for node in catalog]

    await cluster.start(dead)
    await cluster.until_voters(3)
    for name in cluster.names:  # any one may be lost again
        assert await cluster.put(name, f"from/{name}") == (200, b"true")


@pytest.mark.parametrize(
    ("size", "absence"), [(3, "crash"), (3, "stop"), (3, "wipe"), (5, "crash")]
)
@simulated()
async def test_reboots_in_a_row_do_not_stop_writes(cluster, size, absence):
    await cluster.form(size, **{"autopilot.server_stabilization_time": "10s"})
    name = await cluster.follower()
    if absence == "stop":
        await cluster.stop(name)
    cluster.crash(name)
    await asyncio.sleep(40.0)
    if absence == "wipe":
        cluster.wipe(name)
    await cluster.start(name)
    await asyncio.sleep(3.0)
    leader = await cluster.leader()
    others = [each for each in cluster.names if each not in {name, leader}]
    for each in [leader, *others][: size // 2]:
        cluster.crash(each)
    assert await cluster.put(name, "a") == (200, b"true")


@simulated(3)
async def test_a_dead_voter_stays_after_gossip_reaps_it_and_goes_once_it_is_replaced(cluster):
    leader, dead = await cluster.leader(), await cluster.follower()
    pool = cluster.agents[leader].host.cluster.pool
    cluster.crash(dead)
    await eventually(lambda: pool.member(dead).status.name == "FAILED")
    pool._serf.roster.erase(dead)  # as after reconnect_timeout, which is 8 hours or more
    await asyncio.sleep(75.0)
    assert [votes for _, votes in await cluster.peers()] == [True] * 3
    await cluster.start("new", bootstrap_expect=None)
    await cluster.until_peers(sorted((name, True) for name in cluster.agents))


@simulated(3, **{"autopilot.min_quorum": 3})
async def test_min_quorum_keeps_dead_servers(cluster):
    cluster.crash(await cluster.follower())
    await asyncio.sleep(60.0)
    assert len(await cluster.peers()) == 3


@simulated(3)
async def test_a_server_that_answers_is_not_dead_whatever_gossip_says(cluster):
    leader, silent = await cluster.leader(), await cluster.follower()
    await cluster.agents[silent].host.cluster.pool.close()  # Raft and calls go on

    async def failed():
        health = await cluster.get(leader, "/v1/operator/autopilot/health")
        return [each["SerfStatus"] for each in health["Servers"]].count("failed") == 1

    await eventually(failed)
    await asyncio.sleep(60.0)
    assert await cluster.peers(leader) == [(name, True) for name in cluster.names]


@simulated(2)
async def test_a_server_that_is_elected_as_it_leaves_is_removed(cluster):
    other, leaving = await cluster.leader(), await cluster.follower()
    agent = cluster.agents.pop(leaving)
    raft = agent.server.raft
    cluster.servers[other].raft.transfer(raft.node_id)
    await eventually(lambda: raft.leader_id == raft.node_id, interval=0.00001)
    assert not raft.is_leader  # it has applied no entry of its term yet
    await cluster.world.host(leaving).spawn(agent.leave())
    cluster.crash(leaving)
    await eventually(lambda: cluster.writes(other), within=30)


@simulated(3, **KEEP)
async def test_a_failed_server_that_is_made_to_leave_is_out_at_once(cluster):
    leader, dead = await cluster.leader(), await cluster.follower()
    cluster.crash(dead)

    async def failed():
        members = await cluster.get(leader, "/v1/agent/members")
        return {each["Name"]: each["Status"] for each in members}[dead] == 4

    await eventually(failed)
    other = next(name for name in cluster.agents if name != leader)
    answer = await cluster.request(other, "PUT", f"/v1/agent/force-leave/{dead}")
    assert answer == (200, b"")

    async def out():
        return len(await cluster.peers()) == 2

    await eventually(out, within=3.0)


@simulated(3, **KEEP)
async def test_a_wiped_server_replaces_its_old_raft_member(cluster):
    name = await cluster.follower()
    assert await cluster.put(name, "a", b"kept") == (200, b"true")
    before = await cluster.get(name, "/v1/operator/raft/configuration")
    cluster.wipe(name)
    await cluster.start(name)

    async def anew():
        found = await cluster.get(await cluster.leader(), "/v1/operator/raft/configuration")
        ids = {each["ID"] for each in found["Servers"] if each["Voter"]}
        return len(ids) == 3 and ids != {each["ID"] for each in before["Servers"]}

    await eventually(anew, within=15.0)
    assert await cluster.request(name, "GET", "/v1/kv/a?raw&stale") == (200, b"kept")


@simulated(3)
async def test_a_replaced_server_is_no_longer_reported_missing(cluster):
    """Raft knows at once that it is gone for good; monitoring should not ask for it for days."""
    name = await cluster.follower()
    cluster.wipe(name)
    await cluster.start(name, node_name="fresh")
    leader = await cluster.leader()

    async def forgotten():
        nodes = await cluster.get(leader, "/v1/catalog/nodes")
        members = await cluster.get(leader, "/v1/agent/members")
        return name not in {each["Node"] for each in nodes} and 4 not in {
            each["Status"] for each in members
        }

    async def failed():
        members = await cluster.get(leader, "/v1/agent/members")
        return 4 in {each["Status"] for each in members}

    await eventually(failed)
    await eventually(forgotten, within=30.0)
    assert ("fresh", True) in await cluster.peers()


@pytest.mark.parametrize("leaves", [True, False])
@simulated(3)
async def test_a_server_that_comes_back_under_another_name_votes_and_is_well(cluster, leaves):
    """To the pool its old name is a member that has left, or failed, with the same Raft id."""
    name = await cluster.follower()
    if leaves:
        agent = cluster.agents.pop(name)
        await agent.leave()
        await agent.close()
        cluster.crash(name)
        await cluster.until_voters(2)
    else:
        cluster.crash(name)
    await cluster.start(name, node_name="renamed")
    await cluster.until_peers(
        sorted([*((each, True) for each in cluster.agents if each != name), ("renamed", True)])
    )

    async def well():
        health = await cluster.get(await cluster.leader(), "/v1/operator/autopilot/health")
        return health["Healthy"] and len(health["Servers"]) == 3

    await eventually(well)
    leader = cluster.agents[await cluster.leader()].server.raft
    before = leader.last_index
    await asyncio.sleep(5.0)
    assert leader.last_index - before < 10  # it does not come and go all the time


@simulated(3, **{"autopilot.min_quorum": 2})
async def test_servers_that_are_slow_to_come_back_are_waited_for(cluster):
    cluster.crash(*cluster.names)
    for name in ("s0", "s1"):
        await cluster.start(name)
    leader = await cluster.leader()
    await asyncio.sleep(45.0)
    assert [votes for _, votes in await cluster.peers(leader)] == [True] * 3
    await asyncio.sleep(45.0)  # gossip has not known it for a minute and more
    assert await cluster.peers() == [("s0", True), ("s1", True)]
    await cluster.start("s2")
    await cluster.until_voters(3)


@simulated(3)
async def test_client_agents_forward_operator_requests(cluster):
    await cluster.start_client()

    async def joined():
        return await cluster.status("c", "GET", "/v1/status/leader") == 200

    await eventually(joined)
    for path in (
        "/v1/operator/raft/configuration",
        "/v1/operator/autopilot/configuration",
        "/v1/operator/autopilot/health",
        "/v1/operator/autopilot/state",
    ):
        status, body = await cluster.request("c", "GET", path)
        leader = await cluster.leader()
        assert (status, sorted(json.loads(body))) == (
            200,
            sorted(await cluster.get(leader, path)),
        )
    status, text = await cluster.request("c", "DELETE", "/v1/operator/raft/peer?id=x")
    assert (status, text) == (
        500,
        b'rpc error making call: id "x" was not found in the Raft configuration',
    )


@simulated(3)
async def test_autopilot_settings_survive_leader_changes_and_restarts(cluster):
    path = "/v1/operator/autopilot/configuration"
    before = await cluster.get("s0", path)
    assert before["ServerStabilizationTime"] == "1s"  # as the first leader was configured
    change = b'{"MinQuorum":3,"LastContactThreshold":"1s","MaxTrailingLogs":9}'
    assert await cluster.request("s1", "PUT", f"{path}?cas=1", change) == (200, b"false")
    cas = f"{path}?cas={before['ModifyIndex']}"
    assert await cluster.request("s1", "PUT", cas, change) == (200, b"true")
    old = await cluster.leader()
    cluster.crash(old)
    await cluster.leader()
    await cluster.start(old)
    await asyncio.sleep(5.0)
    for name in cluster.names:
        now = await cluster.get(name, path)
        assert (now["MinQuorum"], now["CleanupDeadServers"]) == (3, False)


@simulated(3)
async def test_a_peer_that_an_operator_removes_stays_out_for_a_while(cluster):
    leader, other = await cluster.leader(), await cluster.follower()
    found = await cluster.get(leader, "/v1/operator/raft/configuration")
    address = next(each["Address"] for each in found["Servers"] if each["Node"] == other)
    asked = await cluster.request(other, "DELETE", f"/v1/operator/raft/peer?address={address}")
    assert asked == (200, b"")
    assert len(await cluster.peers(leader)) == 2
    await asyncio.sleep(30.0)
    assert len(await cluster.peers(leader)) == 2
    await asyncio.sleep(60.0)
    assert await cluster.peers(leader) == [(name, True) for name in cluster.names]


@simulated(3)
async def test_the_leader_can_be_removed_like_any_peer(cluster):
    old = await cluster.leader()
    found = await cluster.get(old, "/v1/operator/raft/configuration")
    own = next(each["ID"] for each in found["Servers"] if each["Leader"])
    assert await cluster.request(old, "DELETE", f"/v1/operator/raft/peer?id={own}") == (200, b"")

    async def another_leads():
        return await cluster.leader() != old

    await eventually(another_leads)
    assert await cluster.put(await cluster.leader(), "a") == (200, b"true")


@simulated(3)
async def test_leadership_is_transferred_to_the_requested_server(cluster):
    for _ in range(3):
        target = await cluster.follower()
        ids = {
            each["Node"]: each["ID"]
            for each in (await cluster.get("s0", "/v1/operator/raft/configuration"))["Servers"]
        }
        path = f"/v1/operator/raft/transfer-leader?id={ids[target]}"
        assert await cluster.request("s0", "PUT", path) == (200, b'{"Success":true}')
        assert await cluster.leader() == target
    status, text = await cluster.request("s0", "POST", "/v1/operator/raft/transfer-leader?id=nope")
    assert (status, text.endswith(b'id "nope" was not found in the Raft configuration')) == (
        500,
        True,
    )


@simulated(3)
async def test_a_transfer_costs_writers_less_than_a_tenth_of_a_second_and_no_write(cluster):
    leader = await cluster.leader()
    gap, refused = await longest_gap(
        cluster,
        cluster.names,
        during=cluster.request(leader, "POST", "/v1/operator/raft/transfer-leader"),
    )
    assert await cluster.leader() != leader
    assert (gap < 0.1, refused) == (True, [])


@simulated(3, **{"performance.leave_drain_time": "1s"})
async def test_a_leader_that_leaves_costs_no_write_and_is_out_of_raft(cluster):
    leader = await cluster.leader()
    leaving = cluster.agents.pop(leader)

    async def leave():
        await leaving.leave()
        assert len(await cluster.peers()) == 2

    gap, refused = await longest_gap(cluster, list(cluster.agents), during=leave())
    assert (gap < 0.1, refused) == (True, [])
    await leaving.close()


@pytest.mark.parametrize("who", ["leader", "follower"])
@simulated(2)
async def test_of_two_servers_either_can_leave_and_the_other_goes_on(cluster, who):
    name = await getattr(cluster, who)()
    leaving = cluster.agents.pop(name)
    (other,) = cluster.agents.values()
    autopilot = other.host.cluster._autopilot
    tend = autopilot.run_round

    async def tend_late(*given):
        await asyncio.sleep(4.0)  # longer than gossip takes
        return await tend(*given)

    autopilot.run_round = tend_late
    await leaving.leave()
    await leaving.close()
    (left,) = cluster.agents
    assert await cluster.put(left, "alone") == (200, b"true")
    assert await cluster.peers(left) == [(left, True)]


@simulated(3)
async def test_a_read_replica_answers_and_forwards_but_never_votes(cluster):
    await cluster.start("r0", read_replica=True, bootstrap_expect=None)
    expected = [("r0", False), *[(name, True) for name in cluster.names]]

    async def joined():
        return await cluster.peers() == expected

    await eventually(joined)
    assert await cluster.put("r0", "a", b"kept") == (200, b"true")
    for how in ("", "&stale", "&consistent"):
        assert await cluster.request("r0", "GET", f"/v1/kv/a?raw{how}") == (200, b"kept")
    await asyncio.sleep(60.0)  # far beyond the stabilization time
    assert await cluster.peers() == expected
    members = await cluster.get("s0", "/v1/agent/members")
    tags = next(each["Tags"] for each in members if each["Name"] == "r0")
    assert (tags["nonvoter"], tags["read_replica"]) == ("1", "1")
    state = await cluster.get("s0", "/v1/operator/autopilot/state")
    kinds = {each["Name"]: each["NodeType"] for each in state["Servers"].values()}
    assert kinds == {"r0": "read-replica", **dict.fromkeys(cluster.names, "voter")}
    assert (len(state["Voters"]), len(state["ReadReplicas"])) == (3, 1)
    assert state["FailureTolerance"] == 1
    (instance,) = [
        each
        for each in await cluster.get("s0", "/v1/catalog/service/consul")
        if each["Node"] == "r0"
    ]
    assert instance["ServiceMeta"]["non_voter"] == "true"

    cluster.crash(*cluster.names[:2])
    await asyncio.sleep(5.0)
    for name in ("r0", "s2"):  # two of four, but one of three voters
        assert await cluster.put(name, "b") == NO_LEADER
        assert await cluster.request(name, "GET", "/v1/kv/a?raw&stale") == (200, b"kept")


@simulated(3, **{"autopilot.min_quorum": 3})
async def test_a_dead_read_replica_is_removed_although_voters_may_not_be(cluster):
    await cluster.start("r0", read_replica=True, bootstrap_expect=None)

    async def has_members(count):
        return len(await cluster.peers()) == count

    await eventually(lambda: has_members(4))
    cluster.crash("r0")
    await eventually(lambda: has_members(3))


@simulated(3)
async def test_a_voter_that_comes_back_as_a_read_replica_votes_no_more(cluster):
    name = await cluster.follower()
    cluster.crash(name)
    await cluster.start(name, read_replica=True)

    async def demoted():
        return dict(await cluster.peers())[name] is False

    await eventually(demoted)
    await asyncio.sleep(30.0)
    assert await demoted()
    assert await cluster.put(name, "a") == (200, b"true")


@simulated(3)
async def test_every_server_reports_its_status_and_the_leader_their_health(cluster, world):
    await cluster.start("r0", read_replica=True, bootstrap_expect=None)

    async def joined():
        return len(await cluster.peers()) == 4

    await eventually(joined)
    await asyncio.sleep(3.0)
    leader = await cluster.leader()
    raft = cluster.agents[leader].server.raft
    for name in cluster.agents:
        found = await cluster.get(name, "/v1/agent/metrics")
        host = f".{platform.node()}."
        gauges = {each["Name"].replace(host, ".", 1): each["Value"] for each in found["Gauges"]}
        assert gauges["consul.raft.applied_index"] == raft.applied_index
        assert gauges["consul.raft.last_index"] == raft.last_index
        assert gauges["lictor_raft_term"] == raft.term
        assert gauges["lictor_raft_is_leader"] == (name == leader)
        health = (
            gauges.get("consul.autopilot.healthy"),
            gauges.get("consul.autopilot.failure_tolerance"),
        )
        assert health == ((1, 1) if name == leader else (None, None))
        stats = (await cluster.get(name, "/v1/agent/self"))["Stats"]["raft"]
        assert stats["num_peers"] == ("3" if name == "r0" else "2")
        assert stats["latest_configuration"].count("Suffrage:Voter ID:") == 3
        host = world.host("r0")
        node_id = host.disk.read(Path("/data/node-id")).decode()
        assert (
            f"{{Suffrage:Nonvoter ID:{node_id} Address:{host.address}:8300}}"
            in stats["latest_configuration"]
        )


async def misfortune(cluster, world):
    """Up to three of five servers fall, or are cut off, and come back after a while."""
    chosen = world.rng.sample(cluster.names, world.rng.randint(1, 3))
    if world.rng.random() < 0.5:
        world.partition(chosen)
        await asyncio.sleep(world.rng.uniform(3.0, 30.0))
        world.heal()
        return
    cluster.crash(*chosen)
    await asyncio.sleep(world.rng.uniform(3.0, 30.0))
    for name in chosen:
        await cluster.start(name)


@pytest.mark.parametrize("seed", range(3 if SOAK else 1))
@simulated(5)
async def test_autopilot_keeps_quorum_and_writes_under_random_faults(cluster, world, seed):
    async def whole(cluster):
        for name in cluster.names:
            status, body = await cluster.request(name, "GET", "/v1/operator/raft/configuration")
            if status != 200:
                return False
            if [each["Voter"] for each in json.loads(body)["Servers"]] != [True] * 5:
                return False
        return True

    async with writing(cluster, pause=0.5) as acknowledged:
        for _ in range(3 if SOAK else 1):
            await misfortune(cluster, world)
            await asyncio.sleep(world.rng.uniform(0.0, 15.0))
    await eventually(lambda: whole(cluster), within=200.0)
    assert len(acknowledged) > 20
    for name in cluster.names:
        kept = await cluster.get(name, "/v1/kv/w/?keys&consistent")
        assert acknowledged <= set(kept)
