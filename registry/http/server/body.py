"""Reads request bodies: buffered with a size limit, or streamed."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable
from typing import Final

from lictor.registry.errors import TooLarge
from lictor.registry.http.routing.interfaces import HTTPConfig
from lictor.registry.http.routing.routes import Route
from lictor.runtime.interfaces import Clock

from .parser import Message

_DOCS: Final = "https://www.consul.io/docs/agent/options.html"
DEFAULT_LIMIT: Final = "max_body_size"
TXN_LIMIT: Final = "txn_max_req_len"
"""The names of the settings that limit body sizes."""


class BodyReader:
    """Reads the request bodies of one HTTP server."""

    def __init__(self, config: HTTPConfig, clock: Clock) -> None:
        self._config = config
        self._clock = clock

    def whole(self, sent: Message, route: Route) -> bytes | Awaitable[bytes]:
        """The complete body, or an awaitable if it has not all arrived.

        Raises:
            TooLarge: it exceeds the route's limit.
        """
        if route.method == "GET" or route.streams_body:
            return b""
        if sent.length is None:  # chunked; Consul then limits only transactions
            return self._read(sent, TXN_LIMIT if route.body_limit == TXN_LIMIT else DEFAULT_LIMIT)
        limit: int = getattr(self._config, route.body_limit)
        if sent.length > limit:
            raise _too_large(f"({sent.length} bytes)", limit, route.body_limit)
        return sent.take_body() if sent.complete else self._read(sent, route.body_limit)

    async def _read(self, sent: Message, setting: str) -> bytes:
        limit: int = getattr(self._config, setting)
        body = bytearray()
        async for part in self.pieces(sent, since=self._clock.now()):
            body += part
            if len(body) > limit:
                raise _too_large("", limit, setting)
        return bytes(body)

    async def pieces(self, sent: Message, *, since: float | None = None) -> AsyncIterator[bytes]:
        """Yield the body as it arrives. Its timeout counts from ``since``, or from each piece."""
        if sent.headers.get("Expect") and not (sent.complete or sent.is_http_1_0):
            sent.send(b"HTTP/1.1 100 Continue\r\n\r\n")
        arrived = asyncio.Event()
        sent.on_body = arrived.set
        while sent.body or not sent.complete:
            if sent.body:
                yield sent.take_body()
                continue
            sent.body_since = self._clock.now() if since is None else since
            arrived.clear()
            sent.resume()
            await arrived.wait()
            sent.body_since = None


def _too_large(size: str, limit: int, setting: str) -> TooLarge:
    message = f"Request body{size} too large, max size: {limit} bytes."
    return TooLarge(message if setting == DEFAULT_LIMIT else f"{message} See {_DOCS}#{setting}.")
