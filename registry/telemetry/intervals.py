"""Per-interval deltas of counters and histograms, for Consul's JSON metrics format.

There is no background task: the first read after an interval's end closes it. An interval thus
lasts until it is read, and its rate covers all of that time.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from math import inf
from typing import NamedTuple, TypeAlias

from .collector import Cumulative
from .sinks import INTERVAL

Key: TypeAlias = tuple[str, tuple[tuple[str, str], ...]]


class Delta(NamedTuple):
    """The increase of one counter or histogram."""

    name: str
    labels: Mapping[str, str]
    is_distribution: bool
    times: int
    total: float
    rate: float
    """``total`` per second."""
    minimum: float
    maximum: float
    """With ``minimum``, the bounds of a histogram's values, estimated from its buckets."""


class Intervals:
    """The last closed interval; until there is one, all since ``began``, which is in seconds."""

    def __init__(self, began: float) -> None:
        self._since = began
        self._before: dict[Key, Cumulative] = {}
        self._closed: list[Delta] | None = None

    def last(self, counted: Iterable[Cumulative], *, now: float) -> list[Delta]:
        """The deltas of the last interval, given the totals ``counted`` at ``now``."""
        is_over = now // INTERVAL != self._since // INTERVAL
        if self._closed is not None and not is_over:
            return self._closed
        totals = {(one.name, tuple(one.labels.items())): one for one in counted}
        seconds = max(now - self._since, INTERVAL)
        found = (_grown(one, self._before.get(key), seconds) for key, one in totals.items())
        grown = [one for one in found if one is not None]
        if is_over:
            self._since, self._before, self._closed = now, totals, grown
        return grown


def _grown(now: Cumulative, before: Cumulative | None, seconds: float) -> Delta | None:
    times = int(now.times - (before.times if before else 0))
    if times <= 0:
        return None
    total = now.total - (before.total if before else 0)
    minimum = maximum = total / times
    if now.buckets and times > 1:
        old = before.buckets if before else {}
        added = {bound: count - old.get(bound, 0) for bound, count in now.buckets.items()}
        minimum = max((bound for bound, count in added.items() if not count), default=0.0)
        maximum = min(total, *(bound for bound, count in added.items() if count == times), inf)
    return Delta(
        now.name, now.labels, bool(now.buckets), times, total, total / seconds, minimum, maximum
    )
