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
        self._full_in_a_row = 0

    def may_have_dropped(self, message: Any, size_bytes: int, *, wall: float) -> bool:
        """Note that ``message`` was read at the Unix time ``wall``."""
        entries, found = message.http_logs.log_entry or message.tcp_logs.log_entry, False
        self._full_in_a_row = self._full_in_a_row + 1 if size_bytes >= BUFFER_BYTES else 0
        if entries and self._full_in_a_row and len(self._read_at) == MAX_UNREAD:
            last = logged_at(entries)
            found = self._full_in_a_row > MAX_UNREAD if last is None else last < self._read_at[0]
        self._read_at.append(wall)
        return found
