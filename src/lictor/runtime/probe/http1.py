"""One exchange in HTTP/1. Pure.

The headers are read here, because httptools refuses names, values and repetitions that real
programs send. Nothing is forwarded, and a connection serves one request, so leniency is safe.
"""

from __future__ import annotations

import re
from http import HTTPStatus
from math import inf
from typing import Final, override

import httptools

from .request import Location, NoResponse, Request, all_headers, encode
from .response import HEAD_TOO_LARGE, MAX_HEAD_BYTES, Exchange

MAX_INTERIM_RESPONSES: Final = 100

_PROTOCOL: Final = b"HTTP/"
_HEAD_END: Final = re.compile(rb"\n\r?\n")
_STATUS_LINE: Final = re.compile(rb"HTTP/(\d+\.\d+) +(\d{3})(?: ([^\n]*?))?\r?\n")
_FOLD: Final = re.compile(rb"\r?\n[ \t]+")
_NO_COLON: Final = re.compile(rb"\n[^:\n]++\n")
_NEEDED_HEADER: Final = re.compile(
    rb"\n(content-length|content-encoding|transfer-encoding|location):([^\n]*)", re.IGNORECASE
)
_LENGTH: Final = re.compile(rb"\+?\d{1,19}")
_WITHOUT_BODY: Final = frozenset(
    {HTTPStatus.SWITCHING_PROTOCOLS, HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED}
)
_CHUNKED_HEAD: Final = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def _invalid(problem: str) -> NoResponse:
    return NoResponse(f"the response is not valid HTTP: {problem}")


class Http1Exchange(Exchange):
    """Asks the server to close the connection after its response."""

    def __init__(self, request: Request, location: Location) -> None:
        super().__init__(request)
        headers = all_headers(request, location)
        if ("Connection", "close") not in headers:
            headers.append(("Connection", "close"))
        lines = "".join([f"{name}: {value}\r\n" for name, value in headers])
        head = f"{request.method} {location.target} HTTP/1.1\r\n{lines}\r\n"
        self._unsent = encode(head) + request.body
        self._is_head = request.method == "HEAD"
        self._buffer = bytearray()
        self._head_start = self._interim_responses = 0
        self._missing_bytes = inf
        self._chunks: httptools.HttpResponseParser | None = None

    @override
    def data_to_send(self) -> bytes:
        unsent, self._unsent = self._unsent, b""
        return unsent

    @override
    def feed(self, data: bytes) -> None:
        if self.response is None:
            data = self._feed_head(data)
        if self.response is None or self.is_done:
            return
        if self._chunks is not None:
            try:
                self._chunks.feed_data(data)
            except httptools.HttpParserError, httptools.HttpParserUpgrade:
                self.is_done = True  # broken chunks only shorten the body
        else:
            self.on_body(data[: int(min(self._missing_bytes, len(data)))])
        self._missing_bytes -= len(data)
        if self._missing_bytes <= 0:
            self.is_done = True

    def on_message_complete(self) -> None:
        """Record the last chunk."""
        self.is_done = True

    def _feed_head(self, data: bytes) -> bytes:
        """Return the bytes after the final response's headers."""
        buffer = self._buffer
        searched = max(len(buffer) - len(b"\n\r"), self._head_start)
        buffer += data
        while self.response is None:
            start = self._head_start
            if not _PROTOCOL.startswith(buffer[start : start + len(_PROTOCOL)]):
                raise _invalid("it does not begin with a status line")
            end = _HEAD_END.search(buffer, searched, MAX_HEAD_BYTES)
            if end is None:
                if len(buffer) >= MAX_HEAD_BYTES:
                    raise NoResponse(HEAD_TOO_LARGE)
                return b""
            self._parse_head(bytes(buffer[start : end.start() + 1]))
            self._head_start = searched = end.end()
        self._buffer = bytearray()
        return bytes(buffer[searched:])

    def _parse_head(self, head: bytes) -> None:
        status_line = _STATUS_LINE.match(head)
        if status_line is None:
            raise _invalid("its status line is malformed")
        version, status, reason = status_line[1], int(status_line[2]), status_line[3] or b""
        headers = _needed_headers(head[status_line.end() - 1 :])
        if HTTPStatus.CONTINUE <= status < HTTPStatus.OK and status not in _WITHOUT_BODY:
            self._interim_responses += 1
            if self._interim_responses > MAX_INTERIM_RESPONSES:
                raise NoResponse(f"more than {MAX_INTERIM_RESPONSES} interim responses")
            return
        encoding = headers.get(b"transfer-encoding", b"").lower()
        is_chunked = encoding.endswith(b"chunked") and version >= b"1.1"
        length = None if is_chunked else headers.get(b"content-length")
        if length and status not in _WITHOUT_BODY:
            if not _LENGTH.fullmatch(length):
                raise _invalid("its Content-Length is not a number")
            self._missing_bytes = int(length)
        if self._is_head or status in _WITHOUT_BODY:
            self.is_done = True
        elif is_chunked:
            self._missing_bytes = self._room_bytes + MAX_HEAD_BYTES  # with extensions and trailers
            self._chunks = httptools.HttpResponseParser(self)
            self._chunks.set_dangerous_leniencies(
                lenient_optional_cr_before_lf=True, lenient_spaces_after_chunk_size=True
            )
            self._chunks.feed_data(_CHUNKED_HEAD)
        self._begin_response(status, reason.decode(errors="replace"), headers)


def _needed_headers(lines: bytes) -> dict[bytes, bytes]:
    """The first value of each header that the client acts on, by lower-case name.

    ``lines`` begins and ends with a line feed. Raises NoResponse.
    """
    if lines.startswith((b"\n ", b"\n\t")):
        raise _invalid("its first header begins with a space")
    lines = _FOLD.sub(b" ", lines)
    if _NO_COLON.search(lines):
        raise _invalid("a header has no colon")
    headers: dict[bytes, bytes] = {}
    for written_name, written_value in _NEEDED_HEADER.findall(lines):
        name, value = written_name.lower(), written_value.strip()
        if headers.setdefault(name, value) != value and name == b"content-length":
            raise _invalid("it has two different values of Content-Length")
    return headers
