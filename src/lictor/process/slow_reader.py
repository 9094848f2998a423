"""Keeps a slow or stopped reader of a log from stalling the process that writes the log.

A proxy that waited for that reader would go on serving, and never learn of a deny.
"""

from __future__ import annotations

import select
from time import monotonic  # noqa: TID251 - logging begins before there is a Runtime
from typing import IO, Any, Final

MAX_WAIT: Final = 1.0
"""Seconds for which all writes together wait in one :data:`PERIOD`."""
PERIOD: Final = 5.0


class SlowReader:
    """The waiting time that is left for the reader of a standard stream."""

    def __init__(self) -> None:
        self._left = self._renew_at = 0.0
        self._is_stopped = False
        """Whether the last line was dropped. A stopped reader gets no further waiting time."""

    def has_room(self, stream: IO[Any]) -> bool:
        """Whether a line can be written to ``stream`` without blocking. If not, drop the line."""
        if (began := monotonic()) >= self._renew_at and not self._is_stopped:
            self._left, self._renew_at = MAX_WAIT, began + PERIOD
        try:
            self._is_stopped = not select.select([], [stream], [], self._left)[1]
        except OSError, TypeError, ValueError:  # it is in memory or closed, so it cannot block
            return True
        self._left = max(self._left - (monotonic() - began), 0.0)
        return not self._is_stopped
