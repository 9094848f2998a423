"""The recorded ratios in ``baseline.toml``: reading, updating and writing them."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from statistics import median_low
from typing import Annotated

import msgspec

PATH = Path(__file__).with_suffix(".toml")

MAX_NOISE = 0.3
"""Below a third, so that 1.5 times the time is a regression in every row."""

MARGIN = 1.5
"""The noise as a multiple of the observed spread, which a few runs underestimate."""

HEADER = """\
# The rows that `make bench` guards, by program. `ratio` is how many times better Lictor is than
# Consul, and a run fails below ratio * (1 - noise). `make bench ARGS=--record` rewrites this file.
# To guard another row, add `"its name" = {}` and record. See docs/design/bench.md.
"""


class Entry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A guarded row. It has no ratio until it is first recorded."""

    ratio: Annotated[float, msgspec.Meta(gt=0)] | None = None
    noise: Annotated[float, msgspec.Meta(ge=0, le=MAX_NOISE)] = 0.2

    @property
    def floor(self) -> float | None:
        return None if self.ratio is None else self.ratio * (1 - self.noise)

    def updated(self, ratios: Sequence[float]) -> Entry:
        """With the median of ``ratios``, and more noise if their spread requires it."""
        spread = 1 - min(ratios) / max(ratios)
        noise = min(MAX_NOISE, max(self.noise, round(MARGIN * spread, 2)))
        return Entry(float(f"{median_low(ratios):.3g}"), noise)


Baseline = dict[str, dict[str, Entry]]
"""By program, then by row."""


def load() -> Baseline:
    return msgspec.toml.decode(PATH.read_bytes(), type=Baseline)


def save(baseline: Baseline) -> None:
    text = HEADER
    for program, entries in baseline.items():
        text += f"\n[{program}]\n"
        for name, entry in entries.items():
            ratio = "" if entry.ratio is None else f"ratio = {entry.ratio}, "
            text += f"{json.dumps(name)} = {{ {ratio}noise = {entry.noise} }}\n"
    PATH.write_text(text)
