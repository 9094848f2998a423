"""The table, and the verdicts in it."""

from __future__ import annotations

import os
import platform
import sysconfig
from statistics import median

import msgspec

from bench.load import Measured
from bench.rows import Row

CEILING = "ceiling"
"""The side that is no server, but the most that the load generator takes."""


class Line(msgspec.Struct, frozen=True):
    """One row's medians for both sides, by name; a side that was not measured is missing.

    For ``memory`` the rate is bytes, for ``start`` seconds.
    """

    row: Row
    sides: dict[str, Measured]

    def ratio(self) -> float | None:
        """How many times better ours is; ``None`` without a peer."""
        if "consul" not in self.sides or "lictor" not in self.sides:
            return None
        ours, theirs = self.sides["lictor"].rate, self.sides["consul"].rate
        if not ours or not theirs:
            return None
        less = self.row.kind in {"memory", "start"} or self.row.unit
        return theirs / ours if less else ours / theirs

    def has_errors(self) -> bool:
        """Whether a request failed, or a count that must be zero is not."""
        is_broken = self.row.at_most == 0 and self.verdict() == "short"
        return is_broken or any(side.errors for side in self.sides.values())

    def verdict(self) -> str:
        """``ok`` or ``short`` against the target; ``-`` where there is none to hold."""
        if self.row.at_most is not None:
            return "ok" if self.sides["lictor"].rate <= self.row.at_most else "short"
        if self.row.target is None:
            return "-"
        if self.row.kind == "memory":
            return "ok" if self.sides["lictor"].rate <= self.row.target else "short"
        ratio = self.ratio()
        if ratio is None:
            return "-"
        return "ok" if ratio >= self.row.target else "short"


def spread(figures: list[float]) -> str:
    """How far the lowest and the highest are from the median, to follow that in a cell."""
    if len(figures) < 2 or not (usual := median(figures)):
        return ""
    return f" (-{100 - 100 * min(figures) / usual:.0f} +{100 * max(figures) / usual - 100:.0f} %)"


def middle(runs: list[Measured]) -> Measured:
    """The median of every number over ``runs``; errors are added up."""
    return Measured(
        median(run.rate for run in runs),
        median(run.p50 for run in runs),
        median(run.p99 for run in runs),
        sum(run.errors for run in runs),
        median(run.cost for run in runs),
        spread([run.rate for run in runs]),
    )


def cells(line: Line, side: str) -> list[str]:
    measured = line.sides.get(side)
    if measured is None:
        return ["-", "-", "-"]
    if line.row.kind == "memory":
        return [f"{measured.rate / 1e6:.0f} MB{measured.spread}", "", ""]
    if line.row.kind == "start":
        return [f"{measured.rate:.2f} s{measured.spread}", "", ""]
    if line.row.kind == "figure":
        return [formatted(measured.rate, line.row.unit) + measured.spread, "", ""]
    mark = f" ({measured.errors} errors)" if measured.errors else ""
    rate = f"{measured.rate:,.0f}/s{measured.spread}{mark}"
    return [rate, in_ms(measured.p50), in_ms(measured.p99)]


def formatted(figure: float, unit: str) -> str:
    """A figure with its unit."""
    if unit == "B":
        return f"{figure / 1000:.1f} kB" if figure < 1e6 else f"{figure / 1e6:.1f} MB"
    if unit == "s":
        return in_ms(figure) if figure < 1 else f"{figure:.2f} s"
    if unit == "count":
        return f"{figure:,.0f}"
    return f"{figure:.2%} of a core" if unit == "share" else f"{figure:,.0f}/s"


def in_ms(seconds: float) -> str:
    return f"{seconds * 1e3:.2f} ms"


def target_of(row: Row) -> str:
    if row.at_most is not None:
        return f"<= {formatted(row.at_most, row.unit)}"
    if row.target is None:
        return ""
    return f"<= {row.target / 1e6:.0f} MB" if row.kind == "memory" else f">= {row.target:.3g}x"


HEAD = [
    "", "lictor", "p50", "p99", "consul", "p50", "p99", "ratio", "target", "verdict",
    CEILING, "processor time",
]  # fmt: skip
WORDS = {0, 8, 9}
"""Columns that are read, not compared."""


def costs(line: Line) -> str:
    """What one request costs each side: the load generator has no part in that."""
    ours, theirs = (
        line.sides[side].cost if side in line.sides else 0.0 for side in ("lictor", "consul")
    )
    if not ours:
        return ""
    beside = f" : {theirs * 1e6:,.0f} us, {theirs / ours:.1f}x" if theirs else " us"
    return f"{ours * 1e6:,.0f}{beside}"


def most(line: Line) -> str:
    """The rate and the ratio that a server has which does nothing."""
    ceiling, theirs = line.sides.get(CEILING), line.sides.get("consul")
    if ceiling is None:
        return ""
    ratio = f", {ceiling.rate / theirs.rate:.2f}x" if theirs and theirs.rate else ""
    return f"{ceiling.rate:,.0f}/s{ratio}"


def table(lines: list[Line]) -> list[list[str]]:
    """The cells, head first."""
    rows = [HEAD]
    for line in lines:
        ratio = line.ratio()
        rows.append(
            [
                line.row.name,
                *cells(line, "lictor"),
                *cells(line, "consul"),
                f"{ratio:.2f}x" if ratio is not None else "-",
                target_of(line.row),
                line.verdict(),
                most(line),
                costs(line),
            ]
        )
    return rows


def aligned(rows: list[list[str]], words: set[int]) -> str:
    """For a terminal: the columns ``words`` to the left, numbers to the right."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return "\n".join(
        "  ".join(
            cell.ljust(width) if column in words else cell.rjust(width)
            for column, (cell, width) in enumerate(zip(row, widths, strict=True))
        ).rstrip()
        for row in rows
    )


def as_text(lines: list[Line]) -> str:
    return aligned(table(lines), WORDS)


def as_markdown(lines: list[Line]) -> str:
    """For bench.md: a table of the loads and one of the other figures, without targets."""
    return page_tables(table(lines)[1:])


def page_tables(rows: list[list[str]]) -> str:
    """As :func:`as_markdown`, from the rows of :func:`table`."""
    loads = [["", "Lictor", "Consul", "ratio", "p50, ms", "p99, ms", "CPU, µs"]]
    figures = [["", "Lictor", "Consul", "ratio"]]
    for name, ours, our_p50, our_p99, theirs, their_p50, their_p99, ratio, *_, cost in rows:
        row = [name, ours, theirs, ratio]
        if our_p50 or cost:
            latencies = [(our_p50, their_p50), (our_p99, their_p99)]
            row += [" : ".join(pair).replace(" ms", "") if pair[0] else "" for pair in latencies]
            loads.append([*row, cost.partition(" us")[0]])
        else:
            figures.append(row)
    return "\n\n".join(markdown(each, {0}) for each in (loads, figures) if len(each) > 1)


def markdown(rows: list[list[str]], words: set[int]) -> str:
    """As :func:`aligned`, for a document."""
    head, *rest = rows
    rule = ["---" if column in words else "---:" for column in range(len(head))]
    return "\n".join("| " + " | ".join(row) + " |" for row in [head, rule, *rest])


def optimizations(configure_arguments: str) -> str:
    """How a Python was optimized, going by the arguments of its ``configure``."""
    options = {"--enable-optimizations": "PGO", "--with-lto": "LTO"}
    found = [name for option, name in options.items() if option in configure_arguments]
    return f"optimized with {' and '.join(found)}" if found else "not optimized"


def machine() -> str:
    """The machine and the build of this Python, which also runs Lictor."""
    build = optimizations(sysconfig.get_config_var("CONFIG_ARGS") or "")
    return (
        f"{os.cpu_count()} CPUs, {platform.system()} {platform.release()}, "
        f"Python {platform.python_version()} ({build})"
    )
