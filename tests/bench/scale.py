"""Benchmarks with many watchers, instances, checks and agents: their figures as rows of the table.

Each is a benchmark of its own, which prints more when it is run by itself (``python -m
bench.watchers``); here it runs in a process of its own, and its outcome becomes lines.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import msgspec

from bench import fleet, watchers
from bench.checks import LATE
from bench.load import Measured
from bench.report import Line
from bench.rows import Row

LIMIT = 900.0
"""Seconds after which a benchmark is given up."""

RATE, P50, P99 = range(3)
"""The figures of a kind of read, in this order."""

Sides = dict[str, float]
"""A number for each side that was measured."""


class Figure(msgspec.Struct, frozen=True):
    """One row, and where an outcome has its numbers."""

    row: Row
    read: Callable[[Any], Sides]


class Benchmark(msgspec.Struct, frozen=True, kw_only=True):
    """A benchmark and what of it belongs into the table."""

    module: str
    quick: tuple[str, ...]
    """Arguments for a look."""
    figures: tuple[Figure, ...]


def figure(name: str, unit: str, read: Callable[[Any], Sides], **limits: float) -> Figure:
    return Figure(Row(name=name, kind="figure", unit=unit, **limits), read)  # type: ignore[arg-type]


def ours(member: str) -> Callable[[Any], Sides]:
    """A number that only our side has."""
    return lambda outcome: {"lictor": outcome[member]}


def both(member: str) -> Callable[[Any], Sides]:
    """A number of each side."""
    return lambda outcome: {side: result[member] for side, result in outcome.items()}


def reads(path: str, which: int = RATE) -> Callable[[Any], Sides]:
    """How many reads of ``path`` a second each side answers, or how long they take."""
    return lambda outcome: {side: result["reads"][path][which] for side, result in outcome.items()}


BENCHMARKS = (
    Benchmark(
        module="bench.watchers",
        quick=("--watchers", "500", "--others", "500"),
        figures=(
            figure(
                "memory of a blocking query",
                "B",
                ours("bytes_per_watcher"),
                at_most=watchers.MAX_BYTES,
            ),
            figure("a change reaches all watchers", "s", ours("last"), at_most=watchers.WITHIN),
        ),
    ),
    Benchmark(
        module="bench.catalog",
        quick=("--instances", "1000", "--services", "100", "--nodes", "100", "--seconds", "1"),
        figures=(
            figure("registrations", "", both("registrations")),
            figure("memory of an instance", "B", both("bytes_per_instance")),
            figure("health, among 20,000 instances", "", reads("health of all services in turn")),
            figure(
                "health, among 20,000 instances: p50",
                "s",
                reads("health of all services in turn", P50),
            ),
            figure(
                "health, among 20,000 instances: p99",
                "s",
                reads("health of all services in turn", P99),
            ),
            figure("catalog services, with 20,000 instances", "", reads("catalog services")),
        ),
    ),
    Benchmark(
        module="bench.checks",
        quick=("--checks", "500", "--seconds", "5"),
        figures=(
            figure("event loop delay with 5,000 checks, p99", "s", ours("slow"), at_most=LATE),
            figure("processor time of the checks", "share", ours("cpu")),
        ),
    ),
    Benchmark(
        module="bench.check_rounds",
        quick=("--checks", "200", "--seconds", "4"),
        figures=(
            figure("CPU time of a round of 2,000 HTTP checks", "s", both("round_cpu")),
            figure("a registration beside them, on a quarter core", "s", both("slowest_call")),
        ),
    ),
    Benchmark(
        module="bench.fleet",
        quick=("--agents", "10", "--ended", "2", "--idle", "5"),
        figures=(
            figure(
                "processor time of an idle agent",
                "share",
                ours("idle_cpu"),
                at_most=fleet.MAX_IDLE_CPU,
            ),
            figure("memory per agent, with 100 in one process", "B", ours("bytes_per_agent")),
            figure("until 20 failed agents of 100 are detected", "s", ours("all_seen")),
        ),
    ),
)


def outcome_of(benchmark: Benchmark, *, quick: bool) -> Mapping[str, Any] | None:
    """The benchmark's result; ``None`` if it failed, which it reported on stderr."""
    with tempfile.TemporaryDirectory() as directory:
        outcome_file = Path(directory) / "outcome.json"
        words = [sys.executable, "-m", benchmark.module, "--json", str(outcome_file)]
        subprocess.run(
            [*words, *(benchmark.quick if quick else ())],
            check=False,  # a missed target may end it with 1, and shows in the table
            timeout=LIMIT,
            stdout=subprocess.DEVNULL,
        )
        found: Mapping[str, Any] | None = (
            json.loads(outcome_file.read_bytes()) if outcome_file.exists() else None
        )
        return found


def lines_of(benchmark: Benchmark, outcome: Mapping[str, Any]) -> list[Line]:
    """``outcome`` as lines of the table."""
    return [
        Line(
            each.row,
            {side: Measured(number, 0.0, 0.0) for side, number in each.read(outcome).items()},
        )
        for each in benchmark.figures
    ]


def selected(only: str) -> list[Benchmark]:
    """The benchmarks of which a row's name matches ``only``."""
    names = ((benchmark, [each.row.name for each in benchmark.figures]) for benchmark in BENCHMARKS)
    return [
        benchmark
        for benchmark, rows in names
        if any(re.search(only, name, re.IGNORECASE) for name in rows)
    ]


def run(*, only: str, quick: bool) -> tuple[list[Line], list[str]]:
    """The lines of every benchmark that is wanted, and the modules that gave no result."""
    lines, unfinished = [], []
    for benchmark in selected(only):
        print(f"  {benchmark.module} ...", file=sys.stderr, flush=True)
        try:
            outcome = outcome_of(benchmark, quick=quick)
        except subprocess.TimeoutExpired as error:
            print(f"  {benchmark.module}: {error}", file=sys.stderr)
            outcome = None
        if outcome is None:
            print(f"  {benchmark.module}: no result", file=sys.stderr)
            unfinished.append(benchmark.module)
        else:
            lines += lines_of(benchmark, outcome)
    return lines, unfinished
