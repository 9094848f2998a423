"""Whether the leader is so far away that round trips cost a read more than CPU time does."""

from __future__ import annotations

from math import inf
from typing import Final

NEAR: Final = 0.01
"""Seconds within which a near leader confirms a read."""

MIN_SAMPLES: Final = 3
MEMORY: Final = 600.0
"""Seconds for which one quick confirmation counts, so that load is not taken for distance."""


class LeaderDistance:
    """An estimate from the durations of default reads and their confirmations."""

    def __init__(self) -> None:
        self.is_far = False
        self.measured_at = -inf
        self._near_at = -inf
        self._samples = 0

    def record(self, *, began: float, now: float) -> None:
        """Record a confirmation that has just ended."""
        self.measured_at = now
        self._samples += 1
        if now - began <= NEAR:
            self._near_at, self._samples = now, 0
        self.is_far = self._samples >= MIN_SAMPLES and now > self._near_at + MEMORY
