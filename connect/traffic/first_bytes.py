"""What the first bytes of a connection say about its protocol. Pure.

The result only advises. No proxy waits for these bytes, or relays by them.
"""

from __future__ import annotations

import re
from typing import Final

MAX_FIRST_BYTES: Final = 1024
"""Enough for the headers of a gRPC client's first call."""

SERVER_FIRST: Final = "server-first"
SILENT: Final = "silent"
"""A caller of an ``http`` service that waited without sending anything, and gave up."""
REFUSED: Final = "refused"
"""Not of first bytes: a request or a response that a container's proxy could not pass as HTTP/1."""
OBSERVATIONS: Final = (SERVER_FIRST, "tls", "other", "grpc", "http2", "http", SILENT)

_HTTP1: Final = re.compile(rb"(\r\n)*[A-Z_-]+ (/|\*|https?:)(\S* HTTP/1\.[01]\r?\n|\S{960})")
_INCOMPLETE: Final = re.compile(rb"(\r\n)*[A-Z_-]*( \S*( [HTP/012.]*\r?)?)?")
_HTTP2: Final = b"PRI * HTTP/2.0\r\n"
_GRPC: Final = re.compile(rb"application/grpc|\x1d\x75\xd0\x62\x0d\x26\x3d\x4c\x4d\x65\x64")
"""The content type, plain or in HPACK's Huffman code. Source: RFC 7541, appendix B."""
_HTTP_SERVER: Final = re.compile(rb"HTTP/1\.|\0..\x04\0{5}", re.DOTALL)
"""What HTTP servers send unasked: a 408, or the SETTINGS frame of HTTP/2."""


def is_banner(content: bytes) -> bool:
    """Whether ``content``, which a server sent before its client, shows :data:`SERVER_FIRST`."""
    return not _HTTP_SERVER.match(content)


def observe(request: bytes) -> str:
    """The protocol of a client that began with ``request``; empty if that does not tell yet."""
    if request.startswith(_HTTP2):
        return "grpc" if _GRPC.search(request) else "http2"
    if _HTTP1.match(request):
        return "http"
    if request.startswith(b"\x16\x03"):
        return "tls"
    return "" if len(request) < MAX_FIRST_BYTES and _INCOMPLETE.fullmatch(request) else "other"
