"""Reads request bodies: buffered with a size limit, or streamed."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable
from typing import Final

from lictor import phrases
from lictor.registry.errors import TooLarge
from lictor.registry.http.routing.interfaces import HTTPConfig
from lictor.registry.http.routing.message import Message
from lictor.registry.http.routing.routes import Route
from lictor.runtime.interfaces import Clock

DEFAULT_LIMIT: Final = "max_body_size"
"""The field of ``HTTPConfig`` for ``limits.http_max_request_body_size``."""
TXN_LIMIT: Final = "txn_max_req_len"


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
        body, length = sent.body, sent.head.length
        if body is None or route.method == "GET" or route.streams_body:
            return b""
        if length is None:  # chunked; Consul then limits only transactions
            return self._read(sent, TXN_LIMIT if route.body_limit == TXN_LIMIT else DEFAULT_LIMIT)
        limit: int = getattr(self._config, route.body_limit)
        if length > limit:
            raise _too_large(f" of {length} bytes", limit, route.body_limit)
        return body.take() if body.complete else self._read(sent, route.body_limit)

    async def _read(self, sent: Message, setting: str) -> bytes:
        limit: int = getattr(self._config, setting)
        body = bytearray()
        async for part in self.chunks(sent, since=self._clock.now()):
            body += part
            if len(body) > limit:
                raise _too_large("", limit, setting)
        return bytes(body)

    async def chunks(self, sent: Message, *, since: float | None = None) -> AsyncIterator[bytes]:
        """Yield the body as it arrives. Its timeout counts from ``since``, or from each chunk."""
        body, head = sent.body, sent.head
        if body is None:
            return
        if head.headers.get("Expect") and not (body.complete or head.is_http_1_0):
            body.send(b"HTTP/1.1 100 Continue\r\n\r\n")
        arrived = asyncio.Event()
        body.on_data = arrived.set
        while body.parts or not body.complete:
            if body.parts:
                yield body.take()
                continue
            body.since = self._clock.now() if since is None else since
            arrived.clear()
            body.resume()
            await arrived.wait()
            body.since = None


def _too_large(size: str, limit: int, setting: str) -> TooLarge:
    message = f"the body{size} {phrases.TOO_LARGE}: the limit is {limit} bytes"
    name = "http_max_request_body_size" if setting == DEFAULT_LIMIT else setting
    return TooLarge(f"{message} (limits.{name})")
