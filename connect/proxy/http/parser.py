"""Parses and serializes HTTP/1.1 request and response headers.

The grammar is llhttp's (``httptools``) with no lenient flags. Anything else that two parsers might
read differently is refused, to prevent request smuggling.

Source: RFC 9112; for what is refused, section 11.2 and ``docs/reference/request-validation.md``.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import httptools
import msgspec

from lictor.connect.errors import ConnectError

MAX_HEAD: Final = 64 * 1024
"""Bytes of the start line and headers, including the final empty line."""

MAX_HEADERS: Final = 100
MAX_DIGITS: Final = 20
"""Of a Content-Length. llhttp accepts any number of leading zeros; ``int`` raises on thousands."""
END_OF_HEAD: Final = b"\r\n\r\n"
CONNECT: Final = "CONNECT"
GRPC_STATUS: Final = "grpc-status"
_DECIDING: Final = frozenset(
    {"host", "content-length", "transfer-encoding", "upgrade", GRPC_STATUS}
)

Headers = tuple[tuple[str, str], ...]
"""In received order and letter case; non-ASCII bytes are decoded as Latin-1."""


class Malformed(ConnectError):
    """Invalid or unsupported HTTP/1.1; the sender is at fault.

    ``status`` is the reply to a malformed request; a malformed response always becomes a 502.
    """

    def __init__(self, reason: str, status: int = 400) -> None:
        super().__init__(reason)
        self.reason = reason
        self.status = status


class Irregularity(NamedTuple):
    """Why the strict rules refuse a request, and with which status; see :mod:`.irregular`."""

    reason: str
    status: int


class Framing(msgspec.Struct, frozen=True):
    """How the body of a message is delimited."""

    length: int | None = 0
    """Bytes; ``None`` if chunked or delimited by connection close."""
    chunked: bool = False

    @property
    def until_close(self) -> bool:
        """Whether the body ends when the connection closes."""
        return self.length is None and not self.chunked

    @property
    def empty(self) -> bool:
        """Whether there is no body."""
        return self.length == 0


CHUNKED: Final = Framing(None, chunked=True)
UNTIL_CLOSE: Final = Framing(None)
NOTHING: Final = Framing()


class RequestHead(msgspec.Struct, frozen=True):
    """A request, without its body."""

    method: str
    target: str
    headers: Headers
    framing: Framing = NOTHING
    version: str = "1.1"
    upgrade: str = ""
    """The requested upgrade protocol in lower case; empty if none."""
    irregularity: Irregularity | None = None
    """What is irregular about the request. No permission or route may decide on such a request."""

    @property
    def persistent(self) -> bool:
        """Whether another request may follow; never for HTTP/1.0."""
        return self.version == "1.1" and "close" not in tokens(self.headers, "connection")


class ResponseHead(msgspec.Struct, frozen=True):
    """A response, without its body."""

    status: int
    phrase: str
    headers: Headers
    framing: Framing = NOTHING
    version: str = "1.1"
    grpc_status: int | None = None

    @property
    def interim(self) -> bool:
        """Whether another response to the same request follows."""
        return 100 <= self.status < 200 and self.status != 101

    @property
    def persistent(self) -> bool:
        """Whether the connection can be reused."""
        return (
            self.version == "1.1"
            and not self.framing.until_close
            and "close" not in tokens(self.headers, "connection")
        )


def tokens(headers: Headers, name: str) -> list[str]:
    """The lower-cased comma-separated tokens of all headers with the lower-case ``name``."""
    words: list[str] = []
    for key, value in headers:
        if key.lower() == name:
            words += [word for part in value.lower().split(",") if (word := part.strip(" \t"))]
    return words


def grpc_status(headers: Headers) -> int | None:
    """The gRPC status in ``headers`` or trailers, if there is a valid one."""
    code = next(iter(tokens(headers, GRPC_STATUS)), "")
    return int(code) if code.isdecimal() and len(code) <= 9 else None


class _Sink:
    """The httptools callbacks."""

    __slots__ = ("complete", "deciding", "headers", "phrase", "url")

    def __init__(self) -> None:
        self.url = b""
        self.phrase = b""
        self.headers: list[tuple[str, str]] = []
        self.deciding: dict[str, list[str]] = {}
        """The values of the headers in ``_DECIDING``, collected to avoid a second scan."""
        self.complete = False

    def on_url(self, url: bytes) -> None:
        self.url += url

    def on_status(self, phrase: bytes) -> None:
        self.phrase += phrase

    def on_header(self, name: bytes, value: bytes) -> None:
        key, text = name.decode("latin-1"), value.decode("latin-1").strip(" \t")
        self.headers.append((key, text))
        if (key := key.lower()) in _DECIDING:
            self.deciding.setdefault(key, []).append(text)

    def on_headers_complete(self) -> None:
        self.complete = True


def parse_request(head: bytes, *, any_count: bool = False) -> RequestHead:
    """Parse the request in ``head``, which ends with its first empty line.

    ``any_count`` lifts the limit on the number of headers.

    Raises:
        Malformed: it is invalid or ambiguous.
    """
    sink = _Sink()
    parser = httptools.HttpRequestParser(sink)
    _feed(parser, sink, head)
    headers, version = _checked(sink, parser.get_http_version(), any_count=any_count)
    method = parser.get_method().decode("ascii")
    if method == CONNECT:
        raise Malformed("CONNECT is not supported", 501)
    hosts = sink.deciding.get("host", ())
    if len(hosts) > 1 or (version == "1.1" and not hosts):
        raise Malformed("a request must have exactly one Host")
    framing = _length(headers, sink.deciding, version) or NOTHING
    return RequestHead(
        method=method,
        target=sink.url.decode("latin-1"),
        headers=headers,
        framing=framing,
        version=version,
        upgrade=_upgrade(headers, version, framing) if "upgrade" in sink.deciding else "",
    )


def parse_response(head: bytes, *, method: str, any_count: bool = False) -> ResponseHead:
    """Parse the response in ``head`` to a request with ``method``.

    Raises:
        Malformed: it is invalid or ambiguous.
    """
    sink = _Sink()
    parser = httptools.HttpResponseParser(sink)
    _feed(parser, sink, head)
    headers, version = _checked(sink, parser.get_http_version(), any_count=any_count)
    status = parser.get_status_code()
    if not 100 <= status <= 999:
        raise Malformed(f"invalid status: {status}")
    declared = _length(headers, sink.deciding, version)
    if method == "HEAD" or status < 200 or status in {204, 304}:
        declared = NOTHING
    return ResponseHead(
        status=status,
        phrase=sink.phrase.decode("latin-1"),
        headers=headers,
        framing=UNTIL_CLOSE if declared is None else declared,
        version=version,
        grpc_status=grpc_status(headers) if GRPC_STATUS in sink.deciding else None,
    )


def _feed(
    parser: httptools.HttpRequestParser | httptools.HttpResponseParser, sink: _Sink, head: bytes
) -> None:
    if not head.count(b"\n") == head.count(b"\r\n") == head.count(b"\r"):
        raise Malformed("bare CR or LF in the headers")
    try:
        parser.feed_data(head)
    except httptools.HttpParserUpgrade:
        pass  # the headers are complete; the upgrade is decided here, not by llhttp
    except httptools.HttpParserError as error:
        raise Malformed(str(error)) from error
    if not sink.complete:
        raise Malformed("incomplete headers")


def _checked(sink: _Sink, version: str, *, any_count: bool) -> tuple[Headers, str]:
    if version not in {"1.0", "1.1"}:
        raise Malformed(f"HTTP/{version} is not supported", 505)
    if len(sink.headers) > MAX_HEADERS and not any_count:
        raise Malformed(f"more than {MAX_HEADERS} header fields", 431)
    return tuple(sink.headers), version


def _length(headers: Headers, deciding: dict[str, list[str]], version: str) -> Framing | None:
    """The framing that the headers declare, or ``None``.

    llhttp has already refused a length with an encoding, two lengths, and a non-numeric length.
    """
    lengths = deciding.get("content-length")
    if "transfer-encoding" in deciding:
        codings = tokens(headers, "transfer-encoding")
        if not codings:  # older versions of llhttp accept it
            raise Malformed("Transfer-Encoding is empty")
        if codings != ["chunked"] or version != "1.1" or lengths:
            raise Malformed("the only supported transfer coding is chunked", 501)
        return CHUNKED
    if not lengths:
        return None
    (length, *others) = lengths
    if others or len(length) > MAX_DIGITS or not length.isascii() or not length.isdigit():
        raise Malformed("invalid Content-Length")
    return Framing(int(length))


def _upgrade(headers: Headers, version: str, framing: Framing) -> str:
    """The permitted upgrade protocol: none with a body, and not HTTP/2, which would bypass RBAC."""
    if version != "1.1" or not framing.empty or "upgrade" not in tokens(headers, "connection"):
        return ""
    requested = tokens(headers, "upgrade")
    if len(requested) != 1 or requested[0].startswith(("h2", "http", "tls")):
        return ""
    return requested[0]


def request_bytes(head: RequestHead) -> bytes:
    """Serialize ``head``."""
    return _written(f"{head.method} {head.target} HTTP/1.1", head.headers)


def response_bytes(head: ResponseHead) -> bytes:
    """Serialize ``head``."""
    return _written(f"HTTP/1.1 {head.status} {head.phrase}", head.headers)


def _written(first: str, headers: Headers) -> bytes:
    lines = [first, *map(": ".join, headers), "", ""]
    return "\r\n".join(lines).encode("latin-1")
