"""A state of many small keys, in ours and in a real Consul: memory, snapshots, restarts, reads.

    python -m bench.bigstate [--keys 1000000] [--rounds 5] [--without-consul] [--json FILE]

Both get the same keys by the same requests: transactions of 64 writes. How long the loop of ours
stalls is measured by its own ticks, which come each 25 ms or late, and for both by a client
that reads one key over and over while a snapshot is taken.
"""

from __future__ import annotations

import argparse
import asyncio
import base64
import json
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from statistics import median

import msgspec
from support import processes
from support.processes import Agent, ProcessFailed

from bench import pages, results
from bench.load import HTTPLoad, Measured, get_requests
from bench.report import aligned, spread

KEYS_PER_FOLDER = 1000
AT_ONCE = 64
"""Writes in one transaction: as many as Consul takes."""

CONNECTIONS = 8
RESTART_LIMIT = 20.0
"""Seconds; the bar for a restart with a million keys."""

STALL_LIMIT = 0.05
"""Seconds that the loop may stand still while a snapshot is taken."""

FEW_LIMIT = 2.0
"""Milliseconds for a read that returns a few names: too few to look at a hundredth of the keys."""


class Line(msgspec.Struct, frozen=True):
    """One row: what was measured, in ``unit``; less is better."""

    name: str
    unit: str
    sides: dict[str, float]
    limit: float | None = None
    spreads: dict[str, str] = {}

    @classmethod
    def of(cls, name: str, unit: str, runs: dict[str, list[float]], limit: float | None) -> Line:
        """The medians of each side's ``runs``."""
        medians = {side: median(figures) for side, figures in runs.items()}
        return cls(name, unit, medians, limit, {side: spread(runs[side]) for side in runs})

    def is_short(self) -> bool:
        """Whether ours missed the limit."""
        ours = self.sides.get("lictor")
        return self.limit is not None and ours is not None and ours > self.limit

    def result(self) -> results.Result:
        ours, theirs = self.sides.get("lictor"), self.sides.get("consul")
        ratio = theirs / ours if ours and theirs else None
        goal = f"<= {self.limit:g} {self.unit}" if self.limit is not None else ""
        return results.Result(self.name, ratio, goal, self.is_short())

    def cells(self) -> list[str]:
        ours, theirs = self.sides.get("lictor"), self.sides.get("consul")
        result = self.result()
        ratio = f"{result.ratio:.2f}x" if result.ratio else "-"
        verdict = "-"
        if self.limit is not None and ours is not None:
            verdict = "short" if self.is_short() else "ok"
        shown = [
            "-" if value is None else f"{value:,.4g} {self.unit}{self.spreads.get(side, '')}"
            for side, value in (("lictor", ours), ("consul", theirs))
        ]
        return [self.name, *shown, ratio, result.goal, verdict]


def key_of(number: int) -> str:
    return f"big/{number // KEYS_PER_FOLDER:04d}/key-{number % KEYS_PER_FOLDER:03d}"


def filling(keys: int) -> Iterator[bytes]:
    """Requests that write every key once."""
    value = base64.b64encode(b"v" * 16).decode()
    for start in range(0, keys, AT_ONCE):
        body = json.dumps(
            [
                {"KV": {"Verb": "set", "Key": key_of(number), "Value": value}}
                for number in range(start, min(start + AT_ONCE, keys))
            ]
        ).encode()
        yield (
            b"PUT /v1/txn HTTP/1.1\r\nHost: bench\r\nContent-Length: %d\r\n\r\n" % len(body) + body
        )


class Filling(HTTPLoad):
    """One connection that sends what is left to send."""

    left: Iterator[bytes]

    def ask(self) -> None:
        request = next(self.left, None)
        if request is None:
            self.running = False
            self.transport.close()
            return
        self.requests = lambda: request
        super().ask()


async def fill(port: int, keys: int) -> float:
    """Write the keys; the seconds it took."""
    left = filling(keys)
    loop = asyncio.get_running_loop()

    def connection() -> Filling:
        made = Filling(bytes, [])
        made.left = left
        return made

    began = time.perf_counter()
    opened = [
        (await loop.create_connection(connection, "127.0.0.1", port))[1] for _ in range(CONNECTIONS)
    ]
    await asyncio.wait([each.ended for each in opened])
    if any(each.errors for each in opened):
        message = f"{sum(each.errors for each in opened)} transactions failed"
        raise ProcessFailed(message)
    return time.perf_counter() - began


async def watched(agent: Agent, work: Callable[[], None]) -> tuple[float, Measured]:
    """Run ``work`` in a thread while one key is read; its seconds, and what the reader saw."""
    loop = asyncio.get_running_loop()
    began = time.perf_counter()
    probe = Probe(get_requests(f"/v1/kv/{key_of(7)}?consistent"), [])
    await loop.create_connection(lambda: probe, "127.0.0.1", agent.ports.http)
    await loop.run_in_executor(None, work)
    took = time.perf_counter() - began
    probe.running = False
    await asyncio.wait([probe.ended], timeout=5.0)
    return took, Measured.of(probe.latencies, took, probe.errors)


class Probe(HTTPLoad):
    """One connection that asks each five milliseconds: enough to notice, too little to load."""

    def ask(self) -> None:
        asyncio.get_running_loop().call_later(0.005, super().ask)


def event_loop_lag(agent: Agent) -> dict[float, float]:
    """How many ticks of ours came later than each bound, in seconds."""
    answer = agent.request("GET", "/v1/agent/metrics?format=prometheus")
    if answer.status != 200:
        raise ProcessFailed(answer.text)
    text = answer.text
    counts: dict[float, float] = {}
    total = 0.0
    for line in text.splitlines():
        if line.startswith("lictor_raft_tick_late_seconds_bucket"):
            bound = line.partition('le="')[2].partition('"')[0]
            counts[float(bound)] = float(line.rpartition(" ")[2])
            total = counts[float(bound)]
    return {bound: total - count for bound, count in counts.items()}


def latest(before: dict[float, float], after: dict[float, float]) -> float:
    """The lowest bound that every tick between the two kept."""
    return next(
        (bound for bound in sorted(after) if after[bound] == before.get(bound, 0.0)), float("inf")
    )


def save(agent: Agent) -> None:
    answer = agent.request("GET", "/v1/snapshot", timeout=600.0)
    if answer.status != 200:
        raise ProcessFailed(answer.text)


def names_at_the_top(agent: Agent) -> float:
    """The median of listing the two names above all keys, each time after a write. In ms."""
    times = []
    for number in range(15):
        agent.put(f"/v1/kv/few/{number}", "x")
        times.append(asyncio.run(reading_anew(agent, "/v1/kv/?keys&separator=/", range(1))))
    return median(times)


async def reading_anew(agent: Agent, path: str, numbers: range) -> float:
    """The median over different paths, each read once: no answer is kept yet. In ms."""
    left = iter([get_requests(path.format(number))() for number in numbers])
    latencies: list[float] = []
    reader = Filling(bytes, latencies)
    reader.left = left
    await asyncio.get_running_loop().create_connection(
        lambda: reader, "127.0.0.1", agent.ports.http
    )
    await reader.ended
    if reader.errors or not latencies:
        message = f"{path}: {reader.errors} of {len(latencies)} answers were none"
        raise ProcessFailed(message)
    return median(latencies) * 1e3


@contextmanager
def new_agents(
    rounds: int, *arguments: str, with_consul: bool
) -> Iterator[list[tuple[str, Agent]]]:
    """For each round a new agent of each side, not yet started. Ours get ``arguments``."""
    scratch = processes.REPOSITORY / ".bench"
    scratch.mkdir(exist_ok=True)
    sides = {"lictor": partial(processes.lictor, arguments=arguments)}
    if with_consul and processes.consul_binary() is not None:
        sides["consul"] = partial(processes.consul)
    with tempfile.TemporaryDirectory(dir=scratch) as directory:
        agents = [
            (side, new(Path(directory) / f"{side}-{number}", name="bench"))
            for number in range(rounds)
            for side, new in sides.items()
        ]
        try:
            yield agents
        finally:
            for _, agent in agents:
                agent.kill()


def measure(agents: list[tuple[str, Agent]], keys: int) -> list[Line]:
    """Every row."""
    found: dict[str, dict[str, list[float]]] = {}

    def note(name: str, side: str, value: float) -> None:
        found.setdefault(name, {}).setdefault(side, []).append(value)
        print(f"  {side}: {name}: {value:,.4g}", file=sys.stderr, flush=True)

    for side, agent in agents:
        agent.start()
        time.sleep(2.0)
        idle = agent.resident_bytes()
        note("fill", side, asyncio.run(fill(agent.ports.http, keys)))
        time.sleep(5.0)
        note("memory per key", side, (agent.resident_bytes() - idle) / keys)
        before = event_loop_lag(agent) if side == "lictor" else {}
        took, seen = asyncio.run(watched(agent, lambda agent=agent: save(agent)))
        if seen.errors:
            raise ProcessFailed(f"{side}: {seen.errors} reads failed during the snapshot")
        note("snapshot over HTTP", side, took)
        note("a read meanwhile, p99", side, seen.p99 * 1e3)
        if side == "lictor":
            note("longest stall of the loop, at most", side, latest(before, event_loop_lag(agent)))
        for name, path in (
            ("list a folder of 1000, anew", "/v1/kv/big/{:04d}/?keys"),
            ("read a folder of 1000, anew", "/v1/kv/big/{:04d}/?recurse"),
            ("list names of a folder of 10, anew", "/v1/kv/big/{:04d}/key-01?keys&separator=/"),
        ):
            folders = range(min(900, keys // KEYS_PER_FOLDER))
            note(name, side, asyncio.run(reading_anew(agent, path, folders)))
        note("names at the top, anew", side, names_at_the_top(agent))
        agent.stop()
        note("restart to serving", side, agent.restart(seconds=300.0))
        time.sleep(5.0)
        note("memory per key after a restart", side, (agent.resident_bytes() - idle) / keys)
        agent.stop()
    units = {
        "fill": "s",
        "memory per key": "B",
        "memory per key after a restart": "B",
        "snapshot over HTTP": "s",
        "longest stall of the loop, at most": "s",
        "restart to serving": "s",
    }
    limits = {
        "longest stall of the loop, at most": STALL_LIMIT,
        "restart to serving": RESTART_LIMIT,
        "list names of a folder of 10, anew": FEW_LIMIT,
        "names at the top, anew": FEW_LIMIT,
    }
    return [
        Line.of(name, units.get(name, "ms"), runs, limits.get(name)) for name, runs in found.items()
    ]


HEAD = ["", "lictor", "consul", "ratio", "target", "verdict"]


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.bigstate", description=__doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--without-consul", action="store_true")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    try:
        with_consul = not options.without_consul
        with new_agents(options.rounds, processes.METRICS, with_consul=with_consul) as agents:
            lines = measure(agents, options.keys)
    except ProcessFailed as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    rows = [HEAD, *(line.cells() for line in lines)]
    print(aligned(rows, words={0, 4, 5}))
    pages.record("million-keys", pages.table(rows))
    if options.json is not None:
        options.json.write_bytes(msgspec.json.format(msgspec.json.encode(lines)) + b"\n")
    results.submit(line.result() for line in lines)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
