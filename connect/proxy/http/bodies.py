"""Streaming body decoders, and the bounded copy of a body for retries and mirrors.

Pure. A reader consumes the body from the front of a buffer and leaves the next message. Chunks are
re-encoded; their extensions are not forwarded.

Source: RFC 9112, sections 6 and 7.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol

from .parser import MAX_HEADERS, Framing, Headers, Malformed

MAX_CHUNK_LINE: Final = 256
"""Bytes of a chunk-size line, including extensions."""

MAX_TRAILERS: Final = 16 * 1024
MAX_BUFFERED: Final = 1 << 20
"""Bytes of a request body that are kept. Source: Envoy's buffer limit per connection."""
MAX_BUFFERED_BY_DEFAULT: Final = 64 << 10
"""The same for a route without retries or a mirror, in case the application is not reached."""
MAX_BUFFERED_TOTAL: Final = 32 << 20
"""Bytes of all kept bodies, per upstream and worker."""
LAST_CHUNK: Final = b"0\r\n\r\n"

_TOKEN: Final = rb"[A-Za-z0-9!#$%&'*+.^_`|~-]+"
_SIZE: Final = re.compile(rb"([0-9A-Fa-f]{1,15})(?:;" + _TOKEN + rb"(?:=" + _TOKEN + rb")?)*")
_TRAILER: Final = re.compile(_TOKEN + rb":[\t\x20-\x7e\x80-\xff]*")


class Body(Protocol):
    """The decoder of one body."""

    trailers: Headers

    @property
    def done(self) -> bool:
        """Whether the body is complete."""

    def take(self, buffer: bytearray) -> bytes:
        """Consume body bytes from ``buffer`` and return them decoded.

        Raises:
            Malformed: the framing is invalid. The connection cannot be reused.
        """


def reader(framing: Framing) -> Body:
    """The decoder for ``framing``."""
    if framing.chunked:
        return Chunked()
    return Counted(framing.length)


class Counted:
    """A body of ``length`` bytes, or until the connection closes if that is ``None``."""

    def __init__(self, length: int | None) -> None:
        self._left = length
        self.trailers: Headers = ()

    @property
    def done(self) -> bool:
        """Whether ``length`` bytes were read; never without a length."""
        return self._left == 0

    def take(self, buffer: bytearray) -> bytes:
        """All of ``buffer``, or what is left of the body."""
        taken = bytes(buffer if self._left is None else buffer[: self._left])
        del buffer[: len(taken)]
        if self._left is not None:
            self._left -= len(taken)
        return taken


class Chunked:
    """A body with chunked transfer coding."""

    def __init__(self) -> None:
        self.done = False
        self.trailers: Headers = ()
        self._left = 0
        """Bytes left of the current chunk, including its CRLF; 0 before a chunk-size line."""
        self._trailers = -1
        """Bytes of trailers so far; -1 before the last chunk."""

    def take(self, buffer: bytearray) -> bytes:
        """Decode the chunk data available in ``buffer``."""
        data = bytearray()
        while buffer and not self.done:
            if self._trailers >= 0:
                if not self._take_trailer(buffer):
                    break
            elif self._left:
                if not self._take_chunk(buffer, data):
                    break
            elif not self._take_line(buffer):
                break
        return bytes(data)

    def _take_line(self, buffer: bytearray) -> bool:
        end = buffer.find(b"\r\n", 0, MAX_CHUNK_LINE + 2)
        if end < 0:
            if len(buffer) > MAX_CHUNK_LINE or b"\n" in buffer:
                raise Malformed("invalid chunk size")
            return False
        match = _SIZE.fullmatch(bytes(buffer[:end]))
        if match is None:
            raise Malformed("invalid chunk size")
        del buffer[: end + 2]
        size = int(match[1], 16)
        if size:
            self._left = size + 2
        else:
            self._trailers = 0
        return True

    def _take_chunk(self, buffer: bytearray, data: bytearray) -> bool:
        size = min(len(buffer), max(self._left - 2, 0))
        if size:
            data += buffer[:size]
            del buffer[:size]
            self._left -= size
        if self._left > 2:
            return False
        if not b"\r\n".startswith(bytes(buffer[:2])):
            raise Malformed("a chunk exceeds its declared size")
        if len(buffer) < 2:
            return False
        del buffer[:2]
        self._left = 0
        return True

    def _take_trailer(self, buffer: bytearray) -> bool:
        end = buffer.find(b"\r\n")
        size = len(buffer) if end < 0 else end + 2
        if self._trailers + size > MAX_TRAILERS:
            raise Malformed("trailers are too long", 431)
        if end < 0:
            return False
        line = bytes(buffer[:end])
        if line and not _TRAILER.fullmatch(line):
            raise Malformed("invalid trailer")
        del buffer[: end + 2]
        self._trailers += size
        if line:
            name, _, value = line.decode("latin-1").partition(":")
            self.trailers += ((name, value.strip(" \t")),)
        if len(self.trailers) > MAX_HEADERS:
            raise Malformed(f"more than {MAX_HEADERS} trailers", 431)
        self.done = not line
        return True


def chunk(data: bytes) -> bytes:
    """Encode the non-empty ``data`` as one chunk."""
    return b"%x\r\n%b\r\n" % (len(data), data)


def last_chunk(trailers: Headers) -> bytes:
    """The end of a chunked body."""
    if not trailers:
        return LAST_CHUNK
    return "\r\n".join(["0", *map(": ".join, trailers), "", ""]).encode("latin-1")


@dataclass(slots=True)
class BufferSpace:
    """The memory that buffered bodies share."""

    used: int = 0


class BufferedBody:
    """A copy of a request body, for as long as it fits."""

    def __init__(self, space: BufferSpace, limit: int | None = None) -> None:
        self._limit = limit or MAX_BUFFERED
        self._space = space
        self._holders = 1
        self.content = bytearray()
        self.trailers: Headers = ()
        self.whole = True
        """Whether ``content`` is everything that was added."""
        self.on_end: Callable[[], None] | None = None

    def add(self, content: bytes) -> None:
        """Keep ``content``, or drop everything if it does not fit."""
        available = min(self._limit - len(self.content), MAX_BUFFERED_TOTAL - self._space.used)
        if self.whole and len(content) <= available:
            self.content += content
            self._space.used += len(content)
        else:
            self._drop()

    def end(self, trailers: Headers) -> None:
        """The request is complete."""
        self.trailers = trailers
        on_end, self.on_end = self.on_end, None
        if on_end is not None:
            on_end()

    def hold(self) -> None:
        """Keep the content until one more :meth:`release`."""
        self._holders += 1

    def release(self) -> None:
        """Free the content if nobody else holds it."""
        self._holders -= 1
        if not self._holders:
            self._drop()

    def _drop(self) -> None:
        self._space.used -= len(self.content)
        self.content.clear()
        self.whole = False
