"""A member's latest flushes and elections, which the cumulative metrics cannot date."""

from __future__ import annotations

from collections import deque
from typing import Final

WINDOW: Final = 300.0
"""Seconds for which an event is recent."""
FLUSHES: Final = 3
MAX_ELECTIONS: Final = 256


class RecentEvents:
    """Times are monotonic, in seconds."""

    def __init__(self) -> None:
        self.flushes: deque[tuple[float, float]] = deque(maxlen=FLUSHES)
        """The start and the end of each."""
        self.term = 0
        """The last term in which this process has known a leader."""
        self._elections: deque[float] = deque(maxlen=MAX_ELECTIONS)

    def note_leader(self, term: int, *, is_transfer: bool, now: float) -> None:
        """Record that a new ``term`` has a leader."""
        if self.term and not is_transfer:
            self._elections.append(now)
        self.term = term

    def elections(self, now: float) -> int:
        """How often a leader was recently replaced without having handed over."""
        return sum(now - at <= WINDOW for at in self._elections)

    def flush_seconds(self, now: float) -> float:
        """The fastest of the last flushes, so that one stall does not count; 0 with too few."""
        if len(self.flushes) < FLUSHES or now - self.flushes[-1][1] > WINDOW:
            return 0.0
        return min(end - start for start, end in self.flushes)
