"""The request parser: httptools, fed one request at a time. No I/O.

httptools does not report where in its input a request ends, so the input is cut where one can end:
after the head (request line and headers), after ``Content-Length`` bytes, and after each empty line
of a chunked body. httptools decides whether it does.

Invariant
    No byte of a request is parsed before the request in front of it is complete.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser
from multidict import CIMultiDict, istr

from lictor.registry.limits import input_limits

from .normalize import TOKEN, normalize_head

MAX_HEAD: Final = input_limits.HEAD.most
MAX_HEADERS: Final = input_limits.HEADER_LINES.most

_HEAD_END: Final = re.compile(rb"\n\r?\n")
_EMPTY_LINE: Final = re.compile(rb"\n\r\n")
_LINE_END: Final = re.compile(rb"\r?\n")
_HEAD_START: Final = re.compile(TOKEN + rb"(?: [^\n]* HTTP/| [^\n]*+\Z|\Z)")
_HOST: Final = istr("Host")
_LENGTH: Final = istr("Content-Length")
_ENCODING: Final = istr("Transfer-Encoding")
_EXPECT: Final = istr("Expect")


class BadRequest(Exception):
    """The input is not acceptable HTTP. The connection cannot be used any more."""

    def __init__(self, status: int = 400) -> None:
        super().__init__(status)
        self.status = status


class Message:
    """A request as it was sent. Its body may still be arriving."""

    __slots__ = (
        "body", "body_since", "complete", "headers", "is_http_1_0", "keep_alive", "length",
        "method", "on_body", "remote", "resume", "send", "target", "unread_bytes",
    )  # fmt: skip

    remote: str
    """The peer's address, or empty. The connection sets this and the next two."""
    send: Callable[[bytes], None]
    """Writes an interim response."""
    resume: Callable[[], None]
    """Asks for more of the body."""

    def __init__(self, method: str, target: str, headers: CIMultiDict[str]) -> None:
        self.method = method
        self.target = target
        """The path and query, as sent."""
        self.headers = headers
        self.is_http_1_0 = False
        self.keep_alive = True
        self.length: int | None = 0
        """The declared length of the body; ``None`` if it is chunked."""
        self.body: list[bytes] = []
        """The parts that have arrived and were not taken."""
        self.unread_bytes = 0
        self.complete = True
        """Whether the whole body has arrived."""
        self.on_body: Callable[[], None] | None = None
        """Called when more of it has arrived."""
        self.body_since: float | None = None
        """When the wait for it began."""

    def take_body(self) -> bytes:
        """Remove and return the part of the body that has arrived."""
        parts, self.body, self.unread_bytes = self.body, [], 0
        return b"".join(parts)


class RequestParser:
    """Parses the requests of one connection. Append input to :attr:`buffer`."""

    __slots__ = (
        "_complete", "_headers", "_keep_alive", "_llhttp", "_max_head", "_parts", "_remaining",
        "_searched", "_target", "buffer",
    )  # fmt: skip

    def __init__(self, max_head: int = MAX_HEAD) -> None:
        self.buffer = bytearray()
        """Input that has not been parsed."""
        self._max_head = max_head
        self._searched = 0
        """Bytes of the buffer that are known not to hold the end of a head."""
        self._target = b""
        self._headers: CIMultiDict[str] = CIMultiDict()
        self._parts: list[bytes] = []
        self._complete = False
        self._keep_alive: bool | None = None
        """``None`` until httptools has seen the end of the head."""
        self._remaining = 0
        """Body bytes still to come; in a chunked body, framing bytes that may come in a row."""
        self._llhttp = HttpRequestParser(self)

    def close(self) -> None:
        """Break the reference cycle with httptools."""
        del self._llhttp

    def read_head(self) -> Message | None:
        """The next request, once its head has arrived.

        Raises:
            BadRequest: the head is malformed, ambiguous or too large.
        """
        buffer = self.buffer
        if buffer[0] in b"\r\n":  # RFC 9112, 2.2: empty lines between requests are ignored
            buffer[:] = buffer.lstrip(b"\r\n")
        found = _HEAD_END.search(buffer, self._searched)
        if found is None:
            self._await_head()
            return None
        end = found.end()
        head = buffer[:end]
        del buffer[:end]
        self._searched = 0
        if end > self._max_head or (end > MAX_HEADERS and head.count(b"\n") > MAX_HEADERS + 2):
            raise BadRequest(431)
        try:
            return self._parse_head(head)
        except (HttpParserError, HttpParserUpgrade):
            self._llhttp = HttpRequestParser(self)
        try:
            method, normalized = normalize_head(bytes(head))
            message = self._parse_head(normalized)
        except (HttpParserError, HttpParserUpgrade, ValueError) as error:
            raise BadRequest from error
        message.method = method
        return message

    def read_body(self, message: Message) -> None:
        """Parse some of the buffer as the body of the incomplete ``message``.

        Raises:
            BadRequest: the chunked encoding is malformed.
        """
        buffer = self.buffer
        if message.length is None:  # an empty line may have begun in the previous input
            found = _LINE_END.match(buffer) or _EMPTY_LINE.search(buffer)
            end = found.end() if found else len(buffer)
        else:
            end = min(self._remaining, len(buffer))
        parts = self._parts = []
        try:
            self._llhttp.feed_data(buffer[:end])
        except HttpParserError as error:
            raise BadRequest from error
        del buffer[:end]
        self._remaining -= end
        if parts:
            part = b"".join(parts)
            parts.clear()
            message.body.append(part)
            message.unread_bytes += len(part)
            if message.length is None:
                self._remaining = self._max_head
        elif self._remaining < 0:  # endless chunk extensions or trailers
            raise BadRequest
        message.complete = self._complete

    def _await_head(self) -> None:
        """Refuse an incomplete head early, if it cannot become valid."""
        buffer = self.buffer
        if len(buffer) > self._max_head:
            raise BadRequest(431)
        if buffer and not self._searched and not _HEAD_START.match(buffer):
            raise BadRequest
        self._searched = max(len(buffer) - 2, 0)

    def _parse_head(self, head: bytes | bytearray) -> Message:
        llhttp = self._llhttp
        self._target, self._complete, self._keep_alive = b"", False, None
        headers = self._headers = CIMultiDict()
        llhttp.feed_data(head)
        if self._keep_alive is None:
            raise BadRequest
        method, target = llhttp.get_method(), self._target
        message = Message(method.decode(), target.decode("latin-1"), headers)
        version_at = len(method) + 1 + len(target)
        if not head.startswith(b" HTTP/1.1\r\n", version_at):
            if not head.startswith(b" HTTP/1.0\r\n", version_at):
                raise BadRequest
            message.is_http_1_0 = True
        hosts = len(headers.getall(_HOST, ()))
        if hosts != 1 and (hosts or not message.is_http_1_0):
            raise BadRequest
        if _EXPECT in headers and headers[_EXPECT].lower() not in {"", "100-continue"}:
            raise BadRequest(417)
        if not self._complete:
            self._expect_body(message)
        message.keep_alive = self._keep_alive
        return message

    def _expect_body(self, message: Message) -> None:
        message.complete = False
        encodings = message.headers.getall(_ENCODING, ())
        if not encodings:
            message.length = self._remaining = int(message.headers[_LENGTH].lstrip("0"))
        elif len(encodings) == 1 and encodings[0].lower() == "chunked":
            message.length, self._remaining = None, self._max_head
            self._headers = CIMultiDict()  # trailers must not become headers
        else:
            raise BadRequest

    # -- httptools callbacks ----------------------------------------------------------------------

    def on_url(self, url: bytes) -> None:
        """The target, or a part of it."""
        self._target += url

    def on_header(self, name: bytes, value: bytes) -> None:
        """A header or trailer."""
        if len(self._headers) <= MAX_HEADERS:
            self._headers.add(name.decode(), value.decode("utf-8", "surrogateescape").rstrip(" \t"))

    def on_headers_complete(self) -> None:
        """The end of the head."""
        self._keep_alive = self._llhttp.should_keep_alive()

    def on_body(self, part: bytes) -> None:
        """A part of the body, without chunk framing."""
        self._parts.append(part)

    def on_message_complete(self) -> None:
        """The end of the request."""
        self._complete = True
