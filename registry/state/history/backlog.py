"""Recording that has begun, and goes on with the next log entries.

A full history makes room for about 40,000 changes at a time. In one step, that would stop every
server at the same entry, for longer than the leader's lease.

Invariants
    I1  The work is done in its order, so the history does not depend on where it paused.
    I2  It is finished before anything reads the history (``State.history``).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from math import inf
from typing import Final

from lictor.registry.limits.budget import Budget

MAX_BATCHES: Final = 64
"""Batches of log entries that may wait. With more, all are recorded at once."""


class Backlog:
    """Each item of work yields how many changes it has gone through, where it may pause."""

    def __init__(self) -> None:
        self.work: deque[Iterator[int]] = deque()

    def advance(self, limit: float) -> bool:
        """Go through about ``limit`` changes; return whether any of the work has yielded."""
        work, has_yielded = self.work, False
        while work and (limit > 0 or len(work) > MAX_BATCHES):
            if (changes := next(work[0], None)) is None:
                work.popleft()
            else:
                limit, has_yielded = limit - changes, True
        return has_yielded

    def finish(self) -> None:
        """Do all the work. A reader's budget must not abort it."""
        with Budget(inf):
            self.advance(inf)
