"""Sweeps: rare collections of the whole heap, which free the cycles among frozen objects.

A sweep stops the event loop. The state is untracked first, in slices, so the pause grows only with
connections, watches and caches. A server puts off a pause that could cause an election.
"""

from __future__ import annotations

import gc
import os
import sys
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import structlog

from lictor.registry.client.client import RemoteServers
from lictor.registry.state.history.gc_untracked import untrack_rows
from lictor.runtime.interfaces import Clock, Runtime

from .gc_tuning import FULL, collect_all
from .lifecycle import RunningAgent
from .options import raft_config

if TYPE_CHECKING:
    from lictor.registry.server.server import Server

log = structlog.get_logger("agent")

CHECK_INTERVAL: Final = 300.0
"""Seconds, and at random up to twice as many, so that servers do not pause together."""

MAX_INTERVAL: Final = 3600.0
"""Seconds after which a sweep is due although the heap has not grown."""

GROWTH: Final = 1.02
"""The factor by which the heap must grow for an earlier sweep."""

SAFE_PAUSE: Final = 0.4
"""The part of the minimum election timeout for which any server may pause."""

MAX_COST: Final = 1.5e-6
"""Seconds for each object. A slower sweep was freeing much, which says nothing about the next."""

SLICE: Final = 2000
"""Items of the state that are untracked in one turn of the event loop."""


@dataclass(frozen=True)
class Sweep:
    """The outcome of the last sweep."""

    ended_at: float
    blocks: int
    """The allocated blocks that it left."""
    seconds_per_object: float = 1e-6
    """CPU time."""

    def next_pause(self, *, objects: int, load: float) -> float:
        """The expected seconds of the next, on a host with ``load`` runnable tasks for each CPU."""
        return objects * self.seconds_per_object * max(load, 1.0)

    def is_outdated(self, *, blocks: int, now: float) -> bool:
        """Whether the next is due."""
        return blocks > self.blocks * GROWTH or now >= self.ended_at + MAX_INTERVAL


async def sweep_garbage(agent: RunningAgent, runtime: Runtime) -> None:
    """Sweep whenever it is due and safe, until cancelled."""
    clock = runtime.clock
    last = Sweep(clock.now(), sys.getallocatedblocks())
    while True:
        await clock.sleep(CHECK_INTERVAL * (1 + runtime.rng.random()))
        if not last.is_outdated(blocks=sys.getallocatedblocks(), now=clock.now()):
            continue
        if not isinstance(agent.server, RemoteServers):
            await _untrack_state(agent.server, clock)
        objects = gc.get_freeze_count() + sum(map(len, map(gc.get_objects, range(FULL + 1))))
        load = os.getloadavg()[0] / (os.cpu_count() or 1)
        if not may_pause(agent, last.next_pause(objects=objects, load=load)):
            log.debug("garbage collection put off", objects=objects)
            continue
        began = time.thread_time()
        found = collect_all()
        took = time.thread_time() - began
        log.debug("garbage collected", objects=found, seconds=round(took, 3))
        last = Sweep(clock.now(), sys.getallocatedblocks(), min(took / objects, MAX_COST))


def may_pause(agent: RunningAgent, seconds: float) -> bool:
    """Whether the cluster keeps its leader if this agent stops for that long."""
    server, cluster = agent.server, agent.host.cluster
    if isinstance(server, RemoteServers) or cluster is None:
        return True
    voters = set(server.raft.configuration.voters)
    if len(voters) == 1 or seconds <= SAFE_PAUSE * raft_config(agent.config, "").election_timeout:
        return True
    others = {each.raft_id for each in cluster.servers()} - {server.raft.node_id}
    # Pre-vote keeps a follower from deposing the leader, which needs a majority without it.
    return not server.raft.is_leader and 2 * len(voters & others) > len(voters)


async def _untrack_state(server: Server, clock: Clock) -> None:
    items = 0
    for step in untrack_rows(server.machine.state):
        items += step
        if items >= SLICE:
            items = 0
            await clock.sleep(0.001)
