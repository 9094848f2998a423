"""Copies the latest results of the benchmarks into the manual: ``python -m bench.pages``.

Each benchmark records its results under a name. A page has two markers around their place.
"""

from __future__ import annotations

import re
import shlex
import sys
from collections.abc import Mapping

from support.processes import REPOSITORY

from bench import report
from lictor import __version__

RESULTS = REPOSITORY / ".bench/results"
PAGES = [REPOSITORY / "docs/design" / name for name in ("bench.md", "bench-sidecars.md")]
PLACE = re.compile(r"(<!-- results: ([\w-]+) -->\n).*?(<!-- end -->)", re.DOTALL)
USUAL_CONDITIONS = re.compile(r"(?m)^Unless a result names other conditions, they were: (.*)$")
RATIO = re.compile(r"\b\d+\.\d+(?=x\b)")
TARGET = re.compile(r" \(target [^)]*\)")


def two_digits(ratio: float) -> str:
    """``ratio`` with two significant digits."""
    rounded = float(f"{ratio:.2g}")
    return f"{rounded:,.0f}" if rounded >= 10 else f"{rounded:#.2g}"


def table(rows: list[list[str]]) -> str:
    """A terminal's table for a page, which has no targets."""
    shown = [at for at, name in enumerate(rows[0]) if name not in {"target", "verdict"}]
    head, *rest = ([row[at] for at in shown] for row in rows)
    names = {"lictor": "Lictor", "consul": "Consul"}
    return report.markdown([[names.get(each, each) for each in head], *rest], {0})


def bullets(lines: list[str]) -> str:
    """As :func:`table`, for results that are sentences."""
    return "\n".join(f"- {TARGET.sub('', each).strip()}" for each in lines)


def record(name: str, results: str) -> None:
    """Keep ``results``, which are Markdown, with the version and the options of this run."""
    rounded = RATIO.sub(lambda ratio: two_digits(float(ratio[0])), results)
    options = f"; run with `{shlex.join(sys.argv[1:])}`" if sys.argv[1:] else ""
    RESULTS.mkdir(parents=True, exist_ok=True)
    conditions = f"Lictor {__version__}; {report.machine()}{options}."
    (RESULTS / f"{name}.md").write_text(f"{rounded}\n\n{conditions}")


def with_results(page: str, results: Mapping[str, str]) -> str:
    """``page`` with each of ``results`` in its place, less the conditions that the page states."""
    usual = f"\n\n{found[1]}" if (found := USUAL_CONDITIONS.search(page)) else ""

    def filled(place: re.Match[str]) -> str:
        begin, name, end = place.groups()
        if name not in results:
            return place[0]
        return f"{begin}\n{results[name].removesuffix(usual)}\n\n{end}"

    return PLACE.sub(filled, page)


if __name__ == "__main__":
    recorded = {each.stem: each.read_text() for each in RESULTS.glob("*.md")}
    if not recorded:
        sys.exit("bench.pages: no benchmark has run yet")
    for path in PAGES:
        path.write_text(with_results(path.read_text(), recorded))
