"""What a check learns from a response, in either version of HTTP. Pure."""

from __future__ import annotations

import zlib
from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from .request import Request

MAX_HEAD_BYTES: Final = 1024 * 1024
"""Limit on the status lines and headers of a response, its interim responses included."""
HEAD_TOO_LARGE: Final = f"the response's headers exceed {MAX_HEAD_BYTES} bytes"

MIN_READ_COST: Final = 64
"""Bytes that a chunk or a frame counts towards a limit at least, which bounds their number."""

_COMPRESSED: Final = frozenset({b"gzip", b"deflate"})
_ZLIB_OR_GZIP: Final = zlib.MAX_WBITS | 32


class Response(Struct, kw_only=True):
    """A final response, with as much of its body as could be read."""

    status: int
    reason: str
    body: bytes = b""
    location: str = ""


class Exchange(ABC):
    """One request and its response, as the bytes of a connection."""

    def __init__(self, request: Request) -> None:
        self.response: Response | None = None
        """Set once the final status and its headers have arrived."""
        self.is_done = False
        self._keep_bytes = max(request.keep_bytes, 1)
        self._room_bytes = request.max_body_bytes
        self._inflater: zlib._Decompress | None = None

    @abstractmethod
    def data_to_send(self) -> bytes:
        """Take the bytes that wait to be sent."""

    @abstractmethod
    def feed(self, data: bytes) -> None:
        """Parse the next bytes. Raises NoResponse, which does not undo a ``response``."""

    def _begin_response(self, status: int, reason: str, headers: Mapping[bytes, bytes]) -> None:
        location = headers.get(b"location", b"").decode(errors="surrogateescape")
        self.response = Response(status=status, reason=reason, location=location)
        if headers.get(b"content-encoding", b"").lower() in _COMPRESSED:
            self._inflater = zlib.decompressobj(_ZLIB_OR_GZIP)

    def on_body(self, data: bytes) -> None:
        """Add to the body. A broken compression ends the body."""
        if self.response is None or self.is_done:
            return
        try:
            content = self._inflater.decompress(data, self._room_bytes) if self._inflater else data
        except zlib.error:
            self.is_done = True
            return
        body = self.response.body + content[: self._room_bytes]
        self.response.body = body[-self._keep_bytes :]
        self._room_bytes -= max(len(content), len(data), MIN_READ_COST)
        self.is_done = self._room_bytes <= 0 or bool(self._inflater and self._inflater.eof)
