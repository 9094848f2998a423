"""Per-interval deltas of counters and histograms, for Consul's JSON and its quantiles.

There is no background task: the first read after an interval's end closes it. An interval thus
lasts until it is read, and its rate covers all of that time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping
from typing import NamedTuple, TypeAlias

from .collector import Cumulative
from .distribution import Distribution
from .sinks import INTERVAL

Key: TypeAlias = tuple[str, bool, tuple[tuple[str, str], ...]]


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
    stddev: float
    """Like the two before, estimated from a histogram's buckets."""


class Intervals:
    """The last closed interval; until there is one, all since ``began``, which is in seconds."""

    def __init__(self, began: float) -> None:
        self._since = began
        self._before: dict[Key, Cumulative] = {}
        self._closed: list[Delta] | None = None
        self._scrapes: deque[tuple[float, dict[Key, Cumulative]]] = deque([(began, {})])
        """The timers at earlier calls of :meth:`recent`, half an interval apart or more."""

    def recent(self, timers: list[Cumulative], *, now: float) -> list[Distribution]:
        """The values of each of ``timers`` since the last call that is at least an interval ago.

        So a scraper sees all that happened since its last visit, and not only Consul's 10 seconds.
        """
        scrapes = self._scrapes
        while len(scrapes) > 1 and now - scrapes[1][0] >= INTERVAL:
            scrapes.popleft()
        if now - scrapes[-1][0] >= INTERVAL / 2:
            scrapes.append((now, {_key(one): one for one in timers}))
        return [_added(one, scrapes[0][1].get(_key(one))) for one in timers]

    def last(self, counted: Iterable[Cumulative], *, now: float) -> list[Delta]:
        """The deltas of the last interval, given the totals ``counted`` at ``now``."""
        is_over = now // INTERVAL != self._since // INTERVAL
        if self._closed is not None and not is_over:
            return self._closed
        totals = {_key(one): one for one in counted}
        seconds = max(now - self._since, INTERVAL)
        found = (_grown(one, self._before.get(key), seconds) for key, one in totals.items())
        grown = [one for one in found if one is not None]
        if is_over:
            self._since, self._before, self._closed = now, totals, grown
        return grown


def _key(one: Cumulative) -> Key:
    return one.name, one.buckets is None, tuple(one.labels.items())


def _added(now: Cumulative, before: Cumulative | None) -> Distribution:
    old, old_total = (before.buckets, before.total) if before else (None, 0.0)
    return Distribution(now.buckets or {}, old or {}, now.total - old_total)


def _grown(now: Cumulative, before: Cumulative | None, seconds: float) -> Delta | None:
    times = int(now.times - (before.times if before else 0))
    if times <= 0:
        return None
    total = now.total - (before.total if before else 0)
    spread = (total / times, total / times, 0.0)
    if now.buckets is not None:
        values = _added(now, before)
        spread = (values.quantile(0), values.quantile(1), values.stddev())
    return Delta(
        now.name, now.labels, now.buckets is not None, times, total, total / seconds, *spread
    )
