"""The connections of one event loop, which end with that loop."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
import weakref
from collections.abc import AsyncGenerator
from typing import Any, override

import aiohttp

from .connections import MAX_IDLE_TIME


class _UnixConnector(aiohttp.UnixConnector):
    """Uses a request's TLS context, which aiohttp ignores on a Unix socket.

    Despite its name, ``_create_connection`` is the method that aiohttp documents for subclasses.
    """

    @override
    async def _create_connection(self, req: Any, traces: Any, timeout: Any) -> Any:
        protocol: Any = await super()._create_connection(req, traces, timeout)
        if isinstance(req.ssl, ssl.SSLContext):
            secured = await asyncio.get_running_loop().start_tls(
                protocol.transport, protocol, req.ssl, server_hostname=req.server_hostname
            )
            protocol.connection_made(secured)
        return protocol


class LoopPool:
    """An aiohttp session on the running loop, and ``size`` slots for its pooled requests."""

    def __init__(self, unix_path: str, size: int) -> None:
        self._slots = asyncio.Semaphore(size)
        self._loop = asyncio.get_running_loop()
        self._sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()
        # aiohttp's own limit would count blocking queries and renewals too.
        options: dict[str, Any] = {"limit": 0, "keepalive_timeout": MAX_IDLE_TIME}
        connector = (
            _UnixConnector(unix_path, **options)
            if unix_path
            else aiohttp.TCPConnector(socket_factory=self._new_socket, **options)
        )
        self.session = aiohttp.ClientSession(
            connector=connector, cookie_jar=aiohttp.DummyCookieJar(), auto_decompress=False
        )
        self._lifetime = _closing(self.session)

    async def take_slot(self, timeout: float) -> float | None:
        """Wait for a slot; return what is left of ``timeout``, or ``None`` without a slot."""
        if not self._slots.locked():
            await self._slots.acquire()
            return timeout
        until = self._loop.time() + timeout
        try:
            async with asyncio.timeout_at(until):
                await self._slots.acquire()
        except TimeoutError:
            return None
        if (left := until - self._loop.time()) > 0:
            return left
        self._slots.release()
        return None

    def release_slot(self) -> None:
        """Let the next request have the slot."""
        self._slots.release()

    async def close_with_loop(self) -> None:
        """Close when the loop shuts down its asynchronous generators, as ``asyncio.run`` does."""
        await anext(self._lifetime)

    async def close(self) -> None:
        """Close the connections; from another loop only if their own is closed."""
        await self._lifetime.aclose()
        if self._loop.is_closed():  # its transports can no longer close themselves
            for each in list(self._sockets):
                each.close()

    def _new_socket(self, address: aiohttp.AddrInfoType) -> socket.socket:
        family, kind, protocol, _, _ = address
        self._sockets.add(made := socket.socket(family, kind, protocol))
        return made


async def _closing(session: aiohttp.ClientSession) -> AsyncGenerator[None]:
    pid = os.getpid()
    try:
        yield
    finally:
        if pid == os.getpid():  # a child would unregister its parent's sockets
            await session.close()
