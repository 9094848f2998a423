"""One server's share of a large datacenter: the whole catalog, and a fifth of 10,000 agents.

The agents are stand-ins, each with a token and ten watches: nine small services, and a large one
that all watch. They attach to a follower of three servers. Then all lose their connections at once,
twice: they return to that follower, and then move to the leader, which has evaluated nothing yet.
Each time the large service changes while they are away.

The server's CPU time includes the pings that it answers meanwhile. Consul has another protocol, so
it takes no part.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine

from support.processes import Agent

from bench.deployment import MANAGEMENT
from bench.fleet_load.catalogs import LARGE, Catalog, new_marker
from bench.fleet_load.client import connecting
from bench.fleet_load.sides import OURS, Plan, Side, cpu_time, idle_shares, line, running
from bench.fleet_load.stand_ins import StandIn, Tally, no_lists
from bench.report import Line
from lictor.daemon.main import raise_file_limit
from lictor.runtime.tasks import cancel_and_wait

NODES = 10_000
INSTANCES = 172_000
LARGE_INSTANCES = 2_000
AGENTS = 2_000
WATCHES = 10

MAX_CHANGE_CPU = 1.0
STARTING_AT_ONCE = 20
IDLE_SECONDS = 5.0
AFTERMATH = 0.25
"""Seconds after a step that count towards its CPU time and bytes."""
STEP_TIMEOUT = 120.0


async def until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(STEP_TIMEOUT):
        while not condition():
            await asyncio.sleep(0.05)


class Fleet:
    """The stand-ins, and the steps that are measured."""

    def __init__(self, side: Side, catalog: Catalog, count: int) -> None:
        self.side = side
        self.leader = side.leader
        self.catalog = catalog
        self.tally = Tally()
        lists = no_lists()
        self.stand_ins = [
            StandIn(number, token, self._services_of(number), self.tally, lists)
            for number, token in enumerate(side.workload_tokens(count))
        ]

    def _services_of(self, number: int) -> list[str]:
        small = range(number * (WATCHES - 1), (number + 1) * (WATCHES - 1))
        return [LARGE, *(f"small-{each % self.catalog.small_services}" for each in small)]

    async def for_each(self, step: Callable[[StandIn], Coroutine], at_once: int) -> None:
        turns = asyncio.Semaphore(at_once)

        async def take_turn(stand_in: StandIn) -> None:
            async with turns:
                await step(stand_in)

        async with asyncio.timeout(STEP_TIMEOUT):
            await asyncio.gather(*map(take_turn, self.stand_ins))

    async def attach(self, server: Agent) -> list[Line]:
        """Connect and then subscribe, a few at a time."""

        async def subscribe(stand_in: StandIn) -> None:
            await stand_in.subscribe()
            await until(lambda: stand_in.has_all_copies)

        count, before = len(self.stand_ins), server.resident_bytes()
        await self.for_each(lambda each: each.connect(server), STARTING_AT_ONCE)
        await asyncio.sleep(1.5)  # each has pinged
        connected, spent = server.resident_bytes(), cpu_time(server)
        await self.for_each(subscribe, STARTING_AT_ONCE)
        spent, sent = cpu_time(server) - spent, self.tally.bytes_received
        (idle,) = await idle_shares([server], IDLE_SECONDS)
        after = server.resident_bytes()
        return [
            line(f"memory with {count:,} connections of {WATCHES} watches each", "B", after),
            line("the same: per connection", "B", (connected - before) / count),
            line(
                "the same: per watch, most with a result of their own",
                "B",
                (after - connected) / count / WATCHES,
            ),
            line("the first results of all: server CPU", "s", spent),
            line("the same: bytes from the server", "B", sent),
            line("idle CPU, with a ping a second from each", "share", idle),
        ]

    async def write(self) -> float:
        """Change one instance of the large service, for all to wait for; return when."""
        marker = new_marker()
        for stand_in in self.stand_ins:
            stand_in.awaited = marker.encode()
        with connecting(accepts_gzip=False) as connections:
            writer = await connections.open(self.leader, MANAGEMENT)
            operation = self.catalog.set_check(self.catalog.large // 2, marker)
            return (await writer.apply(operation)).require().asked_at

    async def until_all_have_it(self) -> float:
        """When the last had the change."""
        await until(lambda: not any(each.awaited for each in self.stand_ins))
        return max(each.seen_at for each in self.stand_ins)

    async def change(self, server: Agent, name: str) -> list[Line]:
        spent, sent = cpu_time(server), self.tally.bytes_received
        written_at = await self.write()
        delay = await self.until_all_have_it() - written_at
        await asyncio.sleep(AFTERMATH)
        spent, sent = cpu_time(server) - spent, self.tally.bytes_received - sent
        return [
            line(f"{name}: server CPU", "s", spent, at_most=MAX_CHANGE_CPU),
            line("the same: until the last has it", "s", delay),
            line("the same: bytes from the server", "B", sent),
        ]

    async def reconnect(self, server: Agent, name: str) -> list[Line]:
        """All at once, with their copies."""

        async def come_back(stand_in: StandIn) -> None:
            await stand_in.connect(server)
            await stand_in.subscribe()

        tally, term = self.tally, self.side.term()
        tally.failed_attempts, tally.late_pings, tally.slowest_ping = 0, 0, 0.0
        spent, sent, began = cpu_time(server), tally.bytes_received, time.perf_counter()
        for stand_in in self.stand_ins:
            stand_in.disconnect()
        await self.write()
        await self.for_each(come_back, len(self.stand_ins))
        await self.until_all_have_it()
        took = time.perf_counter() - began
        await asyncio.sleep(AFTERMATH)
        spent, sent = cpu_time(server) - spent, tally.bytes_received - sent
        await asyncio.sleep(2.0)  # an election may follow a stall
        return [
            line(f"{name}: elections", "count", self.side.term() - term, at_most=0),
            line("the same: until all copies are current", "s", took),
            line("the same: server CPU", "s", spent),
            line("the same: bytes from the server", "B", sent),
            line("the same: attempts to connect that failed", "count", tally.failed_attempts),
            line("the same: slowest ping", "s", tally.slowest_ping),
            line("the same: pings too slow for an agent to stay", "count", tally.late_pings),
        ]


async def load(side: Side, catalog: Catalog) -> list[Line]:
    empty = sum(server.resident_bytes() for server in side.agents) / len(side.agents)
    catalog.load(side.leader)
    await side.settle(60)
    full = sum(server.resident_bytes() for server in side.agents) / len(side.agents)
    size = f"{catalog.instances:,} instances on {catalog.nodes:,} nodes"
    return [
        line(f"a server's memory with {size}", "B", full),
        line("the same: per instance with its check", "B", (full - empty) / catalog.instances),
    ]


async def measure(plan: Plan) -> list[Line]:
    raise_file_limit()
    catalog = Catalog(plan.size(NODES), plan.size(INSTANCES), plan.size(LARGE_INSTANCES))
    with running(plan.only(OURS), servers=3) as sides:
        side = sides[OURS]
        lines = await load(side, catalog)
        fleet, follower = Fleet(side, catalog, plan.size(AGENTS)), side.cluster.followers()[0]
        await side.settle()
        pings = [
            asyncio.create_task(stand_in.ping(number / len(fleet.stand_ins)))
            for number, stand_in in enumerate(fleet.stand_ins)
        ]
        try:
            lines += await fleet.attach(follower)
            lines += await fleet.change(follower, "a change that all watch")
            lines += await fleet.reconnect(follower, "all reconnect to the same server")
            leader = fleet.leader
            lines += await fleet.reconnect(leader, "all move to the leader")
            lines += await fleet.change(leader, "a change that all watch there")
        finally:
            await cancel_and_wait(*pings)
            for stand_in in fleet.stand_ins:
                stand_in.disconnect()
    return [*lines, line("failed watches and pings", "count", fleet.tally.errors, at_most=0)]
