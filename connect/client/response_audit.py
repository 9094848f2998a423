"""Finds the responses of a connection for which the application did not call ``permit``. Pure.

It sees only the plaintext that the application reads and writes, and does not frame HTTP/1.1:
servers begin a write with the status line. In HTTP/2 it checks the first response only.
"""

from __future__ import annotations

import re
from typing import Final

_STATUS_LINE: Final = re.compile(rb"HTTP/1\.[01] (\d{3})[ \r]")
_PARSER_ERRORS: Final = frozenset({400, 408, 413, 414, 417, 426, 431, 501, 505})
"""What a server answers by itself to a request that it cannot hand to the application."""
_SWITCHING_PROTOCOLS: Final = 101

_SETTINGS_FRAME: Final = b"\x04"
_HEADERS_FRAME: Final = 1
_FRAME_HEADER_BYTES: Final = 9

UNKNOWN_STATUS: Final = 0


class ResponseAudit:
    """Matches the responses of one connection with the calls of ``permit``."""

    def __init__(self) -> None:
        self._permits = 0
        """Calls whose response has not begun."""
        self._may_write = False
        """Whether a write without a status line can be part of a response that was accepted."""
        self._has_read = False
        """Whether a request can have arrived since the last response began."""
        self._frames: bytearray | None = None
        """In HTTP/2: what was written after the last complete frame."""

    def permitted(self) -> None:
        """Note a call of ``permit``."""
        self._permits += 1
        self._may_write = True

    def read(self) -> None:
        """Note that the application has received bytes."""
        self._has_read = True

    def unpermitted(self, data: bytes | bytearray | memoryview) -> int | None:
        """The status of the response that ``data`` begins without a ``permit``, if it does."""
        head = bytes(data[:13])
        found = _STATUS_LINE.match(head)
        if found is None:
            if self._may_write or not head:
                return None
            if self._frames is None and head[3:4] == _SETTINGS_FRAME:
                self._frames = bytearray()
            return None if self._only_control_frames(data) else UNKNOWN_STATUS
        status = int(found[1])
        if status < 200 and status != _SWITCHING_PROTOCOLS:
            return None
        has_read, self._has_read = self._has_read, False
        if self._permits:
            self._permits -= 1
        elif status in _PARSER_ERRORS:
            self._may_write = True
        elif has_read or not self._may_write:  # else it is a body that looks like a response
            return status
        return None

    def _only_control_frames(self, data: bytes | bytearray | memoryview) -> bool:
        frames = self._frames
        if frames is None:
            return False
        frames += data
        while len(frames) >= _FRAME_HEADER_BYTES:
            if frames[3] == _HEADERS_FRAME:
                self._frames = None
                return False
            end = _FRAME_HEADER_BYTES + int.from_bytes(frames[:3])
            if len(frames) < end:
                break
            del frames[:end]
        return True
