"""Throttles a follower that is catching up on a CPU-saturated host.

Loading a snapshot and applying a backlog use a whole core, which slows a leader or clients on the
same host. So the follower pauses between slices of that work, unless something waits for it.

Invariants
    P1  Only entries that the cluster committed without this member are throttled.
    P2  Only while the cluster keeps committing: otherwise writes may be waiting for this member.
    P3  Only for ``MAX_THROTTLE`` in every ``PERIOD``, so a host that is always busy catches up too.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import Final

from lictor.raft.config import RaftConfig
from lictor.raft.messages import AnyMessage, AppendEntries, Heartbeat
from lictor.runtime.interfaces import Clock

PAUSE_RATIO: Final = 6.0
"""Seconds of pause per second of work. This leaves about a follower's normal CPU share."""
MAX_PAUSE: Final = 0.1
"""Seconds after which a pause ends, to check for waiters again."""
SATURATION_HOLD: Final = 0.25
"""Seconds for which a host counts as saturated after one sample showed it."""
MAX_THROTTLE: Final = 15.0
PERIOD: Final = 60.0
"""Both in seconds (P3)."""


class CatchupThrottle:
    """Decides how long a member pauses. It never pauses while ``has_waiters``, such as readers."""

    def __init__(
        self, config: RaftConfig, clock: Clock, *, has_waiters: Callable[[], bool]
    ) -> None:
        self._clock = clock
        self._has_waiters = has_waiters
        self._batch = config.max_append_entries
        self._idle_timeout = 2 * config.heartbeat_ticks * config.tick_interval
        self.missed = 0
        """The highest index that was committed while this member lagged by more than a batch."""
        self._committed = 0
        self._began = self._advanced = self._crowded = -inf

    def observe(self, message: AnyMessage, *, last_index: int) -> None:
        """Record the commit index in ``message``; the local log ends at ``last_index``."""
        if type(message) is AppendEntries:
            committed = message.commit
        elif type(message) is Heartbeat:
            committed = message.leader_commit
        else:
            return
        if committed <= self._committed:
            return
        self._committed = committed
        if committed > last_index + self._batch:
            self.missed = committed
            self._advanced = self._clock.now()
            if self._advanced - self._began > PERIOD:
                self._began = self._advanced

    def pause(self, worked: float, *, index: int) -> float:
        """Seconds to pause after ``worked`` seconds of applying up to ``index``."""
        now = self._clock.now()
        if (
            index > self.missed  # P1
            or now - self._advanced > self._idle_timeout  # P2
            or now - self._began > MAX_THROTTLE  # P3
            or self._has_waiters()
        ):
            return 0.0
        if self._clock.is_crowded():
            self._crowded = now
        return (
            min(PAUSE_RATIO * worked, MAX_PAUSE) if now - self._crowded < SATURATION_HOLD else 0.0
        )

    def through(self, chunks: Iterable[bytes], *, index: int) -> Iterator[bytes]:
        """Yield the ``chunks`` of the snapshot at ``index`` with pauses. Blocks its thread."""
        for chunk in chunks:
            began = self._clock.now()
            yield chunk
            if pause := self.pause(self._clock.now() - began, index=index):
                self._clock.block(pause)
