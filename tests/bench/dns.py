"""DNS beside the real Consul: at its fastest, at 80 % of that, and while keys are written.

``PYTHONPATH=tests python -m bench.dns`` measures both in turns; who is not measured stands still.
The rates of one run compare with each other only. dnsperf has to be installed.
"""

from __future__ import annotations

import argparse
import itertools
import socket
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import suppress
from multiprocessing import get_context
from pathlib import Path
from statistics import median

import msgspec
from support import processes
from support.processes import Agent

from bench import data, load, pages, report, results, tools
from bench.load import Measured
from bench.rows import MIXED
from bench.turns import alone

WINDOW = 32
"""Questions under way at once."""

HELD = 0.8
"""The part of the highest rate at which no question may be lost."""

WRITES = 1000
"""Keys written in a second."""

WRITERS = 100
TICK = 0.01
"""Seconds between two handfuls of writes."""

MIN_RATE_SHARE = 0.8
"""The part of its rate that DNS must keep meanwhile."""

BRIEF = 1.0
"""Seconds of each run with and without writes: a machine's speed wanders, so they take turns."""
LEAD = 0.1
"""Seconds by which the writes begin before such a run, and end after it."""

BIG = 1000
"""Instances of the largest service."""


class Question(msgspec.Struct, frozen=True):
    """One row."""

    name: str
    lines: str


QUESTIONS = (
    Question("A, 3 instances", "bench-3.service.consul A"),
    Question("SRV, 3 instances", "bench-3.service.consul SRV"),
    Question("40 names", MIXED),
    Question("A, 1,000 instances", f"bench-{BIG}.service.consul A"),
    Question("SRV, 1,000 instances", f"bench-{BIG}.service.consul SRV"),
)


class Round(msgspec.Struct, frozen=True):
    """What one side showed in one round."""

    top: Measured
    held: Measured
    """At ``HELD`` of the rate of ``top``."""
    shares: list[float]
    """Of its rate that it kept while keys were written, for each pair of runs."""
    written: float
    """Keys a second meanwhile."""
    cpu: float
    """Processor time of the agent for one answer at that rate, in seconds."""


def write(port: int, seconds: float) -> float:
    """Write ``WRITES`` keys a second for ``seconds``; return how many it were, a second.

    Sockets are looked at when their turn comes and not before: this costs a tenth of what the
    agent's part of a write does, and all of them share the machine.
    """
    requests = load.put_requests("/v1/kv/bench/dns/", data.VALUE.encode())
    connections = [socket.create_connection(("127.0.0.1", port)) for _ in range(WRITERS)]
    for connection in connections:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.setblocking(False)
    busy = dict.fromkeys(connections, False)
    turns = itertools.cycle(connections)
    written = 0
    began = time.perf_counter()
    for tick in range(round(seconds / TICK)):
        time.sleep(max(0.0, began + tick * TICK - time.perf_counter()))
        for _ in range(round(WRITES * TICK)):
            connection = next(turns)
            if busy[connection]:
                with suppress(BlockingIOError):
                    written += connection.recv(4096).startswith(b"HTTP/1.1 200")
                    busy[connection] = False
            if not busy[connection]:
                connection.send(requests())
                busy[connection] = True
    for connection in connections:
        with connection:
            connection.settimeout(5.0)
            written += busy[connection] and connection.recv(4096).startswith(b"HTTP/1.1 200")
    return written / max(seconds, time.perf_counter() - began)


def measure(agent: Agent, question: Question, pool: ProcessPoolExecutor, seconds: float) -> Round:
    """One round of one side."""

    def perf(length: float, max_rate: float | None = None) -> Measured:
        return tools.dnsperf(
            agent.ports.dns, question.lines, window=WINDOW, seconds=length, max_rate=max_rate
        )

    def answers() -> int:
        return tools.dnsperf_answers(agent.ports.dns, question.lines, window=WINDOW, seconds=BRIEF)

    before = agent.cpu_time()
    count = answers()
    cpu = (agent.cpu_time() - before) / max(count, 1)
    top = perf(seconds)
    held = perf(seconds, HELD * top.rate)
    shares, written = [], []
    for _ in range(max(1, round(seconds / BRIEF))):
        quiet = answers()
        writes = pool.submit(write, agent.ports.http, BRIEF + 2 * LEAD)
        time.sleep(LEAD)
        shares.append(answers() / max(quiet, 1))
        written.append(writes.result())
    return Round(top, held, shares, median(written), cpu)


HEAD = ("", "side", "answers/s", "ratio", "p99", "lost", "CPU",
        f"p99 at {HELD:.0%}", "lost", f"with {WRITES:,} writes/s", "verdict")  # fmt: skip


def cells(question: Question, side: str, rounds: dict[str, list[Round]]) -> list[str]:
    """One line of the table: the medians of one side."""
    mine = rounds[side]
    top = report.middle([each.top for each in mine])
    held = report.middle([each.held for each in mine])
    written = min(each.written for each in mine)
    share = median(share for each in mine for share in each.shares)
    cpu = sorted(each.cpu for each in mine)[len(mine) // 2]
    ratio, verdict = "", ""
    if side == "lictor" and "consul" in rounds:
        theirs = report.middle([each.top for each in rounds["consul"]])
        ratio = f"{top.rate / theirs.rate:.1f}x"
        failed = [
            name
            for name, holds in {
                "p99": top.p99 < theirs.p99,
                "lost": not held.errors,
                "writes": share >= MIN_RATE_SHARE and written >= 0.9 * WRITES,
            }.items()
            if not holds
        ]
        verdict = "short: " + ", ".join(failed) if failed else "ok"
    return [
        question.name if side == "lictor" else "", side, f"{top.rate:,.0f}", ratio,
        report.in_ms(top.p99), str(top.errors), f"{cpu * 1e6:.1f} us", report.in_ms(held.p99),
        str(held.errors), f"{share:.0%} ({written:,.0f} written/s)", verdict,
    ]  # fmt: skip


def row(
    question: Question,
    agents: dict[str, Agent],
    pool: ProcessPoolExecutor,
    options: argparse.Namespace,
) -> list[list[str]]:
    """Measure both sides in turns; print and return their lines."""
    rounds: dict[str, list[Round]] = {side: [] for side in agents}
    for _ in range(options.rounds):
        for side, agent in agents.items():
            with alone(agent, agents.values()):
                rounds[side].append(measure(agent, question, pool, options.seconds))
    for side in agents:
        print("| " + " | ".join(cells(question, side, rounds)) + " |", flush=True)
    return [cells(question, side, rounds) for side in agents]


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.dns", description=__doc__.split("\n")[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=5.0, help="of each run")
    parser.add_argument("--only", default="", help="rows whose name contains this")
    options = parser.parse_args(arguments)
    if not tools.available():
        print("bench.dns: dnsperf and wrk are needed", file=sys.stderr)
        return 1
    scratch = processes.REPOSITORY / ".bench"
    scratch.mkdir(exist_ok=True)
    print("| " + " | ".join(HEAD) + " |\n" + "| --- " * len(HEAD) + "|", flush=True)
    with (
        tempfile.TemporaryDirectory(dir=scratch) as directory,
        ProcessPoolExecutor(1, mp_context=get_context("spawn")) as pool,
    ):
        agents = {"lictor": Agent("bench", processes.lictor_command(), Path(directory) / "lictor")}
        if processes.consul_binary() is not None:
            agents["consul"] = processes.consul(Path(directory) / "consul", name="bench")
        try:
            for agent in agents.values():
                agent.start()
                data.fill(agent)
                for number in range(BIG):
                    data.register(agent, f"bench-{BIG}", number)
                pool.submit(write, agent.ports.http, BRIEF).result()  # the writer is up, too
            lines = [
                line
                for question in QUESTIONS
                if options.only.lower() in question.name.lower()
                for line in row(question, agents, pool, options)
            ]
        finally:
            for agent in agents.values():
                agent.kill()
    pages.record("dns", pages.table([list(HEAD), *lines]))
    goal = f"p99 below Consul's; {MIN_RATE_SHARE:.0%} of the rate under writes"
    results.submit(
        results.Result(name, float(ratio.removesuffix("x")), goal, verdict != "ok")
        for name, _, _, ratio, *_, verdict in lines
        if ratio
    )
    return 1 if any("lost" in line[-1] for line in lines) else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
