"""Compares a finished run of the suite with the baseline."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

import msgspec

from bench import report
from bench.baseline import Baseline, Entry
from bench.results import Result


class Outcome(msgspec.Struct, frozen=True):
    """What one program produced."""

    program: str
    results: list[Result]
    error: str = ""
    rows: str = ""
    """A regular expression for the rows that it had to measure."""


class Run(msgspec.Struct, frozen=True):
    """A run of the suite. A quick run has other sizes, so its ratios are not compared."""

    machine: str
    is_quick: bool
    outcomes: list[Outcome]


def guarded(run: Run, baseline: Baseline) -> Iterator[tuple[str, str, Entry, Result | None]]:
    """Program, name, entry and result of each row of ``baseline`` that ``run`` had to measure."""

    def key(name: str) -> str:
        return re.sub(r"\b\d[\d,]*", "N", name) if run.is_quick else name  # names contain sizes

    for outcome in run.outcomes:
        found = {key(result.name): result for result in outcome.results}
        found |= {result.name: result for result in outcome.results}
        for name, entry in baseline.get(outcome.program, {}).items():
            if re.search(outcome.rows, name):
                yield outcome.program, name, entry, found.get(name) or found.get(key(name))


def errors(run: Run, baseline: Baseline) -> list[str]:
    """The programs that failed, and the guarded rows that have no ratio."""
    found = [f"{each.program}: {each.error}" for each in run.outcomes if each.error]
    for program, name, _, result in guarded(run, baseline):
        if result is None:
            found.append(f"{program}: {name}: the row is missing")
        elif result.ratio is None:
            found.append(f"{program}: {name}: Lictor or its peer has no figure")
    return found


def regressions(run: Run, baseline: Baseline) -> list[str]:
    """The rows whose ratio fell by more than their noise."""
    if run.is_quick:
        return []
    return [
        f"{program}: {name}: fell from {times(entry.ratio)} to {times(result.ratio)}, "
        f"below the floor of {times(entry.floor)}"
        for program, name, entry, result in guarded(run, baseline)
        if result and result.ratio is not None and entry.floor and result.ratio < entry.floor
    ]


def recorded(runs: Sequence[Run], baseline: Baseline) -> Baseline:
    """``baseline`` with the ratios of ``runs``, which have no errors."""
    ratios: dict[tuple[str, str], list[float]] = {}
    for run in runs:
        for program, name, _, result in guarded(run, baseline):
            ratios.setdefault((program, name), []).append(result.ratio)
    updated = {program: dict(entries) for program, entries in baseline.items()}
    for (program, name), each in ratios.items():
        updated[program][name] = baseline[program][name].updated(each)
    return updated


def times(ratio: float | None) -> str:
    return "-" if ratio is None else f"{float(f'{ratio:.3g}'):,g}x"


def summary(run: Run, baseline: Baseline) -> str:
    """A table of every row that is guarded or has a goal."""
    entries = {(program, result): entry for program, _, entry, result in guarded(run, baseline)}
    rows = [["program", "row", "ratio", "recorded", "floor", "goal", ""]]
    for outcome in run.outcomes:
        for result in outcome.results:
            entry = entries.get((outcome.program, result))
            if entry or result.goal:
                ratios = map(times, (result.ratio, entry and entry.ratio, entry and entry.floor))
                mark = "MISSED" if result.is_missed else ""
                rows.append([outcome.program, result.name, *ratios, result.goal, mark])
    return report.aligned(rows, {0, 1, 5, 6})
