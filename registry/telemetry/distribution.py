"""Estimates the values that a histogram has counted within an interval. Pure."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping
from itertools import accumulate
from math import ceil, inf, nan, sqrt


class Distribution:
    """The values between the counts ``before`` and ``now``, whose exact sum is ``total``.

    Each is taken to be its bucket's bound, less the same share for all, so that the sum is right.
    """

    def __init__(
        self, now: Mapping[float, float], before: Mapping[float, float], total: float
    ) -> None:
        added = {bound: round(now[bound] - before.get(bound, 0)) for bound in sorted(now)}
        added = {bound: count for bound, count in added.items() if count > 0}
        bounded = sum(bound * count for bound, count in added.items() if bound < inf)
        scale = total / bounded if bounded and inf not in added else 1.0
        self._counts = list(added.values())
        self._ranks = list(accumulate(self._counts))
        self._values = [
            bound * scale
            if bound < inf
            else max((total - bounded) / count, total / self._ranks[-1])
            for bound, count in added.items()
        ]
        self.times = sum(self._counts)

    def quantile(self, share: float) -> float:
        """The lowest value that ``share`` of them do not exceed; NaN if there are none."""
        if not self.times:
            return nan
        return self._values[bisect_left(self._ranks, ceil(share * self.times))]

    def stddev(self) -> float:
        """The standard deviation of a sample; 0 for fewer than two values."""
        if self.times < 2:
            return 0.0
        weighted = list(zip(self._values, self._counts, strict=True))
        mean = sum(value * count for value, count in weighted) / self.times
        return sqrt(sum((value - mean) ** 2 * n for value, n in weighted) / (self.times - 1))

    def spread(self, limit: int) -> list[float]:
        """All values or, if there are more than ``limit``, that many of evenly spaced ranks."""
        count = min(self.times, limit)
        return [self.quantile((each + 0.5) / count) for each in range(count)]
