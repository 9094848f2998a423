"""A blocking query for each of thousands of services at one client agent, as Prometheus holds them.

All have one token, and every second one allows stale results. A watcher that gets an error asks
again after a second. The only setting that is raised is the limit of connections per client.
"""

from __future__ import annotations

import asyncio
import resource
import sys
import time
from contextlib import suppress

from bench.deployment import MANAGEMENT
from bench.fleet_load.catalogs import Catalog, new_marker
from bench.fleet_load.client import Connections, Reply, connecting
from bench.fleet_load.sides import OURS, Plan, Side, figure, idle_shares, lines_of, running
from bench.report import Line
from bench.watchers import BATCH, connections_allowed
from lictor.runtime.tasks import cancel_and_wait

SERVICES = 6_000
MANY_SERVICES = 20_000
MAX_IDLE_SHARE = 0.1

IDLE_SECONDS = 10
START_SECONDS = 30.0
"""After which the measurement begins although some watchers have had no answer."""
WAKE_SECONDS = 5.0
"""After which a change counts as missed."""
CHANGES = 10
RETRY_SECONDS = 1.0


class Watchers:
    """One for each service of ``catalog``, whose services have one instance each."""

    def __init__(self, side: Side, catalog: Catalog, connections: Connections) -> None:
        self.errors = 0
        self.replies: dict[int, Reply] = {}
        """The last success of each."""
        self._side = side
        self._catalog = catalog
        self._connections = connections
        self._token = side.team_token("prometheus")
        self._opening = asyncio.Semaphore(BATCH)

    async def watch(self, number: int) -> None:
        """Until cancelled."""
        path = f"/v1/health/service/{self._catalog.service_of(number)}?wait=2m"
        path += "&stale" if number % 2 else ""
        connection, index = None, 0
        while True:
            try:
                if connection is None:
                    async with self._opening:
                        connection = await self._connections.open(self._side.client, self._token)
                reply = await connection.request("GET", f"{path}&index={index}", timeout=None)
                if reply.status == 200:
                    self.replies[number], index = reply, reply.index
                    continue
            except OSError:
                connection = None
            self.errors += 1
            await asyncio.sleep(RETRY_SECONDS)

    async def wait_for_all(self) -> None:
        until = time.monotonic() + START_SECONDS
        while len(self.replies) < self._catalog.instances and time.monotonic() < until:
            await asyncio.sleep(0.05)

    def holds(self, number: int, text: str) -> bool:
        return number in self.replies and text.encode() in self.replies[number].body

    async def change_some(self) -> list[float]:
        """Change services in turn; the seconds until each watcher had it, up to the first miss."""
        writer = await self._connections.open(self._side.leader, MANAGEMENT)
        delays = []
        for step in range(CHANGES):
            number, marker = step * (self._catalog.instances - 1) // (CHANGES - 1), new_marker()
            written = (await writer.apply(self._catalog.set_check(number, marker))).require()
            while not self.holds(number, marker):
                if time.perf_counter() > written.ended_at + WAKE_SECONDS:
                    return delays
                await asyncio.sleep(0.005)
            delays.append(self.replies[number].ended_at - written.asked_at)
        return delays


async def run(side: Side, count: int, plan: Plan) -> tuple[float, ...]:
    """The figures of :func:`measure`'s rows."""
    catalog = Catalog(nodes=count // 20, instances=count, per_service=1)
    catalog.load(side.leader)
    agents = side.client, side.leader
    with connecting(accepts_gzip=plan.gzip) as connections:
        watchers = Watchers(side, catalog, connections)
        await side.settle()
        before, began = [agent.resident_bytes() for agent in agents], time.monotonic()
        tasks = [asyncio.create_task(watchers.watch(number)) for number in range(count)]
        try:
            await watchers.wait_for_all()
            start = time.monotonic() - began
            await side.settle(10)
            idle = await idle_shares(agents, plan.size(IDLE_SECONDS))
            after = [agent.resident_bytes() for agent in agents]
            delays = await watchers.change_some()
        finally:
            await cancel_and_wait(*tasks)
    unserved = sum(not watchers.holds(number, f'"i-{number}"') for number in range(count))
    memory = [(end - start) / count for start, end in zip(before, after, strict=True)]
    slowest = max(delays) if len(delays) == CHANGES else WAKE_SECONDS
    return watchers.errors + unserved, *idle, CHANGES - len(delays), slowest, start, *memory


async def measure(plan: Plan, wanted: int) -> list[Line]:
    with suppress(ValueError):  # only a privileged process may raise its hard limit
        if resource.getrlimit(resource.RLIMIT_NOFILE)[1] < 2 * wanted:
            resource.setrlimit(resource.RLIMIT_NOFILE, (2 * wanted, 2 * wanted))
    count = min(wanted, connections_allowed())
    if count < wanted:
        print(f"the limit of open files (ulimit -Hn) allows {count:,} watchers", file=sys.stderr)
    runs, limit = {}, f"-hcl=limits {{ http_max_conns_per_client = {count + 100} }}"
    for name in plan.commands:
        with running(plan.only(name), limit, clients=1) as sides:
            runs[name] = [await run(sides[name], count, plan)]
    rows = (
        figure(f"{count:,} services watched at one client agent: errors", "count", at_most=0),
        figure("the same: idle CPU of the client agent", "share", at_most=MAX_IDLE_SHARE),
        figure("the same: idle CPU of the server", "share", at_most=MAX_IDLE_SHARE),
        figure(f"the same: of {CHANGES} changes, not seen by their watcher", "count", at_most=0),
        figure("the same: until the watcher has a change, at most", "s"),
        figure("the same: until all have their first answer", "s"),
        figure("the same: client agent's memory per watched service", "B"),
        figure("the same: server's memory per watched service", "B"),
    )
    return lines_of(rows, runs)


async def beside_peer(plan: Plan) -> list[Line]:
    return await measure(plan, plan.size(SERVICES))


async def many(plan: Plan) -> list[Line]:
    """Ours alone."""
    return await measure(plan.only(OURS), plan.size(MANY_SERVICES))
