"""Encodes replies as HTTP responses, with the header order and spelling of Go's ``net/http``."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache
from http import HTTPStatus
from typing import Final, NamedTuple

from lictor.error_codes import HEADER, ErrorCode, code_of_status
from lictor.registry.compat.encoding import indent_json
from lictor.registry.http.routing.interfaces import HTTPConfig
from lictor.registry.http.routing.message import Message
from lictor.registry.http.routing.outcomes import JSON, TEXT, Parts, Reply, Stream
from lictor.registry.http.routing.response import GzipCache, Wire, canonical, index_headers
from lictor.runtime.cache_budget import CacheBudget

OCTETS: Final = "application/octet-stream"
SNIFFED: Final = 512
"""Bytes that Go inspects to sniff the content type."""

_BINARY: Final = re.compile(rb"[\x00-\x08\x0b\x0e-\x1a\x1c-\x1f]")
_INDEX: Final = b"\r\nX-Consul-Index: "
_REASONS: Final = {status.value: status.phrase for status in HTTPStatus} | {
    413: "Request Entity Too Large"
}

ReadStatus = tuple[bool, float, bool, str]
"""Of a read: whether a leader is known, the seconds since its last contact, whether ACLs filtered
the result, and the effective consistency mode if the route shows it."""


class Streamed(NamedTuple):
    """A response of unknown length: its status line and headers, and the source of its body."""

    head: bytes
    chunks: Parts
    write_timeout: float


class ResponseEncoder:
    """Encodes the responses of one HTTP server. Thread-safe."""

    def __init__(self, config: HTTPConfig, budget: CacheBudget) -> None:
        self._zipper = GzipCache(budget)
        self._extra = {canonical(name): value for name, value in config.response_headers.items()}
        if config.translate_wan_addrs:
            self._extra["X-Consul-Translate-Addresses"] = "true"
        self._usual_head = lru_cache(maxsize=256)(self._head)

    def wire(
        self,
        sent: Message,
        reply: Reply,
        read: ReadStatus | None = None,
        index: int = 0,
        *,
        routed: bool = True,
        pretty: bool = False,
    ) -> Wire:
        """``reply`` as bytes; with ``read``, with the headers of a read at ``index``.

        ``routed`` means that a route matched: such responses vary by encoding and are compressed.
        """
        body, content_type, guessed = reply.body, reply.content_type, ""
        if pretty and content_type == JSON:
            body = indent_json(body)
        if body and not content_type:
            guessed = OCTETS if _BINARY.search(body, 0, SNIFFED) else TEXT
        zipped = sent.head.accepts_gzip and routed and body != b""
        if zipped:  # Consul's gzip handler sniffs the type before Go's server would
            body, content_type, guessed = self._zipper.zipped(body), content_type or guessed, ""
        code = None if reply.status < 400 else reply.error_code()
        form = (reply.status, code, content_type, routed, zipped, read)
        head, rest = self._head(form, reply.headers) if reply.headers else self._usual_head(form)
        if rest:
            head = b"%b%d%b" % (head, index or 1, rest)
        tail = b"Content-Length: %d\r\n" % len(body)
        if guessed:
            tail += f"Content-Type: {guessed}\r\n".encode()
        return Wire(head, tail, body, reply.status, code)

    def stream(self, stream: Stream) -> Streamed:
        """The response for a streamed body."""
        head, _ = self._head((200, None, stream.content_type, True, False, None), stream.headers)
        return Streamed(head, stream.chunks, stream.write_timeout)

    def large_head(
        self, reply: Reply, read: ReadStatus | None, index: int, *, zipped: bool
    ) -> bytes:
        """The status line and headers that :meth:`wire` would give ``reply``, without a length."""
        head, rest = self._head((200, None, JSON, True, zipped, read), reply.headers)
        return b"%b%d%b" % (head, index or 1, rest) if rest else head

    def _head(
        self,
        form: tuple[int, ErrorCode | None, str, bool, bool, ReadStatus | None],
        own: Mapping[str, str] | None = None,
    ) -> tuple[bytes, bytes]:
        """The status line and headers, cut in two where the index of a read goes."""
        status, code, content_type, routed, zipped, read = form
        given = {**(own or {}), **self._extra}
        headers: dict[str, str] = {}
        if read is not None:
            headers = index_headers(1, known_leader=read[0], last_contact=read[1], filtered=read[2])
            if read[3]:
                headers["X-Consul-Effective-Consistency"] = read[3]
        headers |= given
        if code is not None:
            headers[HEADER] = code
        if routed:
            headers["Vary"] = "Accept-Encoding"
        if content_type:
            headers["Content-Type"] = content_type
        if zipped:
            headers["Content-Encoding"] = "gzip"
        lines = [f"HTTP/1.1 {status} {_REASONS.get(status, 'Unknown')}\r\n"]
        lines += [f"{name}: {_one_line(value)}\r\n" for name, value in sorted(headers.items())]
        head = "".join(lines).encode("utf-8", "surrogateescape")
        if read is None or "X-Consul-Index" in given:
            return head, b""
        before, _, after = head.partition(_INDEX + b"1")
        return before + _INDEX, after


def rejection(status: int, date: bytes) -> bytes:
    """Go's response to a request that is not acceptable HTTP. ``date`` is the header line."""
    text = f"{status} {_REASONS[status]}".encode()
    start = b"HTTP/1.1 %b\r\n%b: %b\r\n" % (text, HEADER.encode(), code_of_status(status).encode())
    if status == HTTPStatus.EXPECTATION_FAILED:
        return b"%bConnection: close\r\n%bContent-Length: 0\r\n\r\n" % (start, date)
    return b"%bContent-Type: %b\r\nConnection: close\r\n\r\n%b" % (start, TEXT.encode(), text)


def _one_line(value: str) -> str:
    """``value`` with line breaks replaced by spaces, as in Go."""
    return value.replace("\r", " ").replace("\n", " ")
