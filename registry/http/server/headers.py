"""Parses the header lines of a request with httptools, which also decides how its body is framed.

Go accepts some that httptools refuses, and those are rewritten first: bare LF line endings, folded
lines, a ``Content-Length`` that is repeated or comes with chunked encoding, and ``Upgrade``, which
is ignored. Source: observed on Consul 1.8.7. If a proxy in front of the agent could frame such a
request differently, it is the last one of its connection (RFC 9112, 6.1).
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser
from multidict import CIMultiDict, CIMultiDictProxy

from lictor.registry.http.routing.cross_origin import public_host
from lictor.registry.http.routing.message import Head
from lictor.registry.http.routing.response import accepts_gzip
from lictor.registry.limits import input_limits

MAX_HEADERS: Final = input_limits.HEADER_LINES.maximum

MAX_REMEMBERED: Final = 1024
"""Parsed header blocks that are kept, and the bytes of each. Clients tend to repeat theirs."""

READ_OPTIONS: Final = ("Cache-Control", "X-Consul-Namespace", "X-Consul-Partition")
"""The headers that are validated before a handler runs."""

VARY: Final = (*READ_OPTIONS, "Accept-Encoding")
"""The headers that can affect a cacheable read, besides those that carry the token."""

_CHUNKED: Final = re.compile(rb"transfer-encoding:[ \t]*+chunked", re.IGNORECASE)
_LENGTH: Final = re.compile(rb"^content-length:", re.IGNORECASE | re.MULTILINE)
_FOLDED_FRAMING: Final = re.compile(
    rb"^(?:content-length|transfer-encoding):[^\n]*+\n[ \t]", re.IGNORECASE | re.MULTILINE
)


class BadRequest(Exception):
    """The input is not acceptable HTTP. The connection cannot be used any more."""

    def __init__(self, status: int = 400) -> None:
        super().__init__(status)
        self.status = status


class _Fields:
    """Collects what httptools finds."""

    __slots__ = ("headers", "keep_alive", "parser")

    def __init__(self) -> None:
        self.headers: CIMultiDict[str] = CIMultiDict()
        self.keep_alive: bool | None = None
        """``None`` until the end of the headers."""
        self.parser = HttpRequestParser(self)

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers.add(name.decode(), value.decode("utf-8", "surrogateescape").rstrip(" \t"))

    def on_headers_complete(self) -> None:
        self.keep_alive = self.parser.should_keep_alive()

    @classmethod
    def parse(cls, minor: bytes, lines: bytes) -> _Fields | None:
        fields = cls()
        try:
            fields.parser.feed_data(b"PUT / HTTP/1.%b\r\n%b\r\n" % (minor, lines))
        except HttpParserError, HttpParserUpgrade:
            return None
        finally:
            del fields.parser  # a reference cycle
        return None if fields.keep_alive is None else fields


def parse_headers(minor: bytes, lines: bytes) -> Head:
    """Parse the header ``lines`` of an HTTP/1.``minor`` request, each with its line ending. Pure.

    Raises:
        BadRequest: they are malformed, ambiguous or too many.
    """
    if len(lines) > MAX_HEADERS and lines.count(b"\n") > MAX_HEADERS:
        raise BadRequest(431)
    fields = _Fields.parse(minor, lines) or _Fields.parse(minor, _normalized(lines))
    if fields is None:
        raise BadRequest
    headers, is_http_1_0 = fields.headers, minor == b"0"
    hosts = len(headers.getall("Host", ()))
    if hosts != 1 and (hosts or not is_http_1_0):
        raise BadRequest
    if "Expect" in headers and headers["Expect"].lower() not in {"", "100-continue"}:
        raise BadRequest(417)
    length: int | None = 0
    is_ambiguous = False
    if "Transfer-Encoding" in headers:
        length = None
        is_ambiguous = is_http_1_0 or bool(_LENGTH.search(lines))
        if [each.lower() for each in headers.getall("Transfer-Encoding")] != ["chunked"]:
            raise BadRequest
    elif "Content-Length" in headers:
        length = int(headers["Content-Length"].lstrip("0") or "0")
    if length is None or "Content-Length" in headers:
        is_ambiguous = is_ambiguous or bool(_FOLDED_FRAMING.search(lines))
    varying = [headers.get(name, "") for name in VARY]
    return Head(
        CIMultiDictProxy(headers),
        length,
        is_http_1_0,
        bool(fields.keep_alive) and not is_ambiguous,
        _token_of(headers),
        "Accept-Encoding" in headers and accepts_gzip(headers["Accept-Encoding"]),
        any(varying[: len(READ_OPTIONS)]),
        "\n".join(varying),
        "Origin" in headers or "Sec-Fetch-Site" in headers,
        public_host(headers.get("Host", "")),
    )


parse_short_headers: Final = lru_cache(maxsize=MAX_REMEMBERED)(parse_headers)


def _token_of(headers: CIMultiDict[str]) -> str:
    """The ACL token: ``X-Consul-Token``, or else the bearer token, or empty."""
    if given := headers.get("X-Consul-Token"):
        return given
    scheme, _, rest = headers.get("Authorization", "").strip().partition(" ")
    return rest.split()[0] if scheme.lower() == "bearer" and rest.strip() else ""


def local_head(token: str, *, length: int) -> Head:
    """The head of a request from inside the process, with a body of ``length`` bytes."""
    token = token.strip(" \t")  # as in a header line
    headers = CIMultiDict(Host="localhost")
    if token:
        headers["X-Consul-Token"] = token
    if length:
        headers["Content-Length"] = str(length)
    return Head(
        CIMultiDictProxy(headers),
        length,
        is_http_1_0=False,
        keep_alive=True,
        token=token,
        accepts_gzip=False,
        has_options=False,
        vary="\n".join("" for _ in VARY),
    )


def _normalized(block: bytes) -> bytes:
    """The header lines ``block`` as httptools accepts them. Conflicting lengths stay."""
    lines = _unfolded([line.removesuffix(b"\r") for line in block.split(b"\n")[:-1]])
    retained: list[bytes] = []
    lengths: set[bytes] = set()
    chunked = any(map(_CHUNKED.fullmatch, lines))
    for line in lines:
        name, _, value = line.lower().partition(b":")
        if name == b"content-length" and (length := value.strip(b" \t")).isdigit():
            is_redundant = length in lengths or (chunked and not lengths)
            lengths.add(length)
            if is_redundant:
                continue
        retained.append((b"Ignored-" if name == b"upgrade" else b"") + line + b"\r\n")
    return b"".join(retained)


def _unfolded(lines: list[bytes]) -> list[bytes]:
    """``lines`` with folded ones joined, and without trailing white space."""
    headers: list[list[bytes]] = []
    for line in lines:
        if headers and line[:1] in {b" ", b"\t"}:
            headers[-1].append(line.strip(b" \t"))
        else:
            headers.append([line])
    return [b" ".join(parts).rstrip(b" \t") for parts in headers]
