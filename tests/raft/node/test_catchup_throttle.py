"""A follower that catches up rests on a crowded machine, unless anybody would wait for it."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from support.raft_cluster import with_raft_group

from lictor.raft.config import RaftConfig
from lictor.raft.errors import FarBehind
from lictor.raft.messages import AppendEntries, Heartbeat
from lictor.raft.node.catchup_throttle import (
    MAX_PAUSE,
    MAX_THROTTLE,
    PAUSE_RATIO,
    PERIOD,
    SATURATION_HOLD,
    CatchupThrottle,
)
from lictor.raft.simulation.world import World

CONFIG = RaftConfig(max_append_entries=10)
WORK = 0.01


class LaggingMember:
    """A member with an empty log on a crowded machine, whose cluster goes on without it."""

    def __init__(self, clock):
        self.clock, self.has_waiters, self.committed = clock, False, 1_000
        clock.crowded = True
        self.throttle = CatchupThrottle(CONFIG, clock, has_waiters=lambda: self.has_waiters)
        self.after(0.0)

    def after(self, seconds, *, more=1, last_index=0):
        self.clock.block(seconds)
        self.committed += more
        self.throttle.observe(Heartbeat(1, 2, 1, 0, 0, self.committed), last_index=last_index)
        return self.throttle.pause(WORK, index=1)


@pytest.fixture
def behind():
    with World(seed=1) as world:
        yield LaggingMember(world.host("n1").clock)


def test_pauses_are_proportional_to_the_work_and_bounded(behind):
    assert behind.after(0.1) == PAUSE_RATIO * WORK
    assert behind.throttle.pause(10.0, index=1) == MAX_PAUSE


def test_only_missed_entries_are_throttled(behind):
    behind.throttle.observe(AppendEntries(1, 2, 1, 0, 0, 2_000), last_index=0)
    assert behind.throttle.pause(WORK, index=2_000)
    assert not behind.throttle.pause(WORK, index=2_001)


def test_no_pause_once_the_cluster_stops_committing(behind):
    assert not behind.after(1.0, more=0)


def test_no_pause_once_the_log_has_caught_up(behind):
    assert not behind.after(1.0, last_index=behind.committed - 5)


def test_no_pause_while_a_reader_waits(behind):
    behind.has_waiters = True
    assert not behind.after(0.1)


def test_no_pause_with_idle_cpus(behind):
    behind.clock.crowded = False
    assert behind.after(SATURATION_HOLD / 2)
    assert not behind.after(SATURATION_HOLD)


def test_throttling_lasts_only_part_of_each_period(behind):
    rested = [bool(behind.after(1.0)) for _ in range(int(PERIOD) + 1)]
    assert rested == [True] * int(MAX_THROTTLE) + [False] * int(PERIOD - MAX_THROTTLE) + [True]


def test_pauses_between_the_chunks_of_a_snapshot(behind):
    began, got = behind.clock.now(), []
    for chunk in behind.throttle.through([b"a", b"b", b"c"], index=1):
        behind.clock.block(WORK)
        got.append(chunk)
    assert got == [b"a", b"b", b"c"]
    assert behind.clock.now() - began == pytest.approx(3 * WORK * (1 + PAUSE_RATIO))


RETRY_ENTRIES = 600
SMALL = {"max_append_entries": 8, "max_inflight": 2, "apply_slice": 0.001}


@asynccontextmanager
async def returned(cluster, world, *, crowded=True):
    """``n3`` is back with much to apply, which takes it time, and a client writes on."""
    world.crash("n3")
    del cluster.nodes["n3"]
    for number in range(RETRY_ENTRIES):
        await cluster.write(b"missed %d" % number)
    node, clock = await cluster.start("n3"), world.host("n3").clock
    clock.crowded = crowded
    ledger = cluster.ledgers["n3"]
    apply = ledger.apply
    ledger.apply = lambda given: clock.block(0.001 * len(given)) or apply(given)
    over = asyncio.Event()

    async def write():
        while not over.is_set():
            await cluster.write(b"%d" % len(cluster.acknowledged))
            await asyncio.sleep(0.02)

    writing = asyncio.create_task(write())
    await reached(node, 50)
    yield node
    over.set()
    await writing
    await cluster.settle()
    cluster.check()


async def reached(node, index):
    """Seconds until ``node`` has applied ``index``."""
    for hundredths in range(3_000):
        if node.applied_index >= index:
            return hundredths / 100
        await asyncio.sleep(0.01)
    raise AssertionError("it never caught up")


@pytest.mark.parametrize(("crowded", "minimum", "maximum"), [(True, 3.0, 5.0), (False, 0.0, 0.5)])
@with_raft_group(seed=1, **SMALL)
async def test_a_follower_is_throttled_only_on_a_saturated_host(
    cluster, world, *, crowded, minimum, maximum
):
    async with returned(cluster, world, crowded=crowded) as node:
        assert minimum <= await reached(node, RETRY_ENTRIES) <= maximum


@with_raft_group(seed=2, **SMALL)
async def test_no_throttling_when_the_quorum_needs_the_follower(cluster, world):
    async with returned(cluster, world) as node:
        cluster.crash("n2")
        assert await reached(node, RETRY_ENTRIES) < 1.0


@with_raft_group(seed=3, **SMALL)
async def test_a_read_fails_with_far_behind_or_ends_the_throttling(cluster, world):
    async with returned(cluster, world) as node:
        began, promised = world.now, cluster.acknowledged_index
        with pytest.raises(FarBehind):
            await node.read_index(patient=False)
        assert world.now == began
        assert await node.read_index() >= promised
        assert world.now - began < 1.0
    assert await node.read_index(patient=False) >= cluster.acknowledged_index


@with_raft_group(seed=4, **SMALL, snapshot_threshold=RETRY_ENTRIES + 40, trailing_logs=10)
async def test_a_leader_takes_no_snapshot_that_would_free_no_log(cluster, world):
    async with returned(cluster, world) as node:
        leader = cluster.leader()
        before = leader.last_index
        await reached(node, RETRY_ENTRIES - 100)
        assert before < RETRY_ENTRIES + 50 < leader.last_index
        assert leader.snapshot_index == 1
    await cluster.write(b"after")
    await cluster.settle()
    assert leader.snapshot_index > RETRY_ENTRIES
