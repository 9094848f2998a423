"""Frozen garbage is collected, at moments when the pause costs no leader."""

import asyncio
import gc
import weakref

import pytest
from support.polling import eventually
from support.simulated_cluster import simulated

from lictor.daemon import gc_sweeps
from lictor.daemon.gc_sweeps import MAX_INTERVAL, Sweep, may_pause, sweep_garbage
from lictor.daemon.gc_tuning import tracked_objects


class Cycle:
    def __init__(self):
        self.own = self


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore")  # it also finalizes what earlier tests left frozen
@simulated(1)
async def test_a_cycle_that_dies_frozen_is_collected(cluster, world, monkeypatch):
    monkeypatch.setattr(gc_sweeps, "CHECK_INTERVAL", 5.0)
    monkeypatch.setattr(gc_sweeps, "MAX_INTERVAL", 1.0)
    cycle = Cycle()
    gc.freeze()
    assert id(cycle) in map(id, tracked_objects())
    cycle = weakref.ref(cycle)
    gc.collect()
    assert cycle() is not None
    sweeping = asyncio.create_task(sweep_garbage(cluster.agents["s0"], world.host("s0").runtime))
    await eventually(lambda: cycle() is None)
    sweeping.cancel()


@pytest.mark.parametrize(
    ("blocks", "now", "is_due"), [(1001, 1.0, False), (1100, 1.0, True), (900, MAX_INTERVAL, True)]
)
def test_a_sweep_is_due_after_growth_or_a_long_time(blocks, now, is_due):
    assert Sweep(ended_at=0.0, blocks=1000).is_outdated(blocks=blocks, now=now) == is_due


def test_the_expected_pause_is_longer_on_an_overloaded_host():
    last = Sweep(ended_at=0.0, blocks=0, seconds_per_object=0.25)
    assert [last.next_pause(objects=4, load=load) for load in (0.1, 1.0, 8.0)] == [1.0, 1.0, 8.0]


@simulated(3)
async def test_a_long_pause_is_only_for_an_agent_that_the_quorum_can_spare(cluster):
    client = await cluster.start_client()
    leader = cluster.agents[await cluster.leader()]
    follower = cluster.agents[await cluster.follower()]
    await eventually(lambda: len(follower.server.raft.configuration.voters) == 3)
    assert [may_pause(each, 1.0) for each in (leader, follower, client)] == [False, True, True]
    cluster.crash(*set(cluster.names) - {leader.config.node_name, follower.config.node_name})
    await eventually(lambda: not may_pause(follower, 1.0))
    assert may_pause(leader, 0.05)
    assert may_pause(follower, 0.05)
