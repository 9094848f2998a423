"""``performance.raft_multiplier``, also while the servers have different values."""

import asyncio

import pytest
from support.simulated_cluster import WRITTEN, simulated

MULTIPLIER = "performance.raft_multiplier"


@pytest.mark.parametrize(("multiplier", "timeout"), [(5, 0.5), (7, 2), (10, 5)])
@simulated()
async def test_a_paused_leader_is_replaced_after_the_timeout(cluster, world, multiplier, timeout):
    await cluster.form(3, **{MULTIPLIER: multiplier})
    await asyncio.sleep(1)
    leader = await cluster.leader()
    others = [server.raft for name, server in cluster.servers.items() if name != leader]
    world.pause(world.host(leader))
    await asyncio.sleep(timeout - 0.15)
    assert not any(each.is_leader for each in others)
    await asyncio.sleep(3 * timeout + 0.2)  # allows for one split vote
    assert any(each.is_leader for each in others)
    world.resume(world.host(leader))


@simulated(3, **{MULTIPLIER: 10})
async def test_writes_wait_for_the_longest_election(cluster):
    await cluster.start_client()
    for _ in range(2):
        await asyncio.sleep(6)
        leader, follower = await cluster.leader(), await cluster.follower()
        cluster.crash(leader)
        await asyncio.sleep(0.1)
        writes = cluster.put(follower, "a"), cluster.put("c", "b")
        assert await asyncio.gather(*writes) == [WRITTEN, WRITTEN]
        await cluster.restart(leader)


@simulated(3)
async def test_a_slow_leader_keeps_fast_followers_and_has_no_lease_once_replaced(cluster, world):
    name = await cluster.follower()
    cluster.crash(name)
    slow = (await cluster.start(name, **{MULTIPLIER: 10})).server.raft
    await asyncio.sleep(6)
    cluster.servers[await cluster.leader()].raft.transfer(slow.node_id)
    await asyncio.sleep(10)
    assert await cluster.leader() == name
    assert await cluster.put(name, "k", b"old") == WRITTEN
    others = [each for each in cluster.names if each != name]
    world.partition([name], others)
    await asyncio.sleep(2.5)
    assert await cluster.put(others[0], "k", b"new", source=others[0]) == WRITTEN
    assert slow.is_leader
    assert await cluster.status(name, "GET", "/v1/kv/k", source=name) == 500
