"""A member that lags is sent the log or a snapshot, in a simulated world."""

import asyncio

import pytest
from support.raft_cluster import run_group, with_raft_group

from lictor.raft.transport.tcp import PeerTransport


async def leave_behind(cluster, world):
    """``n3`` is down while more is written than the log keeps."""
    cluster.crash("n3")
    await asyncio.sleep(5.0)  # who was heard lately may still have all it lacks from the log
    for number in range(200):
        await cluster.write(b"%d" % number)


@with_raft_group(seed=7, snapshot_threshold=50, trailing_logs=10)
async def test_a_follower_far_behind_is_sent_a_snapshot(cluster, world):
    await leave_behind(cluster, world)
    assert cluster.leader().snapshot_index > 100
    node = await cluster.start("n3")
    await cluster.settle()
    cluster.check()
    assert cluster.ledgers["n3"].restored == 1
    assert node.snapshot_index > 100


@with_raft_group(seed=7, snapshot_threshold=50, trailing_logs=10)
async def test_a_snapshot_that_found_no_space_is_fetched_as_soon_as_there_is(cluster, world):
    await leave_behind(cluster, world)
    disk = world.host("n3").disk
    disk.fill(free=500)
    await cluster.start("n3")
    await asyncio.sleep(3.0)
    assert cluster.ledgers["n3"].restored == 0
    disk.capacity = 2**40
    await cluster.settle(limit=2.0)
    cluster.check()
    assert cluster.ledgers["n3"].restored == 1


@pytest.mark.parametrize("loss", ["crash", "partition"])
@with_raft_group(seed=7, snapshot_threshold=50, trailing_logs=10)
async def test_a_new_leaders_snapshot_is_fetched_at_once_while_the_old_ones_is_under_way(
    cluster, world, *, loss
):
    """Nothing is written before that: who fetches is needed for a majority."""
    await leave_behind(cluster, world)
    old = next(name for name, node in cluster.nodes.items() if node is cluster.leader())
    lost, begun = cluster.nodes[old].node_id, asyncio.Event()

    class Late(PeerTransport):
        async def fetch_snapshot(self, member, *arguments):
            if member == lost:
                begun.set()
                await asyncio.sleep(1.0)
            await super().fetch_snapshot(member, *arguments)

    await cluster.start("n3", transport=Late)
    await asyncio.wait_for(begun.wait(), 10.0)
    if loss == "crash":
        world.crash(old)
    else:
        world.partition([old])
    del cluster.nodes[old], cluster.ledgers[old]
    await asyncio.sleep(4.0)
    assert cluster.ledgers["n3"].restored == 1
    await cluster.write(b"after")
    await cluster.settle()
    cluster.check()


@pytest.mark.parametrize(("snapshot_bytes", "waits"), [(2**20, True), (6_000, False)])
def test_a_leader_takes_no_snapshot_while_one_is_fetched_unless_its_log_is_full(
    snapshot_bytes, waits
):
    class Slow(PeerTransport):
        async def fetch_snapshot(self, *arguments):
            await asyncio.sleep(8.0)
            await super().fetch_snapshot(*arguments)

    async def scenario(cluster, world):
        await leave_behind(cluster, world)
        await cluster.start("n3", transport=Slow)
        await asyncio.sleep(2.0)
        leader = cluster.leader()
        offered = leader.snapshot_index
        for number in range(200, 400):
            await cluster.write(b"%d" % number)
        assert (leader.snapshot_index == offered) is waits
        await cluster.settle(limit=30.0)
        await cluster.write(b"after")
        await cluster.settle()
        cluster.check()
        assert leader.snapshot_index > offered

    run_group(
        scenario, seed=7, snapshot_threshold=50, trailing_logs=10, snapshot_bytes=snapshot_bytes
    )


@with_raft_group(seed=9, snapshot_bytes=12_000, trailing_logs=0)
async def test_the_log_is_retained_for_a_live_lagging_follower(cluster, world):
    leader = cluster.leader()
    name = next(name for name, node in cluster.nodes.items() if node is not leader)
    for number in range(230):  # the log is full while it is away: that waits for nobody
        await cluster.write(b"%d" % number)
    world.partition([name])
    for number in range(230, 350):
        await cluster.write(b"%d" % number)
    match, _ = leader.progress()[cluster.nodes[name].node_id]
    world.heal()
    await cluster.settle()
    cluster.check()
    assert match < leader.snapshot_index - 50
    assert all(ledger.restored == 0 for ledger in cluster.ledgers.values())
