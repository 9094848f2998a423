"""Run the node, agent and core simulations for a given time, and report the seeds that fail.

PYTHONPATH=tests python -m soak --seconds 600          # every core, seeds from --seed on
PYTHONPATH=tests python -m soak --nodes 1731           # one node simulation
PYTHONPATH=tests python -m soak --cores 1731           # one core simulation
PYTHONPATH=tests python -m soak --incidents 1000       # so many incidents, seeds from --seed on
PYTHONPATH=tests python -m soak --incident 1731        # one incident again, with the agents' logs
"""

from __future__ import annotations

import argparse
import logging
import os
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, wait
from itertools import islice

import msgspec
import structlog

from soak.agents import run_life
from soak.core_simulation import CoreSimulation
from soak.incidents.run import run_incident
from soak.node_simulation import simulate_nodes
from soak.simulation import Story

KINDS = ("nodes", "agents", "cores")
"""What a run of a given duration alternates between."""
INCIDENT = "incident"
CORE_EVENTS = 8_000
SHOW_EVERY = 10.0
"""Seconds between two lines of progress."""


class Run(msgspec.Struct, frozen=True):
    """One seed of one kind, and what came of it: nothing, or why it failed."""

    kind: str
    seed: int
    failure: str = ""
    story: Story | None = None

    @property
    def command(self) -> str:
        """How to run it again, from the top of the checkout."""
        return f"PYTHONSAFEPATH=1 PYTHONPATH=src:tests python -m soak --{self.kind} {self.seed}"


def be_quiet() -> None:
    """Members that crash and elect log a lot."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))


def play(kind: str, seed: int, *, verbose: bool = False) -> Run:
    """Run one seed. A failure is reported, not raised."""
    try:
        if kind == "nodes":
            return Run(kind, seed, story=simulate_nodes(seed))
        if kind == "agents":
            return Run(kind, seed, story=run_life(seed))
        if kind == INCIDENT:
            return Run(kind, seed, story=run_incident(seed, show=print if verbose else None))
        cores = CoreSimulation(seed, size=3 + 2 * (seed % 2), rates={"change": seed % 30})
        cores.run(CORE_EVENTS)
        cores.settle()
    except Exception:  # noqa: BLE001 - whatever it is, it is what the soak looks for
        return Run(kind, seed, failure=traceback.format_exc(limit=-4))
    return Run(kind, seed)


def seeds(first: int, seconds: float) -> Iterator[tuple[str, int]]:
    """What to run until ``seconds`` have passed: as many of each kind."""
    seed, until = first, time.monotonic() + seconds
    while time.monotonic() < until:
        for kind in KINDS:
            yield kind, seed
        seed += 1


class Progress:
    """What has been run so far."""

    def __init__(self) -> None:
        self.began = self.shown = time.monotonic()
        self.done: Counter[str] = Counter()
        self.faults: Counter[str] = Counter()
        self.operations = 0
        self.failed: list[Run] = []

    def add(self, run: Run) -> None:
        self.done[run.kind] += 1
        if run.story is not None:
            self.faults.update(run.story.faults)
            self.operations += run.story.operations
            self.done["undecided"] += run.story.undecided
        if run.failure:
            self.failed.append(run)
            print(f"FAILED {run.kind} {run.seed}\n{run.failure}again: {run.command}", flush=True)
        if time.monotonic() - self.shown > SHOW_EVERY:
            self.show()

    def show(self) -> None:
        self.shown = time.monotonic()
        seconds = self.shown - self.began
        kinds = [kind for kind in (*KINDS, INCIDENT) if self.done[kind]]
        rate = sum(self.done[kind] for kind in kinds) / max(seconds, 0.001)
        counts = ", ".join(f"{self.done[kind]} {kind}" for kind in kinds)
        print(
            f"{seconds:6.0f} s  {counts}  {rate:.2f} seeds/s  "
            f"{sum(self.faults.values())} faults, {self.operations} operations, "
            f"{self.done['undecided']} undecided, {len(self.failed)} failed",
            flush=True,
        )


def soak(todo: Iterator[tuple[str, int]], *, jobs: int) -> list[Run]:
    """Run each kind and seed of ``todo`` on ``jobs`` processes; return what failed."""
    progress = Progress()
    with ProcessPoolExecutor(jobs, initializer=be_quiet) as pool:
        running = {pool.submit(play, *each) for each in islice(todo, jobs)}
        while running:
            done, running = wait(running, return_when=FIRST_COMPLETED)
            running |= {pool.submit(play, *each) for each in islice(todo, len(done))}
            for each in done:
                progress.add(each.result())
    progress.show()
    for kind, count in sorted(progress.faults.items()):
        print(f"        {count:7} {kind}")
    for run in progress.failed:
        print(f"failed: {run.command}")
    return progress.failed


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="soak", description=__doc__.split("\n")[0])
    parser.add_argument("--seconds", type=float, default=600.0)
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--seed", type=int, default=0, help="the first one")
    parser.add_argument("--nodes", type=int, metavar="SEED", help="only this node simulation")
    parser.add_argument("--agents", type=int, metavar="SEED", help="only this life of agents")
    parser.add_argument("--cores", type=int, metavar="SEED", help="only this core simulation")
    parser.add_argument("--incident", type=int, metavar="SEED", help="only this incident")
    parser.add_argument("--incidents", type=int, metavar="COUNT", help="only so many incidents")
    options = parser.parse_args(arguments)
    for kind in (*KINDS, INCIDENT):
        if (seed := getattr(options, kind)) is not None:
            be_quiet()
            run = play(kind, seed, verbose=True)
            print(run.failure or f"{kind} {seed} holds: {run.story or ''}")
            return 1 if run.failure else 0
    todo = seeds(options.seed, options.seconds)
    if options.incidents is not None:
        todo = ((INCIDENT, options.seed + number) for number in range(options.incidents))
    return 1 if soak(todo, jobs=options.jobs) else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
