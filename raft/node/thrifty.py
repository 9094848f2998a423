"""Thrifty replication: under load, followers outside the quorum get several batches at a time.

Each batch costs a follower a wake-up and an fsync, and the leader a message each way. The fastest
majority gets every batch at once; the others are *spared*. Messages are only delayed, which Raft
tolerates. No I/O: the driver calls :meth:`ThriftyReplication.beat` while ``is_beating``.

Invariants
    H1  Nothing is held for more than ``HELD_BEATS``, and a follower's messages keep their order.
    H2  Only appends are held, so reads, leases and transfers are not delayed.
    H3  After one beat without a commit no follower is spared: the majority may have lost a member.
    H4  Only a CPU-bound leader spares followers. One that mostly waits for I/O gains more from
        whichever follower answers first.

Source: the thrifty mode of Moraru et al., Egalitarian Paxos (SOSP 2013).
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from lictor.raft.core.raft import Core
from lictor.raft.messages import AnyMessage, AppendEntries

from .outbox import Outbox

BEAT: Final = 0.008
"""Seconds between two beats."""
LOAD: Final = 8
"""Proposals in one batch that count as load."""
BUSY: Final = 0.4
"""The share of a core from which a leader counts as CPU-bound."""
HELD_BEATS: Final = 3
RACE_BEATS: Final = 3
"""Beats in which no follower is spared: one to draw level, the rest to find the fastest."""
ROUND_BEATS: Final = 64
"""Beats after which the fastest followers are determined again, if the load continues."""


class ThriftyReplication:
    """Chooses the followers to spare, and queues their messages in ``held``."""

    def __init__(self, held: Outbox) -> None:
        self._held = held
        self.is_beating = False
        self.spared: frozenset[int] = frozenset()
        self._beats = 0
        self._committed = 0
        self._began = self._spent = 0.0
        self._race: Counter[int] = Counter()
        """By follower, the sum of its match index over the samples of the race."""

    def begin(self, core: Core, *, now: float, spent: float) -> None:
        """Start a round. ``spent`` is the CPU time used by ``now``, in seconds."""
        self._began, self._spent = now, spent
        self.is_beating = True
        self._beats = 0
        self._committed = core.log.committed
        self._race.clear()

    def sample(self, core: Core) -> None:
        """Sample the followers' progress during the race."""
        if 0 < self._beats < RACE_BEATS and (leadership := core.leadership) is not None:
            for member in core.configuration.voters:
                if member != core.id:
                    self._race[member] += leadership.progress[member].match

    def sift(self, messages: list[AnyMessage]) -> list[AnyMessage]:
        """The messages to send now, out of ``messages`` and the held ones."""
        leaving = []
        for message in messages:
            if message.to not in self.spared:
                leaving.append(message)
                continue
            self._held.add((message,))
            if type(message) is not AppendEntries:
                leaving += self._held.take(flush=True)  # H2
        return leaving

    def beat(self, core: Core, *, now: float, spent: float) -> list[AnyMessage]:
        """Advance by one :data:`BEAT`; return the messages to send now."""
        before, self._committed = self._committed, core.log.committed
        self._beats += 1
        if (
            core.leadership is None
            or self._committed == before  # H3
            or spent - self._spent < BUSY * (now - self._began)  # H4
            or self._beats == ROUND_BEATS
            or core.configuration.is_joint
        ):
            self.is_beating = False
            self.spared = frozenset()
        elif self._beats == RACE_BEATS:
            slower = self._race.most_common()[len(core.configuration.voters) // 2 :]
            self.spared = frozenset(member for member, _ in slower)
        elif (self._beats - RACE_BEATS) % HELD_BEATS:
            return []
        return self._held.take(flush=True)
