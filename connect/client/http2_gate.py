"""Authorizes the HTTP/2 requests of a connection before the application reads them. Pure.

A refused stream is taken out of the connection and answered here. Header compression has state for
the whole connection, so the headers of the other requests are written anew. A refusal has no body,
which would use a flow-control window that the application keeps.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from math import inf
from random import Random
from typing import Final

import hpack

from lictor.connect.discovery.request_normalization import Headers
from lictor.connect.proxy.http.headers import safe_trailers
from lictor.connect.proxy.http.parser import Malformed

from . import http2_frames as frames
from .http1_gate import MAX_REFUSALS, Admitted
from .http2_frames import Frame
from .http_requests import Received, Refusal

PREFACE_LINE: Final = b"PRI * HTTP/2.0\r\n"
PREFACE: Final = PREFACE_LINE + b"\r\nSM\r\n\r\n"
MAX_TABLE_BYTES: Final = 1 << 20
"""Of header compression; above what servers announce."""
MAX_HELD_BYTES: Final = 1 << 20
"""Of input, while the application has not shown that it speaks HTTP/2."""
MIN_WINDOW_UPDATE: Final = 4096
"""Bytes of dropped bodies that are given back at once, so that tiny frames cause no output."""
REFUSALS_PER_PING: Final = 128
"""The answer to a ping shows that the caller has read the refusals before it."""
GOAWAY_GRACE: Final = 5.0
"""Seconds for the requests that a caller sent before it read the GOAWAY of a drain."""
_GOAWAY: Final = frames.MAX_STREAM.to_bytes(4) + frames.NO_ERROR


class HTTP2Gate:
    """One connection. Its methods raise ``Malformed``.

    ``authorize`` gets a request's method, target and headers; ``send`` writes to the caller.

    An HTTP/1 server runs its handlers for the preface, as the request ``PRI *``. Unless
    ``may_send_anything()``, the application therefore reads only the first line until it has sent
    its settings. The caller acknowledges those, and so causes the next read.
    """

    def __init__(
        self,
        authorize: Callable[[str, str, Headers], Admitted | Refusal],
        send: Callable[[bytes], None],
        max_head_bytes: int,
        may_send_anything: Callable[[], bool],
        rng: Random,
    ) -> None:
        self._authorize = authorize
        self._send = send
        self._max_head_bytes = max_head_bytes
        self._may_send_anything = may_send_anything
        self._rng = rng
        self._decoder = hpack.Decoder(max_header_list_size=max_head_bytes)
        self._decoder.max_allowed_table_size = MAX_TABLE_BYTES
        self._encoder = hpack.Encoder()
        self._encoder.header_table_size = 0
        self._input = bytearray()
        self._output = bytearray()
        self._unread_preface = PREFACE
        self._last_written: Frame | None = None
        self._own_frames = bytearray()
        """Sent as soon as the application's output allows it."""
        self._head: Frame | None = None
        """The first frame of the header block that is arriving."""
        self._block = bytearray()
        self._last_stream = 0
        self._open: dict[int, Received] = {}
        self._guarded: dict[int, Container[str]] = {}
        """For each request that has not ended, the headers that may not come as trailers."""
        self._refused: dict[int, None] = {}
        """The latest refused streams, oldest first. Their frames may still be on their way."""
        self._unread_refusals = 0
        self._ping_answer: Frame | None = None
        self._refusals_before_ping = 0
        self._dropped_bytes = 0
        self.is_draining = False
        """Whether the next request causes a GOAWAY."""
        self._admits_until = inf

    @property
    def open_requests(self) -> list[Received]:
        """The admitted requests whose response has not ended."""
        return list(self._open.values())

    @property
    def awaits_settings(self) -> bool:
        """Whether the application has yet to show that it speaks HTTP/2."""
        return self._last_written is None

    def receive(self, content: bytes) -> bytes:
        """What the application may read, now that ``content`` has arrived."""
        self._input += content
        parts = [self._read_preface()] if self._unread_preface else []
        if not self._unread_preface:
            parts += map(self._read_frame, frames.take_frames(self._input))
            self._send(self._take_own_frames())
        return b"".join(parts)

    def write(self, content: bytes) -> None:
        """Send the frames that the application wrote, and the refusals that waited for them."""
        self._output += content
        if self.awaits_settings and self._output.startswith(b"HTTP/"):
            raise Malformed("HTTP/1 on a connection that began as HTTP/2")
        written = list(frames.take_frames(self._output))
        for frame in written:
            self._last_written = frame
            if frame.ends_stream:
                self._open.pop(frame.stream, None)
            if frame.kind == frames.RST_STREAM:
                self._guarded.pop(frame.stream, None)
        self._send(b"".join(map(bytes, written)) + self._take_own_frames())

    def _take_own_frames(self) -> bytes:
        if self._last_written is None or self._last_written.is_continued:
            return b""
        content, self._own_frames = bytes(self._own_frames), bytearray()
        return content

    def _read_preface(self) -> bytes:
        readable = self._unread_preface
        if not readable.startswith(self._input[: len(readable)]):
            raise Malformed("the server speaks HTTP/2, and the caller does not")
        if len(self._input) < len(readable):
            return b""
        if self.awaits_settings:
            if len(self._input) > MAX_HELD_BYTES:
                raise Malformed("the caller speaks HTTP/2, and the server does not")
            if readable != PREFACE:
                return b""
            if not self._may_send_anything():
                readable = PREFACE_LINE
        del self._input[: len(readable)]
        self._unread_preface = self._unread_preface[len(readable) :]
        return readable

    def _read_frame(self, frame: Frame) -> bytes:
        if self._head is not None:
            if (frame.kind, frame.stream) != (frames.CONTINUATION, self._head.stream):
                raise Malformed("a header block is interrupted")
            return self._read_fragment(self._head, frame)
        if frame.kind == frames.HEADERS:
            return self._read_fragment(frame, frame)
        if frame.kind in {frames.CONTINUATION, frames.PUSH_PROMISE}:
            raise Malformed("headers outside a request")
        if frame == self._ping_answer:
            self._unread_refusals -= self._refusals_before_ping
            self._ping_answer = None
            return b""
        if frame.stream in self._refused:
            self._drop(frame)
            return b""
        if frame.ends_stream:
            self._guarded.pop(frame.stream, None)
        if frame.kind == frames.RST_STREAM:
            self._open.pop(frame.stream, None)
        return bytes(frame)

    def _read_fragment(self, head: Frame, frame: Frame) -> bytes:
        self._block += frame.fragment
        if len(self._block) > self._max_head_bytes:
            raise Malformed(f"the headers exceed {self._max_head_bytes} bytes")
        if frame.is_continued:
            self._head = head
            return b""
        block, self._head, self._block = bytes(self._block), None, bytearray()
        try:
            decoded = self._decoder.decode(block, raw=True)
        except hpack.HPACKError as error:
            raise Malformed("invalid header compression") from error
        fields = tuple((_latin1(name), _latin1(value).strip(" \t")) for name, value in decoded)
        if head.stream > self._last_stream:
            self._last_stream = head.stream
            return self._read_request(head, fields)
        return self._read_trailers(head, fields)

    def _read_request(self, head: Frame, fields: Headers) -> bytes:
        pseudo = {name: value for name, value in fields if name.startswith(":")}
        headers = tuple(field for field in fields if field[0] not in pseudo)
        if len(pseudo) + len(headers) < len(fields) or not all(map(str.islower, pseudo)):
            raise Malformed("a pseudo-header is repeated or invalid")
        implied: Headers = ()
        if ":authority" in pseudo and ("host", pseudo[":authority"]) not in headers:
            implied = (("host", pseudo[":authority"]),)
        method, target = pseudo.get(":method", ""), pseudo.get(":path", "")
        if isinstance(outcome := self._authorize(method, target, headers + implied), Refusal):
            self._refuse(head, outcome)
            return b""
        if self.is_draining and self._admits_until == inf:
            self._admits_until = outcome.request.time + GOAWAY_GRACE
            self._queue(frames.GOAWAY, 0, _GOAWAY)
        if outcome.request.time > self._admits_until:
            self._refuse(head, Refusal(503, {}, "the connection is closing"))
            return b""
        self._open[head.stream] = outcome.request
        if not head.ends_stream:
            self._guarded[head.stream] = outcome.guarded
        kept = (*pseudo.items(), *(field for field in outcome.headers if field not in implied))
        return frames.header_frames(self._encoder, head.stream, kept, is_last=head.ends_stream)

    def _read_trailers(self, head: Frame, fields: Headers) -> bytes:
        if not head.ends_stream or any(name.startswith(":") for name, _ in fields):
            raise Malformed("a request reuses a stream")
        if (guarded := self._guarded.pop(head.stream, None)) is None:
            return b""  # the stream was refused or reset while they were on their way
        kept = safe_trailers(fields, guarded)
        return frames.header_frames(self._encoder, head.stream, kept, is_last=True)

    def _refuse(self, head: Frame, refusal: Refusal) -> None:
        stream, fields = head.stream, ((":status", f"{refusal.status:d}"), *refusal.headers.items())
        self._refused[stream] = None
        if len(self._refused) > 2 * MAX_REFUSALS:
            del self._refused[next(iter(self._refused))]
        self._own_frames += frames.header_frames(hpack.Encoder(), stream, fields, is_last=True)
        if not head.ends_stream:
            self._queue(frames.RST_STREAM, stream, frames.NO_ERROR)
        self._count_refusal()

    def _count_refusal(self) -> None:
        """Bound the refusals that wait in memory for a caller that does not read."""
        self._unread_refusals += 1
        if self._ping_answer is None and self._unread_refusals >= REFUSALS_PER_PING:
            payload = self._rng.randbytes(frames.PING_BYTES)
            self._queue(frames.PING, 0, payload)
            self._ping_answer = Frame(frames.PING, frames.ACK, 0, payload)
            self._refusals_before_ping = self._unread_refusals
        if self._unread_refusals == MAX_REFUSALS:
            self._queue(frames.GOAWAY, 0, _GOAWAY)
        elif self._unread_refusals > 2 * MAX_REFUSALS:
            raise Malformed("too many refused requests on one connection")

    def _drop(self, frame: Frame) -> None:
        """Give the caller back what a refused body took of the connection's window."""
        if frame.kind == frames.DATA:
            self._dropped_bytes += len(frame.payload)
        if self._dropped_bytes >= MIN_WINDOW_UPDATE:
            self._queue(frames.WINDOW_UPDATE, 0, self._dropped_bytes.to_bytes(4))
            self._dropped_bytes = 0

    def _queue(self, kind: int, stream: int, payload: bytes) -> None:
        self._own_frames += bytes(Frame(kind, 0, stream, payload))


def _latin1(raw: bytes | str) -> str:
    return raw if isinstance(raw, str) else raw.decode("latin-1")
