"""The Raft ticker. It sleeps through *quiet* ticks, which only advance timers.

Invariants
    N5  Quiet ticks are counted before messages that arrived meanwhile are stepped. Otherwise they
        would count as time since those messages.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import structlog

from lictor.raft.config import RaftConfig
from lictor.raft.core.raft import Core
from lictor.runtime.interfaces import Clock

from .metrics import RaftMetrics

log = structlog.get_logger("raft")

MAX_TICKS_ALONE: Final = 20
"""The longest sleep of a sole voter, and so the wait of a new member for heartbeats."""


class Ticker:
    """Produces the ticks of one member, and calls ``wake`` when the driver must take one.

    ``core`` is a function because bootstrapping replaces the core. ``has_periodic_tasks`` says
    whether the driver needs the next tick even if it is quiet.
    """

    def __init__(
        self,
        config: RaftConfig,
        clock: Clock,
        metrics: RaftMetrics,
        *,
        core: Callable[[], Core],
        has_periodic_tasks: Callable[[float], bool],
        wake: Callable[[], None],
    ) -> None:
        self._config = config
        self._interval = config.tick_interval
        self._clock = clock
        self._metrics = metrics
        self._core = core
        self._has_periodic_tasks = has_periodic_tasks
        self._wake = wake
        self._counted = 0.0
        """The time up to which ticks are counted."""
        self._quiet = 0
        """The number of quiet ticks after that time."""
        self._is_due = False

    def take(self) -> bool:
        """Consume the due tick; return whether there was one."""
        was_due, self._is_due = self._is_due, False
        return was_due

    def count_quiet(self, now: float) -> None:
        """Pass the elapsed quiet ticks to the core (N5)."""
        interval = self._interval
        while self._quiet and now - self._counted >= interval:
            self._quiet -= 1
            self._counted += interval
            if not self._core().tick_quietly():
                self._quiet = 0  # the core changed meanwhile: the next tick is not quiet

    async def run(self) -> None:
        """Tick until cancelled. A stall of the event loop is one tick, except for heartbeats."""
        interval = self._interval
        late = interval * self._config.heartbeat_ticks
        self._counted = self._clock.now()
        while True:
            self._quiet = self._core().quiet_ticks(self._max_quiet_ticks())
            due = self._counted + (self._quiet + 1) * interval
            await self._clock.sleep(max(interval / 2, due - self._clock.now()))
            now = self._clock.now()
            self._metrics.tick_late_seconds.observe(max(0.0, now - due))
            if now - due > late:
                self._metrics.late_ticks.inc()
                if self._config.log_stalls:
                    log.warning("event loop stalled", seconds=round(now - due, 3))
            self.count_quiet(now)
            self._core().miss_ticks(int(max(0.0, now - due) / interval))
            self._counted = now
            if self._is_due or self._has_periodic_tasks(now) or not self._core().tick_quietly():
                self._is_due = True
                self._wake()

    def _max_quiet_ticks(self) -> int:
        """Ticks that may be slept through: no message can set an earlier deadline."""
        config = self._config
        alone = min(config.election_ticks, MAX_TICKS_ALONE)
        is_alone = self._core().is_sole_voter
        return (alone if is_alone else config.heartbeat_ticks) - 1
