"""Exponential backoff. Delays are in seconds; callers add their own jitter, and do the waiting."""

from __future__ import annotations

from typing import Final

_MAX_DOUBLINGS: Final = 64
"""Reaches any limit, and keeps the power from overflowing after long outages."""


def backoff_delay(retries: int, first: float, limit: float) -> float:
    """The delay after ``retries`` earlier ones: ``first``, doubled each time, at most ``limit``."""
    return min(first * 2.0 ** min(retries, _MAX_DOUBLINGS), limit)


class Backoff:
    """The delays of one retry loop, from ``first`` up to ``limit``."""

    def __init__(self, first: float, limit: float) -> None:
        self._first = first
        self._limit = limit
        self._retries = 0

    @property
    def delay(self) -> float:
        """What :meth:`next` will return."""
        return backoff_delay(self._retries, self._first, self._limit)

    def next(self) -> float:
        """Count a failure, and return the delay before its retry."""
        delay = self.delay
        self._retries += 1
        return delay

    def reset(self) -> None:
        """Start again from the first delay, after a success."""
        self._retries = 0
