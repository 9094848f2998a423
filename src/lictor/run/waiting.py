"""Bounded waits that say what they wait for."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from math import inf
from typing import Final

import structlog

from lictor.client.errors import AgentError
from lictor.runtime.interfaces import Clock

from .options import RunFailed

MIN_PAUSE: Final = 0.02
MAX_PAUSE: Final = 1.0
QUIET_TIME: Final = 1.0
"""Seconds of a wait that are not worth a log line."""

log = structlog.get_logger("run")


def pause_after(waited: float) -> float:
    """Seconds until the next attempt, so that polling adds at most a tenth to a wait."""
    return min(max(waited / 10, MIN_PAUSE), MAX_PAUSE)


class Deadline:
    """``timeout`` seconds for several waits together; 0 is unlimited."""

    def __init__(self, clock: Clock, timeout: float) -> None:
        self._clock = clock
        self._timeout = timeout
        self._until = clock.now() + (timeout or inf)

    async def wait(self, obstacle: Callable[[], Awaitable[str]]) -> bool:
        """Call ``obstacle`` until it names nothing to wait for; return whether it ever did.

        Raises:
            RunFailed: the time has passed.
            AgentError: ``obstacle`` raised one that is not transient.
        """
        began, logged, has_waited = self._clock.now(), "", False
        while True:
            try:
                what = await obstacle()
            except AgentError as error:
                if not error.is_transient:
                    raise
                what = f"the agent: {error}"
            if not what:
                return has_waited
            now, has_waited = self._clock.now(), True
            if now >= self._until:
                raise RunFailed(f"gave up after {self._timeout:g}s of waiting for {what}")
            if what != logged and now - began >= QUIET_TIME:
                log.info("waiting", on=what)
                logged = what
            await self._clock.sleep(pause_after(now - began))
