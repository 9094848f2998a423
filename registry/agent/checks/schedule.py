"""Decides which checks run next. Pure."""

from __future__ import annotations

from math import ceil, inf
from typing import Final

from sortedcontainers import SortedList

MIN_INTERVAL: Final = 1.0
"""Seconds; a shorter interval is raised to it."""

BATCH_SIZE: Final = 30
"""Limit on the checks that start together, so that a request never waits for more."""

TICK: Final = 0.05
"""Seconds. Checks that are due within one tick start together, which saves CPU time."""

NEW_BURST: Final = 40
NEW_PER_SECOND: Final = 200
"""Up to ``NEW_BURST`` new checks run at once, and further ones at this rate."""

FIRST_RETRY: Final = 0.5
"""Seconds."""


def early_retry(started_at: float, now: float) -> float:
    """When to probe again a program that may still be starting: at twice its age."""
    return now + max(now - started_at, FIRST_RETRY)


class Schedule:
    """The checks that wait for their next run, by ID.

    A new check does not wait for its time. The newest goes first, so that a thousand others do not
    hold it back; those run at their own time at the latest.
    """

    def __init__(self) -> None:
        self._times: dict[str, float] = {}
        self._by_time: SortedList[tuple[float, str]] = SortedList()
        self._new: dict[str, None] = {}
        self._next_new_at = -inf

    def __contains__(self, check_id: str) -> bool:
        return check_id in self._times

    def put(self, check_id: str, due: float, *, is_new: bool = False) -> None:
        """Let a check wait for the instant ``due``, in place of an earlier one."""
        self.remove(check_id)
        self._times[check_id] = due
        self._by_time.add((due, check_id))
        if is_new:
            self._new[check_id] = None

    def remove(self, check_id: str) -> None:
        """Forget a check, if it waits."""
        due = self._times.pop(check_id, None)
        if due is not None:
            self._by_time.remove((due, check_id))
            self._new.pop(check_id, None)

    def take(self, now: float) -> list[str]:
        """Remove and return the next batch. New checks get at most half of a full one."""
        batch: list[str] = []
        while len(batch) < BATCH_SIZE:
            is_due = bool(self._by_time) and self._by_time[0][0] <= now
            has_room = not is_due or len(batch) < BATCH_SIZE // 2
            if self._new and self._next_new_at <= now and has_room:
                earliest = now - NEW_BURST / NEW_PER_SECOND
                self._next_new_at = max(self._next_new_at, earliest) + 1 / NEW_PER_SECOND
                batch.append(self._new.popitem()[0])
            elif is_due:
                batch.append(self._by_time[0][1])
            else:
                break
            self.remove(batch[-1])
        return batch

    def next_time(self) -> float:
        """The instant at which to take the next batch; infinite if no check waits."""
        if not self._by_time:
            return inf
        due = min(self._by_time[0][0], self._next_new_at if self._new else inf)
        return max(ceil(due / TICK) * TICK, due)
