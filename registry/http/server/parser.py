"""The request parser: the one place that decides where a request ends. No I/O.

The head (request line and headers) ends at the first empty line. httptools parses the headers and
says how the body is framed, and decodes a chunked body.

Invariant
    No byte of a request is parsed before the request in front of it is complete.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import quote

from httptools import HttpParserError, HttpRequestParser

from lictor.registry.http.routing.message import Body, Message
from lictor.registry.limits import input_limits

from .headers import MAX_REMEMBERED, BadRequest, parse_headers, parse_short_headers

MAX_HEAD: Final = input_limits.HEAD.maximum

_METHOD: Final = rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,32}+"
_TARGET: Final = rb"(?:/|[A-Za-z][A-Za-z0-9+.-]*+://)[!-~\x80-\xff]*+|\*"
_HEAD: Final = re.compile(
    rb"(%b) (%b) HTTP/1\.([01])\r?\n((?:[^\r\n][^\n]*+\n)*+)\r?\n" % (_METHOD, _TARGET)
)
"""As in Go, any method and a target with non-ASCII bytes, which httptools would refuse."""

_LINE_START: Final = re.compile(rb"(%b) (%b)" % (_METHOD, _TARGET))
_HEAD_START: Final = re.compile(_METHOD + rb"(?: [^\n]* HTTP/| [^\n]*+\Z|\Z)")
_HEAD_END: Final = re.compile(rb"\n\r?\n")
_LINE_END: Final = re.compile(rb"\r?\n")
_ASCII: Final = bytes(range(128))


class _Chunks:
    """Collects the data of a chunked body from httptools. Trailers are ignored."""

    def __init__(self) -> None:
        self.parts: list[bytes] = []
        self.on_body = self.parts.append
        self.complete = False

    def on_message_complete(self) -> None:
        self.complete = True


class RequestParser:
    """Parses the requests of one connection. Append input to :attr:`buffer`."""

    __slots__ = ("_chunked", "_max_head", "_remaining", "_searched", "buffer")

    def __init__(self, max_head: int = MAX_HEAD) -> None:
        self.buffer = bytearray()
        """Input that has not been parsed."""
        self._max_head = max_head
        self._searched = 0
        """Bytes of the buffer that are known not to hold the end of a head."""
        self._remaining = 0
        """Body bytes still to come; in a chunked body, framing bytes that may come in a row."""
        self._chunked: tuple[HttpRequestParser, _Chunks] | None = None

    def read_head(self, remote: str = "") -> Message | None:
        """The next request, once its head has arrived.

        Raises:
            BadRequest: the head is malformed, ambiguous or too large.
        """
        buffer = self.buffer
        found = (None if self._searched else _HEAD.match(buffer)) or self._await_head()
        if found is None:
            return None
        method, target, minor, lines = found.groups()
        end = found.end()
        if end > self._max_head:
            raise BadRequest(431)
        head = (parse_short_headers if end <= MAX_REMEMBERED else parse_headers)(minor, lines)
        del buffer[:end]
        text = target.decode() if target.isascii() else quote(target, safe=_ASCII)
        if head.length == 0:
            return Message(method.decode(), text, head, remote, None)
        self._remaining = head.length or self._max_head
        if head.length is None:
            chunks = _Chunks()
            self._chunked = (HttpRequestParser(chunks), chunks)
            self._chunked[0].feed_data(b"PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n")
        return Message(method.decode(), text, head, remote, Body())

    def refused_line(self) -> tuple[str, str]:
        """The method and target of the head that was just refused; empty if it has none."""
        found = _LINE_START.match(self.buffer)
        return (found[1].decode(), quote(found[2], safe=_ASCII)) if found else ("", "")

    def read_body(self, body: Body) -> bool:
        """Parse some of the buffer as the rest of the incomplete ``body``; whether that ends it.

        Raises:
            BadRequest: the chunked encoding is malformed.
        """
        if self._chunked is None:
            part = bytes(self.buffer[: self._remaining])
            del self.buffer[: len(part)]
            self._remaining -= len(part)
            body.complete = not self._remaining
        else:
            part = self._read_chunks(*self._chunked)
            body.complete = self._chunked[1].complete
            self._chunked = None if body.complete else self._chunked
        if part:
            body.parts.append(part)
            body.unread_bytes += len(part)
        return body.complete

    def _read_chunks(self, decoder: HttpRequestParser, chunks: _Chunks) -> bytes:
        """Httptools does not report where a body ends, so it is fed up to each empty line."""
        buffer = self.buffer
        if found := _LINE_END.match(buffer):  # the line may have begun in the previous input
            end = found.end()
        else:
            at = buffer.find(b"\n\r\n")
            end = at + 3 if at >= 0 else len(buffer)
        try:
            decoder.feed_data(buffer[:end])
        except HttpParserError as error:
            raise BadRequest from error
        del buffer[:end]
        part = b"".join(chunks.parts)
        chunks.parts.clear()
        self._remaining = self._max_head if part else self._remaining - end
        if self._remaining < 0:  # endless chunk extensions or trailers
            raise BadRequest
        return part

    def _await_head(self) -> re.Match[bytes] | None:
        """Match a head that came in pieces, in linear time. Refuse what cannot become one."""
        buffer = self.buffer
        if buffer[0] in b"\r\n":  # RFC 9112, 2.2: empty lines between requests are ignored
            buffer[:] = buffer.lstrip(b"\r\n")
        if _HEAD_END.search(buffer, self._searched):
            self._searched = 0
            if (found := _HEAD.match(buffer)) is None:
                raise BadRequest
            return found
        if len(buffer) > self._max_head:
            raise BadRequest(431)
        if buffer and not self._searched and not _HEAD_START.match(buffer):
            raise BadRequest
        self._searched = max(len(buffer) - 2, 0)
        return None
