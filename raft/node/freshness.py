"""Staleness of a follower's state. No I/O: time comes in as ``now``.

Contact with the leader is not enough: a follower that has a full disk or is catching up receives
every heartbeat. Its state is as old as the last message whose commit index it has applied.
"""

from __future__ import annotations

from math import inf

from lictor.raft.config import UNKNOWN_AGE


class Freshness:
    """The last time at which the member is known to have applied everything committed."""

    def __init__(self) -> None:
        self._current_at = -inf
        self._awaited: tuple[int, float] | None = None
        """A commit index that is not applied yet, and when it was received."""

    def observe(self, commit: int, *, applied: int, now: float) -> None:
        """Record the leader's commit index."""
        self._settle(applied)
        if commit <= applied:
            self._current_at, self._awaited = now, None
        elif self._awaited is None:
            self._awaited = (commit, now)

    def confirm(self, at: float) -> None:
        """Record that the member itself was the leader at ``at``."""
        self._current_at = max(self._current_at, at)

    def age(self, *, applied: int, now: float) -> float:
        """Seconds by which the state at ``applied`` may be behind the leader's, at most."""
        self._settle(applied)
        return min(max(0.0, now - self._current_at), UNKNOWN_AGE)

    def _settle(self, applied: int) -> None:
        if self._awaited is not None and self._awaited[0] <= applied:
            self.confirm(self._awaited[1])
            self._awaited = None
