"""Raft's timing for a ``performance.raft_multiplier``. Durations are in seconds.

Only the election timeout grows. The heartbeat interval and the leader lease suit the shortest
timeout, because a leader does not know the multiplier of its followers.
"""

from __future__ import annotations

from typing import Final

DEFAULT_MULTIPLIER: Final = 5
MAX_MULTIPLIER: Final = 10
MIN_ELECTION_TIMEOUT: Final = 0.5
LEADER_LEASE: Final = 0.9 * MIN_ELECTION_TIMEOUT
HOLD_MARGIN: Final = 6.0
"""How much longer than an election a request waits for a leader, by default."""


def election_timeout(multiplier: int) -> float:
    """The minimum election timeout: one second for each step above the default."""
    return max(MIN_ELECTION_TIMEOUT, float(min(multiplier, MAX_MULTIPLIER) - DEFAULT_MULTIPLIER))


def max_election_timeout(multiplier: int) -> float:
    """The upper end of the range from which a follower draws its timeout."""
    return 2 * election_timeout(multiplier)
