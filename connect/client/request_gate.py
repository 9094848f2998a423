"""Keeps denied requests from another framework's HTTP server, right behind TLS. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from lictor.connect.proxy.http.bodies import Counted

from .http1_gate import HTTP1Gate
from .http2_frames import starts_with_settings
from .http2_gate import PREFACE, HTTP2Gate
from .http_requests import Received

READ_BYTES: Final = 64 * 1024


class RequestGate:
    """Chooses the protocol by a connection's first bytes. Its methods raise ``Malformed``."""

    def __init__(self, http1: HTTP1Gate, http2: Callable[[], HTTP2Gate]) -> None:
        self._http1 = http1
        """Until the protocol is known it has no requests, and so passes all output on."""
        self._new_http2 = http2
        self._chosen: HTTP1Gate | HTTP2Gate | None = None
        self._start = b""
        self._is_draining = False
        self._readable = bytearray()

    @property
    def awaits_settings(self) -> bool:
        """Whether the caller speaks HTTP/2, and the application has not answered in it."""
        return isinstance(self._chosen, HTTP2Gate) and self._chosen.awaits_settings

    @property
    def pending(self) -> int:
        """Bytes that :meth:`read` has ready."""
        return len(self._readable)

    @property
    def open_requests(self) -> list[Received]:
        """The allowed requests whose response has not ended."""
        return self._chosen.open_requests if self._chosen else []

    def drain(self) -> None:
        """Answer the next request, and have the caller send later ones on a new connection."""
        self._is_draining = True

    def write(self, content: bytes) -> None:
        """Send what the application wrote."""
        if self._chosen is None and starts_with_settings(content):
            self._chosen = self._new_http2()
        (self._chosen or self._http1).write(content)

    def read(self, size: int, decrypt: Callable[[int], bytes]) -> bytes:
        """Up to ``size`` bytes for the application; none at the end. ``decrypt`` may raise."""
        while not self._readable and not self._http1.has_ended and (content := decrypt(READ_BYTES)):
            content, self._start = self._start + content, b""
            if self._chosen is None:
                if content.startswith(PREFACE):
                    self._chosen = self._new_http2()
                elif PREFACE.startswith(content):
                    self._start = content
                    continue
                else:
                    self._chosen = self._http1
            self._chosen.is_draining = self._is_draining
            self._readable += self._chosen.receive(content)
        return Counted(size).take(self._readable)
