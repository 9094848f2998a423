"""Replication progress and flow control of one follower.

A follower is *probed* (one message at a time) until its log is known to match. Then entries are
*replicated* ahead of the replies, within a window. Or it is fetching a *snapshot*.

Invariant
    P1  match < next, and nothing at or below match is sent again unless the follower has lost it.

Source: etcd's Raft, whose traces in ``tests/raft/testdata`` this must reproduce.
"""

from __future__ import annotations

from collections import deque
from enum import Enum

LAGGING_WINDOW = 2
"""Messages in flight to a follower that is catching up. It syncs all that it has received in one
write, which delays other writers on a shared disk.
"""

MIN_WINDOW_BYTES = 256 * 1024


class ProgressState(Enum):
    """How entries flow to a follower."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Inflights:
    """The append messages in flight to one follower, by their last index.

    Heartbeats wait behind them, and so do reads and the renewals of sessions. So the window grows
    only by what the follower has just acknowledged quickly: in the period of sending or the next.
    """

    __slots__ = ("_bytes", "_limit", "_limit_bytes", "_period", "_quick", "_window", "capacity")

    def __init__(self, limit: int, limit_bytes: int) -> None:
        self._limit = limit
        self._limit_bytes = limit_bytes
        self._bytes = self._period = self._quick = 0
        self._window: deque[tuple[int, int, int]] = deque()
        self.capacity = min(MIN_WINDOW_BYTES, limit_bytes)
        """The current size of the window, in bytes."""

    def __len__(self) -> int:
        return len(self._window)

    @property
    def full(self) -> bool:
        """Whether the window is full. The message that fills it may exceed the size limit."""
        return len(self._window) >= self._limit or self._bytes >= self.capacity

    def add(self, index: int, size: int) -> None:
        """Record a message that ends at ``index`` and has ``size`` bytes of entries."""
        self._window.append((index, size, self._period))
        self._bytes += size

    def free_to(self, index: int) -> None:
        """Release the messages that end at or before ``index``."""
        window = self._window
        while window and window[0][0] <= index:
            _, size, period = window.popleft()
            self._bytes -= size
            if self._period - period <= 1:
                self._quick += size
                self.capacity = min(self.capacity + size, self._limit_bytes)

    def end_period(self) -> None:
        """Keep only the growth of the period that ends, which lasted one election timeout."""
        self.capacity = min(MIN_WINDOW_BYTES + self._quick, self._limit_bytes)
        self._period, self._quick = self._period + 1, 0

    def clear(self) -> None:
        """Release all messages."""
        self._window.clear()
        self._bytes = 0


class Progress:
    """One follower, as its leader sees it."""

    __slots__ = (
        "active",
        "inflights",
        "lacks_space",
        "match",
        "next",
        "paused",
        "pending_snapshot",
        "sent_commit",
        "state",
        "was_active",
    )

    def __init__(self, *, match: int, next_index: int, inflights: Inflights, active: bool) -> None:
        self.match = match
        self.next = next_index
        self.state = ProgressState.PROBE
        self.inflights = inflights
        self.active = active
        """Whether it has replied since the last quorum check."""
        self.was_active = False
        """Whether it had replied between the last two quorum checks."""
        self.lacks_space = False
        """Whether its last reply to a heartbeat said that its disk is full."""
        self.paused = False
        """Whether no entries are sent until it replies."""
        self.pending_snapshot = 0
        self.sent_commit = 0
        """The highest commit index sent to it."""

    @property
    def is_paused(self) -> bool:
        """Whether nothing may be sent but heartbeats."""
        return self.paused or self.state is ProgressState.SNAPSHOT

    def become_probe(self) -> None:
        """Probe for the index where its log matches, one message at a time."""
        after_snapshot = self.pending_snapshot if self.state is ProgressState.SNAPSHOT else 0
        self._reset(ProgressState.PROBE)
        self.next = max(self.match, after_snapshot) + 1
        self.sent_commit = min(self.sent_commit, self.next - 1)

    def forget(self, hint: int) -> None:
        """Reset the progress of a follower that lost acknowledged entries; probe from ``hint``."""
        self._reset(ProgressState.PROBE)
        self.match = self.sent_commit = 0
        self.next = hint + 1

    def become_replicate(self) -> None:
        """Start pipelining entries after ``match``."""
        self._reset(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int) -> None:
        """Wait for it to install the snapshot at ``index``."""
        self._reset(ProgressState.SNAPSHOT)
        self.pending_snapshot = index
        self.next = index + 1
        self.sent_commit = index

    def _reset(self, state: ProgressState) -> None:
        self.paused = False
        self.pending_snapshot = 0
        self.state = state
        self.inflights.clear()

    def sent_entries(self, count: int, size: int) -> None:
        """Record an append of ``count`` entries and ``size`` bytes; 0 for a commit index alone."""
        if self.state is ProgressState.REPLICATE:
            if count:
                self.next += count
                self.inflights.add(self.next - 1, size)
            # an append into a full window is a probe: one is sent per heartbeat reply
            self.paused = self.inflights.full
        elif count:
            self.paused = True

    def shrink_window(self) -> None:
        """Shrink the window while it is sent long-committed entries, for which nothing waits."""
        if len(self.inflights) >= LAGGING_WINDOW:
            self.paused = True

    def can_bump_commit(self, commit: int) -> bool:
        """Whether an empty append with ``commit`` would advance its commit index."""
        return commit > self.sent_commit and self.sent_commit < self.next - 1

    def maybe_update(self, index: int) -> bool:
        """Record its acknowledgement of ``index``; return whether ``match`` advanced."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)  # P1
        self.paused = False
        return True

    def maybe_decrease(self, rejected: int, hint: int) -> bool:
        """Handle its rejection of the append after ``rejected``; return False if that is stale.

        ``hint`` is the last index where the logs may still match.
        """
        if self.state is ProgressState.REPLICATE:
            if rejected <= self.match:  # P1: a stale reply
                return False
            self.next = self.match + 1
        else:
            if self.next - 1 != rejected:
                return False
            self.next = max(min(rejected, hint + 1), self.match + 1)
            self.paused = False
        self.sent_commit = min(self.sent_commit, self.next - 1)
        return True
