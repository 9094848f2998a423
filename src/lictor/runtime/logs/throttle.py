"""Throttles repeated log messages: the first at once, then one per period with a count."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from lictor.runtime.lru import LRUMap

PERIOD: Final = 1.0
"""Seconds between two log lines for the same message, by default."""
MAX_KEYS: Final = 1_024
"""The number of distinct messages tracked; the oldest is evicted beyond it."""


class LogThrottle:
    """Decides whether a repeated message is logged or suppressed."""

    def __init__(self, period: float = PERIOD) -> None:
        self._period = period
        self._logged: LRUMap[Hashable, tuple[float, int]] = LRUMap(MAX_KEYS)
        """For each message: when it was last logged, and how often it was suppressed since."""

    def due(self, key: Hashable, now: float) -> int:
        """How many occurrences to log now; 0 to suppress. ``now`` is monotonic, in seconds."""
        at, suppressed = self._logged.get(key, (float("-inf"), 0))
        if now - at < self._period:
            self._logged[key] = (at, suppressed + 1)
            return 0
        self._logged.put(key, (now, 0))
        return suppressed + 1
