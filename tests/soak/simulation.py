"""What the fault simulations share: the record of a run, fault scheduling and the history check."""

import asyncio
from collections import Counter

import msgspec

from lictor.raft.simulation.linearizability import Undecided, find_violation
from soak.invariants import hold

CALM = (0.0002, 0.002)
KEYS_CHANGE_EVERY = 4.0
"""Seconds after which clients go over to fresh keys: the checker's work grows with a key's age."""


class Story(msgspec.Struct):
    """What happened in a run."""

    seed: int
    members: int
    operations: int = 0
    acknowledged: int = 0
    lease_reads: int = 0
    elections: int = 0
    faults: Counter[str] = msgspec.field(default_factory=Counter)
    digest: str = ""
    undecided: bool = False


async def inject_faults(simulation, faults, *, seconds, at_once, gap):
    """Start one of ``faults``, pairs of a name and a function, every ``gap`` (a range) seconds."""
    world, rng = simulation.world, simulation.rng
    until, running = world.now + seconds, set()
    while world.now < until:
        if len(running) < at_once:
            name, fault = rng.choice(faults)
            simulation.story.faults[name] += 1
            task = asyncio.ensure_future(fault(simulation))
            running.add(task)
            task.add_done_callback(running.discard)
        await asyncio.sleep(rng.uniform(*gap))
    for task in sorted(running, key=lambda each: each.get_name()):
        await task


async def pause_host(host, draw_seconds):
    """Pause a running host, and resume it unless it was restarted meanwhile."""
    starts = host.starts
    if not host.is_paused:
        host.pause()
        await asyncio.sleep(draw_seconds())
        if host.starts == starts:
            host.resume()


async def limit_links(simulation, names, write_large):
    """Make some hosts' links slow or lossy for a while, and ``write_large(size)`` meanwhile."""
    world, rng = simulation.world, simulation.rng
    names = rng.sample(names, rng.randint(1, len(names)))
    world.limit(*names, rate=rng.choice((2e5, 1.25e6)), loss=rng.choice((0.0, 0.01, 0.05)))
    for _ in range(rng.randint(1, 2)):
        await write_large(rng.choice((20_000, 150_000, 500_000)))
        await asyncio.sleep(rng.uniform(0.0, 1.0))
    world.limit(*names)


async def vanish_host(simulation, name):
    """Crash a host without a reset, and start it again."""
    simulation.world.partition([name])
    await simulation.revive(name, simulation.rng.uniform(0.5, 4.0))
    simulation.world.heal()


def check_history(story, history):
    """Check each key by itself, so that an undecided one hides no violation of another."""
    story.operations = len(history)
    for key in sorted({operation.key for operation in history}):
        try:
            violation = find_violation([each for each in history if each.key == key])
        except Undecided:
            story.undecided = True
            continue
        hold(violation is None, "what clients saw is not linearizable", violation)


def forget(task):
    if not task.cancelled():
        task.exception()
