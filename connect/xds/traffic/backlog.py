"""Infers when Envoy may have dropped access log entries, which it does not report. Sans-IO.

Envoy drops only while its buffer is full and megabytes of earlier messages are still unread.
"""

from __future__ import annotations

from collections import deque
from typing import Any, Final

from lictor.connect.xds.resources.access_logs import BUFFER_BYTES

from .fields import logged_at

MAX_UNREAD: Final = 8
"""Messages that may have been waiting when a buffer filled up."""


class Backlog:
    """Of one access log stream."""

    def __init__(self) -> None:
        self._read_at: deque[float] = deque(maxlen=MAX_UNREAD)

    def may_have_dropped(self, message: Any, size_bytes: int, *, wall: float) -> bool:
        """Note that ``message`` was read at the Unix time ``wall``."""
        entries, found = message.http_logs.log_entry or message.tcp_logs.log_entry, False
        if entries and size_bytes >= BUFFER_BYTES and len(self._read_at) == MAX_UNREAD:
            found = logged_at(entries[-1].common_properties) < self._read_at[0]
        self._read_at.append(wall)
        return found
