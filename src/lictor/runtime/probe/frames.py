"""An HTTP/2 connection that serves one request or one ping. Pure.

Source: RFC 9113.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import Event
from h2.exceptions import H2Error
from hyperframe.exceptions import HyperframeError
from hyperframe.frame import Frame, GoAwayFrame, SettingsFrame

from .request import NoResponse
from .response import MIN_READ_COST

STREAM: Final = 1
MAX_HEADER_BYTES: Final = 256 * 1024
"""Lower than for HTTP/1, since decoding them holds up the event loop."""
WENT_AWAY: Final = "the server went away"
_FRAME_HEADER_BYTES: Final = 9
_CONFIGURATION: Final = H2Configuration(
    validate_inbound_headers=False,
    normalize_inbound_headers=False,
    validate_outbound_headers=False,
)


class Frames:
    """Passes at most ``max_bytes`` of a server's frames to ``h2``."""

    def __init__(self, max_bytes: int) -> None:
        self.h2 = H2Connection(_CONFIGURATION)
        self.h2.decoder.max_header_list_size = MAX_HEADER_BYTES
        self.h2.initiate_connection()
        self.is_going_away = False
        self._max_bytes = max_bytes
        self._received_bytes = 0
        self._buffer = bytearray()

    def events(self, data: bytes) -> Iterator[Event]:
        """The events of the frames that ``data`` completes. Raises NoResponse."""
        self._buffer += data
        try:
            while frame := self._next_frame():
                yield from self._receive(frame)
        except (H2Error, HyperframeError) as error:
            raise NoResponse(f"HTTP/2 protocol error: {error}") from error

    def _next_frame(self) -> bytes:
        """The next whole frame; empty where there is none yet."""
        if len(self._buffer) < _FRAME_HEADER_BYTES:
            return b""
        size = _FRAME_HEADER_BYTES + int.from_bytes(self._buffer[:3])
        if size > _FRAME_HEADER_BYTES + self.h2.max_inbound_frame_size:
            raise NoResponse("not an HTTP/2 server, or a frame too large")
        if len(self._buffer) < size:
            return b""
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    def _receive(self, data: bytes) -> list[Event]:
        frame, _ = Frame.parse_frame_header(memoryview(data[:_FRAME_HEADER_BYTES]))
        if not self._received_bytes and not isinstance(frame, SettingsFrame):
            raise NoResponse("not an HTTP/2 server")
        self._received_bytes += max(len(data), MIN_READ_COST)
        if self._received_bytes > self._max_bytes:
            raise NoResponse("the response is too large")
        if not isinstance(frame, GoAwayFrame):
            return self.h2.receive_data(data)
        # h2 rejects every frame after a GOAWAY; by section 6.8, our stream may still complete
        frame.parse_body(memoryview(data[_FRAME_HEADER_BYTES:]))
        self.is_going_away = True
        if frame.error_code or frame.last_stream_id < self.h2.highest_outbound_stream_id:
            raise NoResponse(WENT_AWAY)
        return []
