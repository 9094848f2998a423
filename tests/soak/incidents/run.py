"""One seed: the choice of its faults, and the capture of the agents' logs."""

import asyncio
import logging
from contextlib import contextmanager
from typing import NamedTuple

import structlog

from lictor.raft.simulation.world import World
from soak.invariants import hold
from soak.simulation import Story
from soak.voters import one_voter_for_each_id

from .faults import EXCLUSIVE, FAULTS, ORDINARY
from .incident import Incident
from .recovery import Recovery

SECOND_FAULT = 0.3
"""The share of seeds in which another fault precedes the main one."""

MAX_EVENTS = 20_000
"""Network and disk events in one second. An idle site has about 100, and a busy one 3,000."""


class Line(NamedTuple):
    time: float
    host: str
    level: str
    event: str
    fields: dict

    def __str__(self):
        return f"{self.time:8.3f} {self.host:6} {self.level:7} {self.event} {self.fields or ''}"


class Log:
    """What the agents log, with virtual time and host."""

    def __init__(self, world):
        self._world = world
        self.lines = []

    @property
    def errors(self):
        return [each for each in self.lines if each.level == "error"]

    def add(self, level, event, **fields):
        host, _ = self._world.loop.owner.get() or ("", 0)
        self.lines.append(Line(self._world.now, host, level, event, fields))

    @contextmanager
    def capturing(self):
        def keep(_, level, fields):
            self.add(level, fields.pop("event"))
            self.lines[-1].fields.update(fields)
            raise structlog.DropEvent

        before = structlog.get_config()
        wrapper = structlog.make_filtering_bound_logger(logging.INFO)
        structlog.configure(processors=[keep], wrapper_class=wrapper)
        try:
            yield
        finally:
            structlog.configure(**before)


def main_fault(seed):
    """The last fault of a seed. Consecutive seeds go through all of them."""
    return FAULTS[seed % len(FAULTS)]


async def play(incident, story):
    rng = incident.rng

    async def inject(fault, delay=0.0):
        await asyncio.sleep(delay)
        story.faults[fault.__name__] += 1
        incident.log.add("fault", f"{fault.__name__} begins")
        await fault(incident)
        incident.log.add("fault", f"{fault.__name__} has ended")

    await incident.set_up()
    writing = asyncio.create_task(incident.writer.run())
    await asyncio.sleep(1.0)
    faults = [rng.choice(FAULTS)] if rng.random() < SECOND_FAULT else []
    async with one_voter_for_each_id(incident.site.cluster):
        for fault in (*faults, main_fault(story.seed)):
            ordinary = rng.choice(ORDINARY)
            if fault in EXCLUSIVE:
                for each in rng.sample((fault, ordinary), 2):
                    await inject(each)
            else:
                await asyncio.gather(inject(fault), inject(ordinary, rng.uniform(0.0, 2.0)))
    if writing.done():
        writing.result()
    writing.cancel()
    await Recovery(incident).verify()
    incident.log.add("fault", "recovered")
    for task in incident.tasks.values():
        if task.done():
            task.result()


async def guarded(world, work):
    """Run ``work``, but fail on a flood of messages, which would keep the run from ending."""
    task = asyncio.create_task(work)
    while not task.done():
        before = world.events
        await asyncio.wait([task], timeout=0.25)
        hold(world.events - before < MAX_EVENTS / 4, "a flood of messages", *list(world.trace)[-4:])
    task.result()


def run_incident(seed, *, show=None):
    """Play the incident of ``seed``. ``show`` is called with each line of the log.

    Raises:
        AssertionError: the site did not recover, or an invariant does not hold.
    """
    unhandled = []
    world = World(seed=seed)
    log = Log(world)
    with log.capturing(), world:
        world.loop.set_exception_handler(lambda _, context: unhandled.append(context))
        incident = Incident(world, log)
        story = Story(seed, len(incident.site.names))
        try:
            world.run(guarded(world, play(incident, story)))
        finally:
            for line in log.lines if show else ():
                show(line)
        hold(not unhandled, "an exception was not handled", unhandled[:3])
        story.operations = len(incident.writer.writes)
        story.acknowledged = len(incident.writer.acknowledged)
        return story
