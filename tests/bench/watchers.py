"""Blocking queries by the thousand: what one costs, and how fast a change reaches its watchers.

``PYTHONPATH=tests python -m bench.watchers`` starts one agent, has 10,000 connections wait for one
service and 10,000 for another, changes the first, and reports how long it took until all who waited
for it were answered, whether anybody else was woken, and the memory of the agent per watcher.

With ``--client`` they wait at a client agent, and the server reports its number of subscriptions.
"""

from __future__ import annotations

import argparse
import asyncio
import resource
import sys
import tempfile
import time
from pathlib import Path

import msgspec
from support import processes
from support.processes import Agent

from bench import results
from lictor.daemon.main import raise_file_limit

WITHIN = 1.5
"""Seconds in which all of 10,000 watchers should be answered on two cores."""

MAX_BYTES = 8 * 1024
"""Of the agent's memory, for one watcher."""

SPARE_FILES = 320
"""That an agent needs for itself, or keeps in reserve for Raft, gossip and RPC."""

BATCH = 250
"""Connections opened at once."""


class Outcome(msgspec.Struct):
    """What one run has shown. Durations are in seconds."""

    watchers: int
    others: int
    bytes_per_watcher: float
    first: float
    last: float
    woken_others: int
    evaluations: float
    """Of the server, as are the rest, whichever agent is watched."""

    encodings: float
    subscriptions: float


class Watcher(asyncio.Protocol):
    """One connection with one blocking query."""

    __slots__ = ("answered", "answered_at", "request", "transport")

    def __init__(self, request: bytes, answered: asyncio.Semaphore) -> None:
        self.request = request
        self.answered = answered
        self.answered_at = 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport
        transport.write(self.request)

    def data_received(self, data: bytes) -> None:
        if not self.answered_at:
            self.answered_at = time.perf_counter()
            self.answered.release()


async def watch(port: int, paths: list[str], answered: asyncio.Semaphore) -> list[Watcher]:
    """Open one connection for each of ``paths`` and ask."""
    loop = asyncio.get_running_loop()
    watchers = []
    for at in range(0, len(paths), BATCH):
        requests = [
            f"GET {path} HTTP/1.1\r\nHost: a\r\nX-Number: {at + number}\r\n\r\n".encode()
            for number, path in enumerate(paths[at : at + BATCH])
        ]
        opened = await asyncio.gather(
            *(
                loop.create_connection(
                    lambda request=request: Watcher(request, answered), "127.0.0.1", port
                )
                for request in requests
            )
        )
        watchers += [watcher for _, watcher in opened]
    return watchers


def counted(agent: Agent, name: str) -> float:
    """One number of the agent's metrics."""
    lines = agent.request("GET", "/v1/agent/metrics?format=prometheus").text.splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))


def index_of(agent: Agent, service: str) -> int:
    """The index that a watcher of ``service`` has seen."""
    return int(agent.request("GET", f"/v1/health/service/{service}").headers["x-consul-index"])


def register(agent: Agent, service: str, port: int) -> None:
    """Have the catalog know one instance of ``service``."""
    body = {
        "Node": "watched",
        "Address": "10.0.0.1",
        "SkipNodeUpdate": True,
        "Service": {"Service": service, "Port": port},
    }
    agent.put("/v1/catalog/register", body)


async def measure(agent: Agent, server: Agent, count: int, others: int) -> Outcome:
    """One run with everybody waiting at ``agent``, which is ``server`` or a client of it."""
    body = {"Node": "watched", "Address": "10.0.0.1"}
    agent.put("/v1/catalog/register", body)
    register(agent, "hot", 1)
    for number in range(10):
        register(agent, f"cold{number}", 1)
    seen = {
        name: index_of(agent, name) for name in ("hot", *(f"cold{number}" for number in range(10)))
    }
    await asyncio.sleep(5.0)  # a client agent's first sync may subscribe to its own node
    before = agent.resident_bytes()
    watched_before = counted(server, "lictor_registry_watches")
    answered, never = asyncio.Semaphore(0), asyncio.Semaphore(0)
    hot = [f"/v1/health/service/hot?index={seen['hot']}&wait=590s"] * count
    cold = [
        f"/v1/health/service/{name}?index={seen[name]}&wait=590s"
        for name in (f"cold{number % 10}" for number in range(others))
    ]
    waiting = await watch(agent.ports.http, hot, answered)
    unconcerned = await watch(agent.ports.http, cold, never)
    await asyncio.sleep(2.0)
    per_watcher = (agent.resident_bytes() - before) / (count + others)
    subscriptions = counted(server, "lictor_registry_watches") - watched_before
    work = counted(server, "lictor_registry_evaluations_total")
    encoded = counted(server, "lictor_registry_encodings_total")
    began = time.perf_counter()
    await asyncio.get_running_loop().run_in_executor(None, register, agent, "hot", 2)
    for _ in range(count):
        await asyncio.wait_for(answered.acquire(), 60.0)
    times = sorted(watcher.answered_at - began for watcher in waiting)
    await asyncio.sleep(1.0)
    outcome = Outcome(
        watchers=count,
        others=others,
        bytes_per_watcher=per_watcher,
        first=times[0],
        last=times[-1],
        woken_others=sum(watcher.answered_at > 0 for watcher in unconcerned),
        evaluations=counted(server, "lictor_registry_evaluations_total") - work,
        encodings=counted(server, "lictor_registry_encodings_total") - encoded,
        subscriptions=subscriptions,
    )
    for watcher in (*waiting, *unconcerned):
        watcher.transport.abort()
    return outcome


def connections_allowed() -> int:
    """Take all open files that the machine gives a process; how many may be watchers."""
    raise_file_limit()
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0] - SPARE_FILES


def main() -> None:
    """Run, print, and fail if a change woke other watchers or was evaluated repeatedly."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--watchers", type=int, default=10_000)
    parser.add_argument("--others", type=int, default=10_000)
    parser.add_argument("--client", action="store_true", help="wait at a client agent")
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    capacity = connections_allowed()
    if given.watchers > capacity:
        sys.exit(f"bench.watchers: the limit of open files allows {capacity:,} (ulimit -Hn)")
    if given.watchers + given.others > capacity:
        given.others = capacity - given.watchers
        print(f"the limit of open files leaves room for {given.others:,} others", file=sys.stderr)
    with tempfile.TemporaryDirectory() as directory:
        options = ("-hcl", "limits { http_max_conns_per_client = 100000 }", processes.METRICS)
        command = processes.lictor_command()
        agent = server = Agent("watchers", command, Path(directory) / "a", arguments=options)
        server.start()
        try:
            if given.client:
                join = f"-retry-join=127.0.0.1:{server.ports.serf_lan}"
                agent = Agent(
                    "client", command, Path(directory) / "c", (*options, join), is_server=False
                )
                agent.start()
            outcome = asyncio.run(measure(agent, server, given.watchers, given.others))
        finally:
            agent.kill()
            server.kill()
    print(
        f"{outcome.watchers} watchers of one service and {outcome.others} of others: "
        f"answered after {outcome.first:.3f} to {outcome.last:.3f} s, "
        f"{outcome.woken_others} others woken, {outcome.evaluations:.0f} evaluations, "
        f"{outcome.encodings:.0f} encodings, {outcome.subscriptions:.0f} subscriptions, "
        f"{outcome.bytes_per_watcher:,.0f} bytes a watcher"
    )
    if given.json is not None:
        given.json.write_bytes(msgspec.json.encode(outcome))
    maximum = 2 if given.client else 1  # a client agent may watch its own node, which changed too
    is_repeated = max(outcome.evaluations, outcome.encodings) > maximum
    results.goal("the last watcher's answer", f"<= {WITHIN:g} s", is_met=outcome.last <= WITHIN)
    is_small = outcome.bytes_per_watcher <= MAX_BYTES
    results.goal("a watcher's memory", f"<= {MAX_BYTES:,} B", is_met=is_small)
    sys.exit(1 if outcome.woken_others or is_repeated else 0)


if __name__ == "__main__":
    main()
