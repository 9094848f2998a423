"""Arriving bytes put off an election, but grant no lease and keep no useless leader."""

import asyncio

import pytest
from support.raft_cluster import with_raft_group

from lictor.raft.errors import NotLeader
from lictor.raft.transport.stream import MAX_FRAME_TIME


@with_raft_group(seed=1)
async def test_a_slow_append_keeps_the_leader_but_not_its_lease(group, world):
    leader = group.nodes["n1"]
    term = leader.term
    world.limit("n1", rate=50_000)
    write = leader.propose(bytes(100_000))
    await asyncio.sleep(3.0)
    assert (leader.is_leader, leader.has_lease(), write.done()) == (True, False, False)
    await write
    assert {node.term for node in group.nodes.values()} == {term}


@pytest.mark.parametrize("fault", ["vanishes", "receives nothing", "trickles"])
@with_raft_group(seed=1)
async def test_a_leader_that_cannot_finish_an_append_is_replaced(group, world, *, fault):
    world.limit("n1", rate=5_000 if fault == "trickles" else 200_000)
    group.nodes["n1"].propose(bytes(300_000))
    await asyncio.sleep(2.0)
    if fault == "vanishes":
        world.vanish("n1")
    elif fault == "receives nothing":
        world.cut("n2", "n1")
        world.cut("n3", "n1")
    await group.led(without=["n1"], limit=6.0 + MAX_FRAME_TIME * (fault == "trickles"))


@pytest.mark.parametrize("snapshot", [False, True])
@with_raft_group(seed=1, snapshot_threshold=20, trailing_logs=0)
async def test_a_follower_catches_up_in_the_time_that_one_copy_takes(group, world, *, snapshot):
    group.crash("n3")
    await asyncio.sleep(3.0)
    await group.write(b"x" * 250_000)
    for number in range(40 * snapshot):
        await group.write(b"%d" % number)
    world.limit("n1", rate=20_000)
    await group.start("n3")
    await group.settle(limit=18.0)
    await group.write(b"behind no second copy")
    await group.settle(limit=1.0)
    group.check()


@with_raft_group(seed=1, members=5, lease_fraction=0.4)
async def test_a_leader_without_a_lease_confirms_no_read_of_its_follower(group, world):
    world.partition(["n1", "n2"])
    await asyncio.sleep(0.5)
    assert (group.nodes["n1"].is_leader, group.nodes["n1"].has_lease()) == (True, False)
    with pytest.raises(NotLeader):
        await group.nodes["n2"].read_index(by_lease=True)
