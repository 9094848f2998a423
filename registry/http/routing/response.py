"""HTTP response serialization, with the header order and spelling of Go's ``net/http``."""

from __future__ import annotations

import asyncio
import gzip
import re
from collections import OrderedDict
from collections.abc import Mapping
from email.utils import formatdate
from http import HTTPStatus
from threading import Lock
from typing import Final

from aiohttp import web
from aiohttp.abc import AbstractStreamWriter
from typing_extensions import override

from lictor.registry.compat.encoding import indent_json, units_of
from lictor.registry.limits.budget import spend

from .outcomes import JSON, TEXT, Reply

GZIP_LEVEL: Final = 1
"""The fastest level: responses are small, and mostly served from the cache."""

GZIP_COST: Final = 4
"""How many times longer it takes to compress a body than to encode it."""

LARGE: Final = 16 * 1024
"""Bytes from which a body is sent without copying; a smaller one is cheaper to copy."""

_GZIP: Final = re.compile(r",\s*+gzip\s*+(?:;([^,]*+)|,|\Z)", re.IGNORECASE)
_NO_QUALITY: Final = re.compile(r"\s*q\s*=\s*0(\.0*)?\s*")

OCTETS: Final = "application/octet-stream"
SNIFFED: Final = 512
"""Bytes that Go inspects to sniff the content type."""

_BINARY: Final = re.compile(rb"[\x00-\x08\x0b\x0e-\x1a\x1c-\x1f]")

_REASONS: Final = {status.value: status.phrase for status in HTTPStatus} | {
    413: "Request Entity Too Large"
}


class Dates:
    """The ``Date`` header, formatted once per second."""

    __slots__ = ("_line", "_second")

    def __init__(self) -> None:
        self._second = -1
        self._line = b""

    def line(self, wall: float) -> bytes:
        """The header line for the time ``wall`` (seconds since the epoch)."""
        second = int(wall)
        if second != self._second:
            self._second = second
            self._line = f"Date: {formatdate(second, usegmt=True)}\r\n".encode()
        return self._line


def index_headers(
    index: int, *, known_leader: bool, last_contact: float, filtered: bool = False
) -> dict[str, str]:
    """The response headers of a blocking query.

    ``last_contact`` is in seconds. ``filtered`` says that ACLs removed part of the result.
    """
    headers = {
        "X-Consul-Index": str(max(index, 1)),
        "X-Consul-Knownleader": "true" if known_leader else "false",
        "X-Consul-Lastcontact": str(round(last_contact * 1000)),
        "X-Consul-Query-Backend": "blocking-query",
    }
    if filtered:
        headers["X-Consul-Results-Filtered-By-Acls"] = "true"
    return headers


def cache_headers(*, hit: bool, age: float) -> dict[str, str]:
    """The ``X-Cache`` and ``Age`` headers. ``age`` is in seconds."""
    return {"X-Cache": "HIT", "Age": str(int(age))} if hit else {"X-Cache": "MISS"}


def contact_lines(known_leader: bool, last_contact: float) -> bytes:  # noqa: FBT001 - two facts
    """The staleness headers as :func:`to_wire` writes them. ``last_contact`` is in seconds."""
    known = b"true" if known_leader else b"false"
    contact = round(last_contact * 1000)
    return b"X-Consul-Knownleader: %b\r\nX-Consul-Lastcontact: %d\r\n" % (known, contact)


def canonical(name: str) -> str:
    """A header name as Go writes it: ``x-foo`` is ``X-Foo``."""
    return "-".join(part[:1].upper() + part[1:].lower() for part in name.split("-"))


def accepts_gzip(header: str) -> bool:
    """Whether an ``Accept-Encoding`` header allows gzip."""
    found = _GZIP.search(f",{header}")
    return found is not None and not _NO_QUALITY.fullmatch(found[1] or "")


class GzipCache:
    """Compresses bodies and caches recent results, for clients that block on the same query."""

    def __init__(self, *, max_bytes: int = 16 * 1024 * 1024) -> None:
        self._zipped: OrderedDict[bytes, bytes] = OrderedDict()
        self._bytes = 0
        self._max_bytes = max_bytes
        self._lock = Lock()

    def zipped(self, body: bytes) -> bytes:
        """``body`` compressed with gzip. Thread-safe."""
        may_keep = len(body) <= self._max_bytes
        known = self._zipped.get(body) if may_keep else None
        if known is not None:
            return known
        spend(GZIP_COST * units_of(len(body)))
        zipped = gzip.compress(body, GZIP_LEVEL, mtime=0)
        with self._lock:
            if may_keep and self._zipped.setdefault(body, zipped) is zipped:
                self._bytes += len(body) + len(zipped)
            while self._bytes > self._max_bytes:
                old, its = self._zipped.popitem(last=False)
                self._bytes -= len(old) + len(its)
        return zipped


class Wire:
    """A serialized reply without its ``Date`` header, which goes between ``head`` and ``tail``."""

    __slots__ = ("body", "head", "tail")

    def __init__(self, head: bytes, tail: bytes, body: bytes) -> None:
        self.head = head
        """Status line and the handler's headers."""
        self.tail = tail
        """``Content-Length`` and the headers after it, up to the empty line."""
        self.body = body

    def at(self, date: bytes, *, keep_alive: bool = True) -> Response:
        """The response, with the ``Date`` line given."""
        if len(self.body) < LARGE:
            whole = b"".join((self.head, date, self.tail, self.body))
            return Response(whole, keep_alive=keep_alive)
        head = b"".join((self.head, date, self.tail))
        return Response(head, self.body, keep_alive=keep_alive)


def to_wire(
    reply: Reply,
    *,
    extra: Mapping[str, str],
    routed: bool,
    pretty: bool,
    zipper: GzipCache | None,
    connection: str,
    without_body: bool = False,
) -> Wire:
    """Serialize ``reply``.

    ``extra`` are additional headers. ``routed`` means that a route matched: such responses vary by
    encoding and are compressed by ``zipper``, if given. ``connection`` is the value of the
    ``Connection`` header, if any. ``without_body`` omits the body.
    """
    body = reply.body
    if pretty and reply.content_type == JSON:
        body = indent_json(body)
    headers = {**reply.headers, **extra}
    guessed = ""
    if routed:
        headers["Vary"] = "Accept-Encoding"
    if reply.content_type:
        headers["Content-Type"] = reply.content_type
    elif body:
        guessed = OCTETS if _BINARY.search(body, 0, SNIFFED) else TEXT
    if routed and zipper is not None and body:
        body = zipper.zipped(body)
        if guessed:  # Consul's gzip handler sniffs the type before Go's server would
            headers["Content-Type"], guessed = guessed, ""
        headers["Content-Encoding"] = "gzip"
    lines = [f"HTTP/1.1 {reply.status} {_REASONS.get(reply.status, 'Unknown')}\r\n"]
    lines += [f"{name}: {one_line(value)}\r\n" for name, value in sorted(headers.items())]
    tail = [f"Content-Length: {len(body)}\r\n"]
    if guessed:
        tail.append(f"Content-Type: {guessed}\r\n")
    if connection:
        tail.append(f"Connection: {connection}\r\n")
    tail.append("\r\n")
    return Wire(
        "".join(lines).encode("utf-8", "surrogateescape"),
        "".join(tail).encode(),
        b"" if without_body else body,
    )


def one_line(value: str) -> str:
    """``value`` with line breaks replaced by spaces, as in Go."""
    return value.replace("\r", " ").replace("\n", " ") if "\n" in value or "\r" in value else value


class Response:
    """A complete response as bytes."""

    __slots__ = ("body", "data", "ends_connection", "rounds")

    def __init__(self, data: bytes, body: bytes = b"", *, keep_alive: bool) -> None:
        self.data = data
        self.body = body
        """A large body, sent after ``data``."""
        self.ends_connection = not keep_alive
        """Whether the connection closes after this response."""
        self.rounds = 0
        """The number of batches in which it was sent; counted only if it is large."""

    def write_to(self, transport: asyncio.WriteTransport) -> None:
        """Write the response to ``transport``."""
        if self.body:
            transport.writelines((self.data, self.body))
        else:
            transport.write(self.data)


class WireResponse(web.StreamResponse):
    """A pre-serialized response that aiohttp sends unchanged."""

    def __init__(self, response: Response) -> None:
        super().__init__()
        self._response = response
        self._keep_alive = not response.ends_connection

    @override
    async def prepare(self, request: web.BaseRequest) -> AbstractStreamWriter | None:
        """Write the response, with backpressure from a slow client."""
        transport = request.transport
        if transport is None or transport.is_closing():
            raise ConnectionResetError("the client disconnected")
        self._response.write_to(transport)
        await request.writer.drain()
        return None

    @override
    async def write_eof(self, data: bytes = b"") -> None:
        """Nothing is left to write."""


def malformed(status: int) -> Response:
    """The response to a request that is not valid HTTP."""
    text = b"400 Bad Request" if status == 400 else b"500 Internal Server Error"
    head = b"HTTP/1.1 " + text + b"\r\nContent-Type: text/plain; charset=utf-8\r\n"
    return Response(head + b"Connection: close\r\n\r\n" + text, keep_alive=False)
