"""Waiting and retrying for commands that must outlast an election."""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic, sleep  # noqa: TID251 - a command has no Runtime
from typing import Final

from lictor.client.errors import AgentError, Refused
from lictor.error_codes import ErrorCode

POLL_INTERVAL: Final = 1.0
PASSING: Final = {ErrorCode.NO_LEADER, ErrorCode.NO_SERVERS, ErrorCode.UNAVAILABLE}


class Deadline:
    """The time that a command has left."""

    def __init__(self, seconds: float) -> None:
        self._end = monotonic() + seconds

    def pause(self) -> bool:
        """Wait before the next attempt; false if the time is up."""
        if (left := self._end - monotonic()) > 0:
            sleep(min(POLL_INTERVAL, left))
        return left > 0

    def wait(self) -> None:
        """Return when the time is up."""
        while self.pause():
            pass

    def retry[T](self, attempt: Callable[[], T]) -> T:
        """Call ``attempt``, which is safe to repeat, until the cluster answers it."""
        while True:
            try:
                return attempt()
            except AgentError as error:
                is_passing = error.is_transient
                if isinstance(error, Refused):
                    is_passing = error.status == 429 or error.code in PASSING
                if not (is_passing and self.pause()):
                    raise
