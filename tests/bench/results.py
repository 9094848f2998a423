"""How a benchmark program passes its results to ``bench.suite``.

A program's exit code is nonzero only after an error or a broken promise of the manual. It submits
its ratios and goals here.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from bench import report

VARIABLE = "LICTOR_BENCH_RESULTS"
"""Names the file that collects the results. It is unset if a program runs on its own."""


class Result(msgspec.Struct, frozen=True):
    """One row of a program. A ratio above 1 means that Lictor is better than its peer."""

    name: str
    ratio: float | None = None
    goal: str = ""
    is_missed: bool = False


def submit(results: Iterable[Result]) -> None:
    if path := os.environ.get(VARIABLE):
        with Path(path).open("ab") as file:
            file.write(msgspec.json.Encoder().encode_lines(results))


def read(path: Path) -> list[Result]:
    return msgspec.json.Decoder(Result).decode_lines(path.read_bytes())


def goal(name: str, bound: str, *, is_met: bool) -> None:
    """Print and submit a goal that is not a row of a table."""
    print(f"{name}; goal {bound}: {'met' if is_met else 'MISSED'}", flush=True)
    submit([Result(name, goal=bound, is_missed=not is_met)])


def of_lines(lines: Iterable[report.Line], prefix: str = "") -> Iterator[Result]:
    """The rows of a table. "the same" in a name is replaced, so that names are unique."""
    subject = ""
    for line in lines:
        head, colon, rest = line.row.name.partition(":")
        subject = subject if head == "the same" else head
        name = f"{prefix}{subject}{colon}{rest}"
        yield Result(name, line.ratio(), report.target_of(line.row), line.verdict() == "short")
