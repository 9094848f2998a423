"""Whether the leader is so far away that round trips cost a read more than CPU time does."""

from __future__ import annotations

from math import inf
from typing import Final

NEAR: Final = 0.01
"""Seconds within which a near leader confirms a read."""

MIN_SAMPLES: Final = 3
MEMORY: Final = 600.0
"""Seconds for which one quick confirmation counts on a busy agent, whose load is not distance."""

BUSY_READS: Final = 100
WINDOW: Final = 1.0
"""An agent is busy if more than ``BUSY_READS`` reads arrive in so many seconds of slow answers."""


class LeaderDistance:
    """An estimate from the durations of default reads and their confirmations."""

    def __init__(self) -> None:
        self.is_far = False
        self.measured_at = -inf
        self._near_at = self._busy_at = self._slow_since = self._window_end = -inf
        self._samples = self._reads = 0

    def count_read(self, now: float) -> None:
        """Count a default read that needs the leader."""
        if not self._samples or now > self._window_end:
            self._reads, self._window_end = 0, now + WINDOW
        self._reads += 1
        if self._reads > BUSY_READS:
            self._busy_at = now

    def record(self, *, began: float, now: float) -> None:
        """Record a confirmation that has just ended."""
        self.measured_at = now
        if not self._samples:
            self._slow_since = now
        self._samples += 1
        if now - began <= NEAR:
            self._near_at, self._samples = now, 0
        is_quiet = now > max(self._slow_since + WINDOW, self._busy_at + MEMORY)
        self.is_far = self._samples >= MIN_SAMPLES and (is_quiet or now > self._near_at + MEMORY)
