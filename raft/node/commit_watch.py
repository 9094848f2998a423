"""Notices that a leader cannot commit, although a quorum answers its heartbeats. Pure.

Disks that are full or that hang cause this, and so does a needed follower that is far behind.

Invariants
    B1  Once proposals have been given up, new ones are refused until those are applied. Their
        callers have an error, so nobody else keeps track of what they will change.
"""

from __future__ import annotations

from typing import Final

COMMIT_TIMEOUT: Final = 10.0
"""Seconds without a commit after which the pending proposals fail."""
FULL_TIMEOUT: Final = 1.0
"""Seconds after which the pending proposals fail while no quorum has disk space."""
MAX_STEP: Final = 5.0
"""The most seconds that count between two ticks: the process may have been paused."""

NO_SPACE: Final = "no space left on device"
NO_SPACE_YET: Final = f"{NO_SPACE}; the write may still take effect once there is space"
STALLED: Final = "a majority of the servers does not store writes; this write was not applied"
STALLED_YET: Final = (
    "timed out waiting for a majority of the servers to store the write; it may still take effect"
)


class CommitWatch:
    """Decides, at each tick of one leadership, whether its proposals can be committed."""

    def __init__(self) -> None:
        self.fault = ""
        """:data:`NO_SPACE` or :data:`STALLED` while proposals are refused; otherwise empty."""
        self.since = 0.0
        """When the fault began."""
        self.is_overdue = False
        """Whether the pending proposals have waited too long."""
        self._committed = 0
        self._waited = 0.0
        self._ticked_at: float | None = None
        """The time of the last tick, if something was waiting then."""
        self._given_up = 0
        """The last index of the log when proposals were last given up."""

    def tick(
        self,
        now: float,
        *,
        applied: int,
        committed: int,
        last_index: int,
        has_proposals: bool,
        has_space: bool,
        grace: float = 0.0,
    ) -> None:
        """Update the verdict. ``grace`` is extra time in seconds, for entries on a slow link."""
        # while committed entries are being applied, the wait is for this member's own work
        is_waiting = applied >= committed and (has_proposals or last_index > committed)
        if is_waiting and committed == self._committed and self._ticked_at is not None:
            self._waited += min(now - self._ticked_at, MAX_STEP)
        else:
            self._waited = 0.0
        self._committed, self._ticked_at = committed, now if is_waiting else None
        self.is_overdue = self._waited >= (COMMIT_TIMEOUT + grace if has_space else FULL_TIMEOUT)
        if self.is_overdue:
            self._given_up = last_index
        if not self.fault:
            self.since = now
        if not has_space:
            self.fault = NO_SPACE
        elif self.is_overdue:
            self.fault = STALLED
        elif applied >= self._given_up:  # B1
            self.fault = ""
