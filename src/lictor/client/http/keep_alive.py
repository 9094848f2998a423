"""A small pool of keep-alive HTTP/1.1 connections for asyncio, for daemons without aiohttp."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from copy import copy
from typing import Final, NamedTuple, cast, override

from .messages import BadResponse, Message

MAX_IDLE_TIME: Final = 30.0


class Response(NamedTuple):
    """A response of any status."""

    status: int
    headers: dict[str, str]
    """By lower-case name."""
    body: bytes

    @property
    def consul_index(self) -> int:
        """The index for a blocking query; 0 without one."""
        text = self.headers.get("x-consul-index", "")
        return int(text) if text.isdecimal() else 0

    @property
    def summary(self) -> str:
        """The status and the start of the body, for an error message."""
        return f"{self.status} {self.body[:200].decode(errors='replace').strip()}"


class Connection(asyncio.Protocol):
    """One connection, with one request at a time, and responses of at most ``max_bytes``."""

    def __init__(self, max_bytes: int) -> None:
        self.done = asyncio.Event()
        """Set when the request has a response, or has failed."""
        self.error: OSError | None = None
        """Why it is closed, if it is."""
        self.idle_since: float | None = None
        """``None`` until it is reused."""
        self._max_bytes = max_bytes
        self._message: Message | None = None
        self._is_tunnel = False

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    @override
    def data_received(self, data: bytes) -> None:
        message = self._message
        if message is None:  # as beyond Consul's limit on connections
            self.close()
            return
        try:
            message.feed(data)
        except BadResponse as error:
            self.close(ConnectionError(str(error)))
        if self._is_tunnel and message.status:  # the response to CONNECT ends with its head
            message.complete = message.keep_alive = True
        if message.complete:
            self.done.set()
        elif message.received > self._max_bytes:
            self.close(ConnectionError(f"the response is larger than {self._max_bytes} bytes"))

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if exc is None and not self.done.is_set():
            self.data_received(b"")
        self.close(exc if isinstance(exc, OSError | None) else ConnectionError(str(exc)))

    @property
    def received_bytes(self) -> int:
        """How much of the response has arrived."""
        return 0 if self._message is None else self._message.received

    def send(self, request: bytes) -> None:
        """Send a request. Wait for ``done``, and then call :meth:`response`. Raises OSError."""
        if self.error is not None:
            raise copy(self.error)
        self._message, self._is_tunnel = Message(), request.startswith(b"CONNECT ")
        self.done.clear()
        self._transport.write(request)

    def response(self) -> Response:
        """The response; raises ``OSError`` if it is not complete."""
        message = self._message
        if message is None or not message.complete:
            # the traceback of the error itself would make a reference cycle
            raise copy(self.error) or ConnectionError("no response in time")
        return Response(message.status, message.headers, bytes(message.body))

    async def exchange(self, request: bytes) -> Response:
        """Send a request, and wait for its response without a timeout. Raises OSError."""
        self.send(request)
        await self.done.wait()
        return self.response()

    def end_request(self) -> None:
        """Drop the response, and close the connection unless it can take another request."""
        message, self._message = self._message, None
        if message is not None:
            message.close()
            if not (message.complete and message.keep_alive):
                self.close()

    def close(self, error: OSError | None = None) -> None:
        """Close it; a request in flight fails with ``error``."""
        if self.error is None:
            self.error = copy(error) or ConnectionError("the connection was closed")
            self._transport.abort()
            self.done.set()


class ConnectionPool:
    """The connections that ``connect`` opens, all to one server."""

    def __init__(
        self, connect: Callable[[], Awaitable[Connection]], now: Callable[[], float], max_idle: int
    ) -> None:
        self._connect = connect
        self._now = now
        self._max_idle = max_idle
        self._idle: list[Connection] = []

    async def take(self) -> Connection:
        """An open connection, for :meth:`release` later. Raises ``OSError``."""
        while self._idle:
            connection = self._idle.pop()
            idle_for = self._now() - (connection.idle_since or 0.0)
            if connection.error is None and idle_for < MAX_IDLE_TIME:
                return connection
            connection.close()
        connection = await self._connect()
        if connection.error is not None:
            raise copy(connection.error)
        return connection

    def release(self, connection: Connection) -> None:
        """Keep ``connection`` for another request, or close it."""
        connection.end_request()
        if connection.error is not None or len(self._idle) >= self._max_idle:
            connection.close()
        else:
            connection.idle_since = self._now()
            self._idle.append(connection)

    def drop_idle(self) -> None:
        """Close the idle connections."""
        while self._idle:
            self._idle.pop().close()

    def close(self) -> None:
        """Keep no more connections. Requests in flight go on."""
        self._max_idle = 0
        self.drop_idle()
