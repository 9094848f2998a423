"""Two of three members are there: whatever else is wrong, one of them leads before long."""

import asyncio

import pytest
from support.raft_cluster import PORT, with_raft_group

from lictor.raft.membership import ChangeKind
from lictor.raft.node.driver import STALLED_WRITE
from lictor.raft.transport.tcp import RETRY_DELAYS

QUICK = {"election_ticks": 12, "tick": 0.025, "snapshot_threshold": 50, "trailing_logs": 10}
"""As quick as servers are set to be: an election timeout is 0.3 s."""


def crash_leader(cluster):
    leader = cluster.leader()
    name = next(name for name, node in cluster.nodes.items() if node is leader)
    cluster.crash(name)
    return name


async def elects(cluster, *, seconds):
    began = cluster.world.now
    await cluster.led(limit=seconds)
    await cluster.write(b"led after %.3f s" % (cluster.world.now - began))
    await cluster.settle()
    cluster.check()


@pytest.mark.parametrize("sync", [0.3, 1.0, 2.5])
@pytest.mark.parametrize("seed", range(3))
@with_raft_group(**QUICK)
async def test_a_disk_that_is_slower_than_the_election_timeout_lets_members_elect(
    cluster, world, *, sync, seed
):
    """One timeout, and three writes one after the other: two votes, and the first entry."""
    for host in world.hosts.values():
        host.disk.delay = (sync, sync)
    crash_leader(cluster)
    await elects(cluster, seconds=2 * 0.6 + 6 * sync)


@with_raft_group(seed=4, **QUICK)
async def test_disks_that_stall_now_and_then_do_not_keep_members_from_electing(cluster, world):
    for host in world.hosts.values():
        host.disk.delay = (0.01, 1.5)
    crash_leader(cluster)
    await elects(cluster, seconds=10.0)


@with_raft_group(seed=5, **QUICK)
async def test_a_leader_with_a_hung_disk_is_replaced(cluster, world):
    """Its heartbeats go on, so that nobody else would."""
    leader = await cluster.led()
    name = next(name for name, node in cluster.nodes.items() if node is leader)
    world.host(name).disk.delay = (600.0, 600.0)
    began = world.now
    await cluster.write(b"x")
    assert await cluster.led() is not leader
    assert world.now - began < 2 * STALLED_WRITE


@with_raft_group(seed=5, members=2, **QUICK)
async def test_a_member_votes_for_a_voter_whose_promotion_it_missed(cluster, world):
    """In its eyes there are two voters, and one of them has crashed."""
    node = await cluster.start("n3")
    address = f"{world.host('n3').address}:{PORT}"
    await cluster.change(ChangeKind.ADD_LEARNER, node.node_id, address)
    await cluster.settle()
    await cluster.change(ChangeKind.ADD_VOTER, node.node_id, address)
    world.cut("n1", "n2")
    for number in range(3):
        await cluster.write(b"by n1 and n3: %d" % number)
    assert node.node_id not in cluster.nodes["n2"].configuration.voters
    cluster.crash("n1")
    await elects(cluster, seconds=3.0)
    assert node.is_leader


@with_raft_group(seed=6, **QUICK)
async def test_a_long_absent_member_is_reached_in_time_for_the_next_election(cluster, world):
    """The other follower has long given up on it, and asks it for a vote all the same."""
    for _ in range(4):
        name = crash_leader(cluster)
        await cluster.led()
        await asyncio.sleep(20 * RETRY_DELAYS[1])
        await cluster.start(name)
        await cluster.settle()
        crash_leader(cluster)
        await elects(cluster, seconds=RETRY_DELAYS[1] + 2.0)
        for absent in {"n1", "n2", "n3"} - cluster.nodes.keys():
            await cluster.start(absent)
        await cluster.settle()


@pytest.mark.parametrize("seed", range(3))
@with_raft_group(**QUICK)
async def test_a_member_that_is_catching_up_helps_elect_the_next_leader(cluster, world, *, seed):
    """It has asked for a snapshot that nobody will send it any more."""
    for round_ in range(4):
        name = crash_leader(cluster)
        await cluster.led()
        for number in range(120):
            await cluster.write(b"%d.%d" % (round_, number))
        starting = asyncio.ensure_future(cluster.start(name))
        await asyncio.sleep(0.02 * (seed + 1))
        fallen = crash_leader(cluster)
        await starting
        await elects(cluster, seconds=5.0)
        await cluster.start(fallen)
        await cluster.settle()


@with_raft_group(seed=8, **QUICK)
async def test_dead_streams_of_a_powered_off_member_are_replaced(cluster, world):
    """Nothing said that they ended; it is there again, on the same port."""
    await cluster.write(b"x")
    world.partition(["n2"])
    await asyncio.sleep(0.1)
    cluster.crash("n2")
    await asyncio.sleep(0.1)
    world.heal()
    await cluster.start("n2")
    await asyncio.sleep(0.5)
    crash_leader(cluster)
    await elects(cluster, seconds=5.0)


@pytest.mark.parametrize("seed", range(3))
@with_raft_group(**QUICK)
async def test_quiet_ticks_from_before_a_heartbeat_are_not_counted_after_it(
    cluster, world, *, seed
):
    """It would vote before the leader's lease is over: at most one tick is counted too many."""
    interval = QUICK["tick"]
    followers = [node for node in cluster.nodes.values() if not node.is_leader]
    maximum = 0.0
    for _ in range(3_000):
        await asyncio.sleep(0.001)
        for node in followers:
            counted = node._driver.core.election_elapsed * interval
            maximum = max(maximum, counted - node.last_contact())
    assert 0.0 < maximum <= interval


@pytest.mark.parametrize("stall", [0.06, 0.12, 0.24])
@pytest.mark.parametrize("seed", range(3))
@with_raft_group(**{**QUICK, "election_ticks": 16})
async def test_a_leader_that_stalls_again_and_again_sends_heartbeats_in_between(
    cluster, world, *, stall, seed
):
    """As under a burst of slow requests, each of them shorter than the election timeout."""
    leader = await cluster.led()
    name = next(name for name, node in cluster.nodes.items() if node is leader)
    followers = [node for node in cluster.nodes.values() if node is not leader]
    await asyncio.sleep(0.5)
    silence = 0.0
    for _ in range(40):
        world.pause(name)
        await asyncio.sleep(stall)
        silence = max(silence, *(node.last_contact() for node in followers))
        world.resume(name)
        await asyncio.sleep(0.001)
    heartbeat_interval = 3 * QUICK["tick"]
    assert silence <= stall + heartbeat_interval
    assert leader.is_leader
