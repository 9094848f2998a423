"""A follower that was down while much was written: how fast it is there again, at what cost.

    python -m bench.catchup [--entries 100000] [--rounds 3] [--growing] [--json FILE]

Three servers; clients write through the leader without pause. One follower is killed, and started
again after so many entries. The rate of the writes while it catches up is compared with that before
it was started; which is the harder comparison, as two servers write faster than three.

The state has as many keys as entries are missed, all the time. One that grows (``--growing``) has
ever larger snapshots, and so loses a tenth of its rate in those seconds even if nobody comes back.

That is done in two ways. Where all share the processors, the figure is mostly what the follower's
own work takes from the others. Where it has a processor of its own, as on a machine of its own, it
is what the leader pays. Disk and caches are shared either way.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import uvloop
from support import processes
from support.process_cluster import ProcessCluster
from support.processes import Agent, ProcessFailed

from bench import results
from bench.load import HTTPLoad

CONNECTIONS = 32
VALUE_BYTES = 128
SHARE = 0.8
"""The part of its rate that a leader has to keep."""

WINDOW = 0.25
"""Seconds over which a rate is taken."""

TIMEOUT = 180.0

MIN_DURATION = 2.0
"""Seconds for which the rate is taken at least, from the follower's first answer on."""


class Outcome(msgspec.Struct, frozen=True):
    """What one run saw. Rates are writes in a second, times seconds."""

    rate_whole: float
    """With every server there."""

    rate_without: float
    """While the follower was down."""

    rate_booting: float
    """From its start until it answered: on one machine the processes share its processors."""

    rate_meanwhile: float
    """From then on until it had everything, and for two seconds at least."""

    lowest_meanwhile: float
    """Of the windows in that time."""

    seconds: float
    """From its start until it had everything."""

    missed: int
    """Entries it had to catch up on when it was started."""

    @property
    def share(self) -> float:
        return self.rate_meanwhile / self.rate_without

    def as_text(self) -> str:
        verdict = "ok" if self.share >= SHARE else "short"
        return (
            f"writes, three servers          {self.rate_whole:,.0f}/s\n"
            f"writes, one follower down      {self.rate_without:,.0f}/s\n"
            f"writes while its process boots {self.rate_booting:,.0f}/s\n"
            f"writes while it catches up     {self.rate_meanwhile:,.0f}/s (lowest quarter second "
            f"{self.lowest_meanwhile:,.0f}/s)\n"
            f"share kept                     {self.share:.2f}  target >= {SHARE:g}  {verdict}\n"
            f"share of three servers' rate   {self.rate_meanwhile / self.rate_whole:.2f}\n"
            f"caught up on {self.missed:,} entries in {self.seconds:.1f} s"
        )


def applied(agent: Agent) -> int:
    """The last index that ``agent`` has applied; -1 while it does not answer."""
    try:
        answer = agent.request("GET", "/v1/agent/self", timeout=5.0)
    except OSError:
        return -1
    return int(answer.json()["Stats"]["raft"]["applied_index"]) if answer.status == 200 else -1


def in_turn(keys: int) -> Callable[[], bytes]:
    """Requests that write so many keys one after the other, each time with a new value."""
    numbers = itertools.count()
    head = b"PUT /v1/kv/catchup/%d HTTP/1.1\r\nHost: bench\r\nContent-Length: %d\r\n\r\n"

    def request() -> bytes:
        number = next(numbers)
        return head % (number % keys, VALUE_BYTES) + b"%0*d" % (VALUE_BYTES, number)

    return request


class Writers:
    """Clients that write through one server without pause."""

    def __init__(self) -> None:
        self._latencies: list[float] = []
        self._opened: list[HTTPLoad] = []

    async def begin(self, port: int, keys: int) -> None:
        loop = asyncio.get_running_loop()
        requests = in_turn(keys)
        for _ in range(CONNECTIONS):
            made = await loop.create_connection(
                lambda: HTTPLoad(requests, self._latencies), "127.0.0.1", port
            )
            self._opened.append(made[1])

    @property
    def written(self) -> int:
        return len(self._latencies)

    async def end(self) -> int:
        """Stop; return how many writes failed."""
        for each in self._opened:
            each.running = False
        await asyncio.wait([each.ended for each in self._opened], timeout=5.0)
        return sum(each.errors for each in self._opened)

    async def rate(self, seconds: float) -> float:
        before, began = self.written, time.perf_counter()
        await asyncio.sleep(seconds)
        return (self.written - before) / (time.perf_counter() - began)

    async def rates_until(self, written: int) -> list[float]:
        """Of each window, until so many writes were made in all."""
        rates: list[float] = []
        while self.written < written:
            if len(rates) * WINDOW > TIMEOUT:
                raise ProcessFailed("the writes do not get on")
            rates.append(await self.rate(WINDOW))
        return rates


@contextmanager
def on(processors: set[int]) -> Iterator[None]:
    """Within the block this thread runs on ``processors``, and so does for good what it starts."""
    before = os.sched_getaffinity(0)
    os.sched_setaffinity(0, processors)
    try:
        yield
    finally:
        os.sched_setaffinity(0, before)


async def run(
    cluster: ProcessCluster, entries: int, processors: set[int], *, growing: bool
) -> Outcome:
    """One follower goes, and comes back on ``processors``."""
    loop = asyncio.get_running_loop()
    leader = cluster.leader()
    follower = next(server for server in cluster.servers if server is not leader)
    writers = Writers()
    await writers.begin(leader.ports.http, sys.maxsize if growing else entries)
    await writers.rate(2.0)
    if not growing:
        await writers.rates_until(entries)
    whole = await writers.rate(5.0)
    last = await loop.run_in_executor(None, applied, follower)
    follower.kill()
    without = await writers.rates_until(writers.written + entries)
    missed = await loop.run_in_executor(None, applied, leader) - last
    with on(processors):
        follower.launch()
    began = time.perf_counter()
    booting: list[float] = []
    rates: list[float] = []
    seconds = 0.0
    while not seconds or len(rates) * WINDOW < MIN_DURATION:
        goal = await loop.run_in_executor(None, applied, leader)
        rate = await writers.rate(WINDOW)
        has = await loop.run_in_executor(None, applied, follower)
        (rates if has >= 0 else booting).append(rate)
        if has >= goal and not seconds:
            seconds = time.perf_counter() - began
        if time.perf_counter() - began > TIMEOUT:
            raise ProcessFailed("the follower does not catch up")
    if errors := await writers.end():
        message = f"{errors} writes failed"
        raise ProcessFailed(message)
    return Outcome(
        rate_whole=whole,
        rate_without=sum(without) / len(without),
        rate_booting=sum(booting) / max(1, len(booting)),
        rate_meanwhile=sum(rates) / len(rates),
        lowest_meanwhile=min(rates),
        seconds=seconds,
        missed=missed,
    )


def measure(
    entries: int, *, others: set[int], follower: set[int], growing: bool = False
) -> Outcome:
    """One run of a new cluster, on these processors."""
    scratch = processes.REPOSITORY / ".bench"
    scratch.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=scratch) as directory, on(others):
        cluster = ProcessCluster(Path(directory), 3)
        try:
            cluster.launch()
            return uvloop.run(run(cluster, entries, follower, growing=growing))
        except (ProcessFailed, TimeoutError) as error:
            raise SystemExit(f"bench: {error}\n{cluster.logs()}") from error
        finally:
            cluster.kill()


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="bench.catchup", description=__doc__)
    parser.add_argument("--entries", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--growing", action="store_true", help="every write is of a new key")
    parser.add_argument("--json", type=Path, metavar="FILE")
    options = parser.parse_args(arguments)
    every = os.sched_getaffinity(0)
    ways = {"all share the processors": (every, every)}
    if len(every) > 1:
        ways["the follower has a processor of its own"] = (every - {max(every)}, {max(every)})
    middle = {}
    for way, (others, own) in ways.items():
        runs = [
            measure(options.entries, others=others, follower=own, growing=options.growing)
            for _ in range(options.rounds)
        ]
        runs.sort(key=lambda each: each.share)
        middle[way] = runs[(len(runs) - 1) // 2]
        shares = ", ".join(f"{each.share:.2f}" for each in runs)
        print(f"Where {way}; the median of {shares}:\n{middle[way].as_text()}\n", flush=True)
    if options.json is not None:
        options.json.write_bytes(msgspec.json.format(msgspec.json.encode(middle)) + b"\n")
    for way, run in middle.items():
        results.goal(f"the write rate where {way}", f">= {SHARE:.0%}", is_met=run.share >= SHARE)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
