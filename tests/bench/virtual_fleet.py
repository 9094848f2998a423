"""The fleet of :mod:`bench.fleet` in virtual time: a hundred whole agents, however busy we are.

``PYTHONPATH=tests python -m bench.virtual_fleet`` runs a server and its client agents, all of them
shipped code, in one simulated world: how long until the catalog has every service, whether it
stays so, and how long until the sudden end of a fifth is seen. One seed gives one history.
"""

from __future__ import annotations

import argparse
import asyncio
import logging
import time
from collections.abc import Callable
from typing import Any

import msgspec
import structlog
from support.simulated_cluster import SimulatedCluster

from lictor.raft.simulation.world import World
from lictor.registry.model.definitions import ServiceDefinition

SERVER = "s0"
TIMEOUT = 120.0
"""Seconds that each step may take."""

LOOK = 0.2
"""Seconds between two looks at the server."""


class Outcome(msgspec.Struct):
    """What one run has shown. Durations are in seconds of virtual time, but for ``cpu``."""

    agents: int
    services: int
    complete: float
    held: float
    """How long the catalog was then watched, and was complete with nobody critical."""

    seen: list[float]
    """For each agent that ended, until the server called it critical; in order."""

    cpu: float


class Fleet:
    """The agents of one world."""

    def __init__(self, world: World, agents: int) -> None:
        self.world = world
        self.names = [f"c{number:03}" for number in range(agents)]
        self.cluster = SimulatedCluster(world)

    async def critical(self) -> set[str]:
        """The nodes that are called so."""
        return {
            check["Node"] for check in await self.cluster.get(SERVER, "/v1/health/state/critical")
        }

    async def is_complete(self, services: int) -> bool:
        found = [
            await self.cluster.get(SERVER, f"/v1/catalog/service/s{number}")
            for number in range(services)
        ]
        return all(len(instances) == len(self.names) for instances in found)

    async def until(self, holds: Callable[[], Any]) -> float:
        """Seconds until ``holds``, which is a coroutine function."""
        began = self.world.now
        while not await holds():
            assert self.world.now - began < TIMEOUT, "it never came to hold"
            await asyncio.sleep(LOOK)
        return self.world.now - began


async def measure(world: World, agents: int, services: int, ended: int, hold: float) -> Outcome:
    """One run."""
    cpu = time.process_time()
    fleet = Fleet(world, agents)
    await fleet.cluster.form(1)
    began = world.now
    for name in fleet.names:
        agent = await fleet.cluster.start_client(name)
        for number in range(services):
            definition = ServiceDefinition(id=f"{name}-{number}", name=f"s{number}")
            await agent.host.register_service(definition)
    await fleet.until(lambda: fleet.is_complete(services))
    complete = world.now - began
    until = world.now + hold
    while world.now < until:
        await asyncio.sleep(5.0)
        assert await fleet.is_complete(services), "the catalog lost something"
        assert not await fleet.critical(), "somebody alive is critical"
    victims, killed_at = set(fleet.names[:ended]), world.now
    for name in victims:
        world.crash(name)
    seen: dict[str, float] = {}

    async def all_seen() -> bool:
        for name in await fleet.critical():
            assert name in victims, f"{name} is alive"
            seen.setdefault(name, world.now - killed_at)
        return len(seen) == ended

    await fleet.until(all_seen)
    taken = time.process_time() - cpu
    return Outcome(agents, services, complete, hold, sorted(seen.values()), taken)


def main() -> None:
    """Run and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--agents", type=int, default=100)
    parser.add_argument("--services", type=int, default=20)
    parser.add_argument("--ended", type=int, default=20)
    parser.add_argument("--hold", type=float, default=60.0, help="seconds of watching")
    parser.add_argument("--seed", type=int, default=0)
    given = parser.parse_args()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    with World(seed=given.seed) as world:
        outcome = world.run(measure(world, given.agents, given.services, given.ended, given.hold))
    print(
        f"{outcome.agents} agents with {outcome.services} services each: catalog complete after "
        f"{outcome.complete:.1f} s, and for {outcome.held:.0f} s; the end of {given.ended} seen "
        f"after {outcome.seen[0]:.1f} to {outcome.seen[-1]:.1f} s; {outcome.cpu:.0f} s CPU"
    )


if __name__ == "__main__":
    main()
