"""Pairs of sidecars side by side: ours, Consul's, Envoy's, and no proxy at all.

``PYTHONPATH=tests python -m bench.proxy`` puts each between the same client and the same backend.
All are alive at once and measured in turns, round by round, so that what else the machine does hits
all alike. Ratios mean something, numbers little; on a busy machine the processor time that each
used says more than its rate.
"""

from __future__ import annotations

import argparse
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import msgspec
from support import processes
from support.envoy import HAS_ENVOY, Envoy, xds_arguments

from bench import pages, report, tools
from bench.pairs import Side, backend, running, sidecars

DIRECT, OURS, THEIRS, ENVOY = "no proxy", "Lictor", "Consul 1.8.7", "Envoy"
OURS_HTTP, ENVOY_HTTP = "Lictor, HTTP", "Envoy, HTTP"
OURS_REWRITING = "Lictor, HTTP with a rewrite"
REWRITES = [
    {"Match": {"HTTP": {"PathPrefix": prefix}}, "Destination": {"PrefixRewrite": rewrite}}
    for prefix, rewrite in (("/bulk", "/bulk/v2"), ("/", "/v2/"))
]
"""Every request is rewritten; all but the streams first pass a route that does not match."""
REWRITING_TARGET = 0.85
"""Of the request rate without a route."""
MEMORY_LIMIT = 2.6
"""Of the anonymous memory of Consul's idle pair."""
CPU_LIMIT = 0.9
"""Of a request's CPU time in Consul's proxies for TCP, and in Envoy for HTTP."""
IDLE = 1000
"""Connections that do nothing while memory is measured."""


class Column(msgspec.Struct):
    """One thing that is measured of every side: medians by side, in ``unit``."""

    name: str
    unit: str
    target: float | None = None
    """At least so many times Consul's."""
    limit: float | None = None
    """At most so many times Consul's."""
    sides: dict[str, float] = {}
    cpu: dict[str, float] = {}
    """Microseconds of both proxies' processor time for one of what was counted."""

    def ratio(self, other: str, side: str = OURS) -> float | None:
        """``side`` in terms of ``other``."""
        return self.sides[side] / self.sides[other] if self.sides.get(other) else None


def bulk(port: int, seconds: float, *, connections: int, host: str = "127.0.0.1") -> float:
    """MB/s of the application's bytes, over so many connections at once."""
    received = [0] * connections
    stop = time.perf_counter() + seconds + 0.3

    def read(number: int) -> None:
        buffer = bytearray(1 << 20)
        with socket.create_connection((host, port), timeout=10) as connected:
            connected.sendall(b"GET /bulk HTTP/1.1\r\nHost: b\r\n\r\n")
            while time.perf_counter() < stop:
                received[number] += connected.recv_into(buffer)

    threads = [threading.Thread(target=read, args=(number,)) for number in range(connections)]
    for thread in threads:
        thread.start()
    time.sleep(0.3)
    before, began = sum(received), time.perf_counter()
    time.sleep(seconds)
    rate = (sum(received) - before) / (time.perf_counter() - began) / 1e6
    for thread in threads:
        thread.join()
    return rate


def wrk(
    port: int, seconds: float, *, connections: int, close: bool = False, host: str = "127.0.0.1"
) -> tools.Measured:
    """Requests; with ``close``, each on a connection of its own."""
    command = ["wrk", "-t1", f"-c{connections}", f"-d{max(1, round(seconds))}s", "--latency"]
    more = ["-H", "Connection: close"] if close else []
    url = f"http://{host}:{port}/"
    return tools.read_wrk(tools.run([*command, *more, url], seconds=seconds))


RATES: list[tuple[Column, Callable[[int, float], float]]] = [
    (Column("1 stream", "MB/s", 1.0), lambda port, s: bulk(port, s, connections=1)),
    (Column("16 streams", "MB/s", 1.0), lambda port, s: bulk(port, s, connections=16)),
    (
        Column("64 keep-alive connections", "requests/s", 1.0),
        lambda port, s: wrk(port, s, connections=64).rate,
    ),
    (
        Column("new connections, 16 at once", "per second", 1.0),
        lambda port, s: wrk(port, s, connections=16, close=True).rate,
    ),
]  # fmt: skip


def rates(sides: dict[str, Side], *, rounds: int, seconds: float) -> list[Column]:
    """How much goes through, each side in turn."""
    for column, run in RATES:
        print(f"  {column.name} ...", file=sys.stderr, flush=True)
        runs: dict[str, list[float]] = {name: [] for name in sides}
        used: dict[str, list[float]] = {name: [] for name in sides}
        for _ in range(rounds):
            for name, side in sides.items():
                before, began = side.cpu(), time.perf_counter()
                rate = run(side.port, seconds)
                done = rate * (time.perf_counter() - began)
                runs[name].append(rate)
                used[name].append((side.cpu() - before) / done * 1e6 if done else 0.0)
        column.sides, column.cpu = _medians(runs), _medians(used)
    return [column for column, _ in RATES]


def latencies(sides: dict[str, Side], *, rounds: int, seconds: float) -> list[Column]:
    """What a pair adds to a request on a connection that has no other, in microseconds."""
    print("  latency ...", file=sys.stderr, flush=True)
    halves: dict[str, list[float]] = {name: [] for name in sides}
    tails: dict[str, list[float]] = {name: [] for name in sides}
    for _ in range(rounds):
        for name, side in sides.items():
            measured = wrk(side.port, seconds, connections=1)
            halves[name].append(measured.p50 * 1e6)
            tails[name].append(measured.p99 * 1e6)
    return [
        Column(f"added {share}", "us", sides={name: each[name] - each[DIRECT] for name in sides})
        for share, each in (("p50", _medians(halves)), ("p99", _medians(tails)))
    ]


def idle(side: Side) -> float:
    """MB that :data:`IDLE` connections take, of both proxies, when each has had one answer."""
    before, held = side.memory(), []
    try:
        for _ in range(IDLE):
            connected = socket.create_connection(("127.0.0.1", side.port), timeout=10)
            held.append(connected)
            connected.sendall(b"GET / HTTP/1.1\r\nHost: b\r\n\r\n")
            connected.recv(1000)
        return side.memory() - before
    finally:
        for connected in held:
            connected.close()


def memories(sides: dict[str, Side]) -> list[Column]:
    """Of both proxies: before anything was carried, and for connections that do nothing."""
    print("  memory ...", file=sys.stderr, flush=True)
    proxies = {name: side for name, side in sides.items() if side.pids()}
    return [
        Column(
            "memory",
            "MB",
            limit=MEMORY_LIMIT,
            sides={name: side.memory() for name, side in proxies.items()},
        ),
        Column(
            f"{IDLE} idle connections",
            "MB",
            sides={name: idle(side) for name, side in proxies.items()},
        ),
    ]


def _medians(runs: dict[str, list[float]]) -> dict[str, float]:
    return {side: median(each) for side, each in runs.items()}


def table(columns: Sequence[Column]) -> str:
    """A row for each measurement and a column for each side; then the same for CPU time."""
    sides = list(columns[0].sides)
    proxies = [side for side in sides if side != DIRECT]
    figures = [
        [f"{column.name}, {column.unit}", *(_number(column.sides.get(side)) for side in sides)]
        for column in columns
    ]
    costs = [
        [column.name, *(_number(column.cpu[side]) for side in proxies)]
        for column in columns
        if column.cpu
    ]
    return "\n\n".join(
        [
            report.markdown([["", *sides], *figures], {0}),
            "CPU time of both proxies, in µs for each MB, request or connection:",
            report.markdown([["", *proxies], *costs], {0}),
        ]
    )


def _number(value: float | None) -> str:
    return "" if value is None else f"{value:,.0f}"


def missed(columns: Sequence[Column]) -> list[str]:
    """Where ours did not reach its target."""
    return (
        [
            column.name
            for column in columns
            if (ratio := column.ratio(THEIRS)) is not None
            and not (column.target or 0) <= ratio <= (column.limit or ratio)
        ]
        + [
            f"{column.name}, with a rewrite"
            for column in columns
            if column.unit == "requests/s"
            and (ratio := column.ratio(OURS_HTTP, OURS_REWRITING)) is not None
            and ratio < REWRITING_TARGET
        ]
        + [name for name, ratio in cpu_ratios(columns).items() if ratio > CPU_LIMIT]
    )


def cpu_ratios(columns: Sequence[Column]) -> dict[str, float]:
    """Our CPU time for a request, in that of its peer."""
    return {
        f"CPU time of a request, {ours} : {peer}": column.cpu[ours] / column.cpu[peer]
        for column in columns
        for ours, peer in ((OURS, THEIRS), (OURS_HTTP, ENVOY_HTTP))
        if column.unit == "requests/s" and column.cpu.get(peer)
    }


def verdicts(columns: Sequence[Column]) -> str:
    """Each target beside its figure."""
    lines, misses = (
        ["| lictor : Consul | target | measured | |", "|---|---|---:|---|"],
        missed(columns),
    )
    for column in columns:
        if (column.target or column.limit) and (ratio := column.ratio(THEIRS)) is not None:
            target = f"at least {column.target}x" if column.target else f"at most {column.limit}x"
            result = "missed" if column.name in misses else "met"
            lines.append(f"| {column.name}, {column.unit} | {target} | {ratio:.2f}x | {result} |")
    for name, ratio in cpu_ratios(columns).items():
        result = "missed" if name in misses else "met"
        lines.append(f"| {name} | at most {CPU_LIMIT}x | {ratio:.2f}x | {result} |")
    return "\n".join(lines)


def build(stack: ExitStack, directory: Path, *more: str) -> dict[str, Side]:
    """Every side that this machine has. ``more`` are flags of our sidecars."""
    app = stack.enter_context(backend())
    connect, xds = ["-hcl=connect { enabled = true }"], xds_arguments()
    agent = stack.enter_context(running(processes.lictor(directory / "a", arguments=xds)))
    command = processes.lictor_command()
    sides = {DIRECT: Side(app)}
    for name, protocol in ((OURS, "tcp"), (OURS_HTTP, "http")):
        pair = sidecars(agent, directory, app, *more, proxies=command, protocol=protocol)
        sides[name] = stack.enter_context(pair)
    sides[OURS_REWRITING] = stack.enter_context(
        sidecars(agent, directory, app, *more, proxies=command, protocol="http", routes=REWRITES)
    )
    binary = processes.consul_binary()
    if binary is not None:
        theirs = stack.enter_context(running(processes.consul(directory / "b", arguments=connect)))
        sides[THEIRS] = stack.enter_context(sidecars(theirs, directory, app, proxies=[binary]))
    if HAS_ENVOY:
        for name, protocol in ((ENVOY, "tcp"), (ENVOY_HTTP, "http")):
            pair = sidecars(agent, directory, app, proxies=command, protocol=protocol, kind=Envoy)
            sides[name] = stack.enter_context(pair)
    return sides


def main() -> None:
    """Run, print, and fail where a target was missed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2.0)
    parser.add_argument("--json", type=Path)
    parser.add_argument("--workers", type=int, default=0, help="of ours; by default its own choice")
    given = parser.parse_args()
    more = [f"-workers={given.workers}"] if given.workers else []
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        sides = build(stack, directory, *more)
        memory = memories(sides)
        columns = rates(sides, rounds=given.rounds, seconds=given.seconds)
        columns += latencies(sides, rounds=given.rounds, seconds=given.seconds)
        columns += memory
    print(table(columns), verdicts(columns), sep="\n\n")
    if given.json is not None:
        given.json.write_bytes(msgspec.json.encode(columns))
    method = f"Medians of {given.rounds} rounds of {given.seconds:g} s, each side in turn."
    pages.record("sidecars", f"{table(columns)}\n\n{method}")
    if THEIRS not in columns[0].sides:
        sys.exit("Consul is not installed, so the targets were not checked")
    sys.exit(f"missed: {'; '.join(missed(columns))}" if missed(columns) else 0)


if __name__ == "__main__":
    main()
