"""A histogram in plain numbers, for loops too hot for the locks of a metrics library."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import accumulate
from typing import Final

_STEPS: Final = (10, 11, 12, 14, 16, 18, 20, 22, 25, 27, 30, 35, 40, 45, 50, 55, 60, 70, 80, 90)

FINE: Final = (0.0, *(float(f"{step}e{power}") for power in range(-8, 4) for step in _STEPS))
"""Bounds from 0.0000001 to 90,000, at most 17 % apart: close enough to compute quantiles."""


class Buckets:
    """Counts each value in the first of the ascending ``bounds`` that it does not exceed."""

    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float] = FINE) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        """By bucket, not cumulative; the last bucket has no bound."""
        self.total = 0.0

    def observe(self, value: float, times: int = 1) -> None:
        """Count a value, in the unit of the bounds."""
        self.counts[bisect_left(self.bounds, value)] += times
        self.total += value * times


class Stopwatch:
    """Times blocks of code by the clock ``now``."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.seconds = Buckets()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Count the block's duration, also if it raises."""
        began = self._now()
        try:
            yield
        finally:
            self.seconds.observe(self._now() - began)


def cumulated(bounds: Sequence[float], counts: Sequence[int]) -> list[tuple[str, float]]:
    """Cumulative Prometheus buckets: each ``le`` label with its count."""
    labels = [*(str(float(bound)) for bound in bounds), "+Inf"]
    return list(zip(labels, accumulate(counts), strict=True))
