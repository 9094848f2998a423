"""The leader lease: how long a leader may assume that there is no other leader.

A heartbeat round that a quorum acknowledged grants a fraction of the minimum election timeout,
counted from when it was *sent*: until then those voters elect no other leader.

The exception is a leadership transfer, after which the core forbids its use (D4 in ``leader.py``).

Source: Raft dissertation, section 6.4.1.
"""

from __future__ import annotations

from collections import deque
from math import inf

from lictor.raft.core.read_index import ReadRounds


class Lease:
    """A leader's lease; each round grants ``duration`` seconds on the leader's clock."""

    def __init__(self, duration: float) -> None:
        self._duration = duration
        self._until = 0.0
        self.confirmed_at = -inf
        """When the last round that a quorum acknowledged was sent, in any term."""
        self._round = 0
        self._sent: deque[tuple[int, float]] = deque()

    def holds(self, now: float) -> bool:
        """Whether the lease is valid."""
        return now < self._until

    def follow(self, rounds: ReadRounds, now: float) -> None:
        """Record rounds sent at ``now``, and extend the lease by the confirmed ones."""
        if rounds.round > self._round:
            self._round = rounds.round
            self._sent.append((rounds.round, now))
        while self._sent and self._sent[0][0] <= rounds.confirmed:
            self.confirmed_at = self._sent.popleft()[1]
            self._until = max(self._until, self.confirmed_at + self._duration)

    def end(self) -> None:
        """Reset for the next term, whose rounds are numbered from the start."""
        self._until = 0.0
        self._round = 0
        self._sent.clear()
