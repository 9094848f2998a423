"""Latency histograms, and the percentiles that are read from them. Pure.

There are two resolutions. The 15 *coarse* buckets are those of the proxies' metrics, and every
report has them. Each is divided into *fine* buckets, which a report may leave out.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import pairwise
from math import ceil, log, sqrt
from operator import itemgetter
from typing import Final, NamedTuple, TypeAlias

from lictor.connect.records import Record

LATENCY_BOUNDS: Final = (
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
)  # fmt: skip
"""Upper bounds of the coarse buckets, in seconds. One more bucket has no bound."""

MAX_RATIO: Final = 1.15
"""Of a fine bucket's two bounds; so their geometric mean is within 7.3 % of any value in it."""


def _divided(lower: float, upper: float) -> list[float]:
    steps = ceil(log(upper / lower, MAX_RATIO))
    return [*(lower * (upper / lower) ** (step / steps) for step in range(1, steps)), upper]


_ENDS: Final = (0.00005, *LATENCY_BOUNDS, 600.0)

FINE_BOUNDS: Final = (_ENDS[0], *(bound for ends in pairwise(_ENDS) for bound in _divided(*ends)))
"""Upper bounds of the fine buckets; they are part of the API. One more bucket has no bound."""

_STARTS: Final = (
    0,
    *(bisect_left(FINE_BOUNDS, it) + 1 for it in LATENCY_BOUNDS),
    len(FINE_BOUNDS) + 1,
)
"""The first fine bucket of each coarse one, and the number of fine buckets."""

Range: TypeAlias = tuple[float, float | None]
"""From and to how many seconds; ``None`` has no bound."""


class FineLatencies(Record, frozen=True, kw_only=True):
    """Requests per bucket of :data:`FINE_BOUNDS`, without the empty ones at both ends."""

    first: int
    """The number of the first bucket in ``Counts``, from 0."""
    counts: tuple[int, ...]
    """Requests per bucket. The bounds rise from 50 microseconds to 10 minutes, by at most 15%
    each.
    """

    @property
    def is_valid(self) -> bool:
        """Whether its buckets exist."""
        return 0 <= self.first <= self.first + len(self.counts) <= _STARTS[-1]


class Percentile(NamedTuple):
    """An estimate in seconds; ``None`` without requests."""

    value: float | None
    range: Range | None = None
    """Set if no more is known than this, and ``value`` may be far off."""


def trimmed(counts: Sequence[int]) -> FineLatencies | None:
    """The counts of all fine buckets in their short form; ``None`` if all are 0."""
    used = [position for position, count in enumerate(counts) if count]
    if not used:
        return None
    return FineLatencies(first=used[0], counts=tuple(counts[used[0] : used[-1] + 1]))


def summed(parts: Iterable[FineLatencies | None]) -> FineLatencies | None:
    """The sum of ``parts``."""
    return trimmed(expanded(parts))


def expanded(parts: Iterable[FineLatencies | None]) -> list[int]:
    """The sum of ``parts``, as the counts of all fine buckets."""
    total = [0] * _STARTS[-1]
    for part in parts:
        if part is not None and part.is_valid:
            for position, count in enumerate(part.counts, part.first):
                total[position] += count
    return total


def coarse(counts: Sequence[int]) -> tuple[int, ...]:
    """The counts of all coarse buckets, from those of all fine ones."""
    return tuple(sum(counts[start:end]) for start, end in pairwise(_STARTS))


def estimate(latencies: Sequence[int], fine: FineLatencies | None, share: float) -> Percentile:
    """The latency below which ``share`` of the requests fall; ``latencies`` are coarse."""
    rank = ceil(round(share * sum(latencies), 6))
    if not rank:
        return Percentile(None)
    bucket, rank = _bucket_of(latencies, rank)
    if fine is not None and bucket + 1 < len(_STARTS):
        counts = expanded([fine])[_STARTS[bucket] : _STARTS[bucket + 1]]
        if sum(counts) == latencies[bucket]:  # else some reports had no fine buckets
            lower, upper = _range(FINE_BOUNDS, _STARTS[bucket] + _bucket_of(counts, rank)[0])
            if upper is None:
                return Percentile(lower, (lower, None))
            return Percentile(_middle(lower, upper))
    return Percentile(percentile(latencies, share), _range(LATENCY_BOUNDS, bucket))


def fine_percentile(counts: Sequence[tuple[int, int]], share: float) -> float | None:
    """As :func:`estimate`, from pairs of a fine bucket and a count. A bucket may repeat."""
    total = sum(map(itemgetter(1), counts))
    slower = total - ceil(round(share * total, 6))
    for bucket, count in sorted(counts, reverse=True):
        if (slower := slower - count) < 0:
            lower, upper = _range(FINE_BOUNDS, bucket)
            return lower if upper is None else _middle(lower, upper)
    return None


def _middle(lower: float, upper: float) -> float:
    return round(sqrt(lower * upper) or upper / 2, 6)


def _bucket_of(counts: Sequence[int], rank: int) -> tuple[int, int]:
    """The bucket of the request with this rank, from 1, and its rank within that bucket."""
    for position, count in enumerate(counts[:-1]):
        if rank <= count:
            return position, rank
        rank -= count
    return len(counts) - 1, rank


def _range(bounds: Sequence[float], bucket: int) -> Range:
    lower = bounds[min(bucket, len(bounds)) - 1] if bucket else 0.0
    return lower, bounds[bucket] if bucket < len(bounds) else None


def percentile(latencies: Sequence[int], share: float) -> float | None:
    """The latency below which ``share`` of the requests fall; ``None`` without requests.

    It is interpolated within its coarse bucket, like ``histogram_quantile`` of Prometheus.
    """
    rank, lower = share * sum(latencies), 0.0
    if not rank:
        return None
    for count, upper in zip(latencies, LATENCY_BOUNDS, strict=False):
        if rank <= count:
            return round(lower + (upper - lower) * rank / count, 6)
        rank, lower = rank - count, upper
    return lower
