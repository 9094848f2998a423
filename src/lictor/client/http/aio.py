"""The transport for asyncio, on aiohttp."""

from __future__ import annotations

import asyncio
import os
from functools import cached_property
from typing import Any, Final

try:
    import aiohttp
    from yarl import URL
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(
        "AsyncClient needs aiohttp: install the extra lictor-client[aiohttp]", name=error.name
    ) from error

from lictor.client.core.response import Response
from lictor.client.errors import ClientClosed, Unreachable

from .base import (
    ANSWER_TIMEOUT,
    CONNECT_TIMEOUT,
    MAX_REPEATS,
    BaseHTTPClient,
    encoded,
    reason_of,
    require_size,
    unanswered,
)
from .credentials import TOKEN_HEADER
from .loop_pool import LoopPool
from .messages import OK, Query
from .pool import MAX_CONNECTIONS, is_pooled, pool_size, pool_timeout
from .settings import ConnectionSettings

_INHERITED: Final[list[object]] = []
"""The pools of a parent process. Closing one would unregister the parent's sockets."""


class AsyncHTTPClient(BaseHTTPClient):
    """Sends any request to one agent. It has a pool of connections for each event loop.

    Beyond ``max_connections`` at once, requests queue; blocking queries and renewals do not count.
    If it is given a ``session``, it uses that one with its limits, and leaves it open.
    """

    def __init__(
        self,
        settings: ConnectionSettings,
        *,
        user_agent: str,
        session: aiohttp.ClientSession | None = None,
        max_connections: int = MAX_CONNECTIONS,
    ) -> None:
        super().__init__(settings, user_agent=user_agent)
        self._given = session
        self._pool_size = pool_size(max_connections)
        self._pools: dict[asyncio.AbstractEventLoop, LoopPool] = {}
        self._pid = os.getpid()

    async def close(self) -> None:
        """Close the connections of the running loop, and of the loops that have ended."""
        if pool := self._own_pools().pop(asyncio.get_running_loop(), None):
            await pool.close()
        await self._close_ended()

    async def request(
        self,
        method: str,
        path: str,
        query: Query | None = None,
        *,
        body: object = b"",
        timeout: float = ANSWER_TIMEOUT,
    ) -> Response:
        """Send one request to ``path`` (unescaped). ``body`` is bytes, or else is sent as JSON.

        Raises:
            Unreachable: there was no response within ``timeout`` seconds.
            Refused: the status was not 200.
        """
        if self._given is not None:
            return await self._request(self._given, method, path, query, body=body, timeout=timeout)
        pool = self._own_pools().get(asyncio.get_running_loop())
        if pool is None or pool.session.closed:
            pool = await self._new_pool()
        if not is_pooled(method, path, query):
            return await self._request(
                pool.session, method, path, query, body=body, timeout=timeout
            )
        if (left := await pool.take_slot(timeout)) is None:
            raise pool_timeout(self._where(method, path), self._pool_size)
        try:
            return await self._request(pool.session, method, path, query, body=body, timeout=left)
        finally:
            pool.release_slot()

    async def _request(
        self,
        session: aiohttp.ClientSession,
        method: str,
        path: str,
        query: Query | None,
        *,
        body: object,
        timeout: float,
    ) -> Response:
        target, content = self.target(method, path, query), encoded(body)
        repeats_left = MAX_REPEATS
        while True:
            sent, context = self.headers, self.endpoint.context
            try:
                status, response = await self._send(
                    session, method, target, sent, content, timeout=timeout
                )
            except Unreachable:
                if not repeats_left or method != "GET" or self.endpoint.context is context:
                    raise
                repeats_left -= 1  # the agent closes a connection with a retired certificate
                continue
            if not repeats_left or not self.credentials.should_repeat(
                sent.get(TOKEN_HEADER, ""), method, status, response.headers
            ):
                break
            target = self._repeated_target(method, path, query)
            repeats_left -= 1
        if status != OK:
            headers = {name.lower(): value for name, value in response.headers.items()}
            raise self._refusal(status, response.body, headers)
        return response

    async def _send(
        self,
        session: aiohttp.ClientSession,
        method: str,
        target: str,
        headers: dict[str, str],
        content: bytes,
        *,
        timeout: float,
    ) -> tuple[int, Response]:
        if method != "GET":  # let the loop see that the agent has closed an idle connection
            await asyncio.sleep(0)
            await asyncio.sleep(0)
        if session.closed and session is not self._given:  # while the request was queued
            raise ClientClosed("the client was closed")
        limits = aiohttp.ClientTimeout(timeout, sock_connect=min(CONNECT_TIMEOUT, timeout * 0.9))
        try:
            async with session.request(
                method,
                URL(self._origin + target, encoded=True),
                data=content or None,
                headers=headers | self.endpoint.proxy_headers | {"Accept-Encoding": "identity"},
                allow_redirects=False,
                timeout=limits,
                **self._options(method),
            ) as response:
                received = bytearray()
                while not response.content.at_eof():
                    received += await response.content.readany()
                    require_size(received)
        except (aiohttp.ClientError, OSError) as error:
            unsent = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError)
            reason = reason_of(error) if isinstance(error, OSError) else str(error)
            message = f"{self._where(method, target)}: {reason}"
            raise unanswered(message, error, sent=not isinstance(error, unsent)) from error
        except AssertionError as error:  # aiohttp repeats a GET without its connector
            if not session.closed:
                raise
            raise ClientClosed("the client was closed") from error
        return response.status, Response(bytes(received), response.headers)

    @cached_property
    def _origin(self) -> str:
        endpoint = self.endpoint
        if endpoint.path:
            return f"{endpoint.scheme}://localhost"
        return endpoint.url.replace("//:", "//localhost:")

    def _options(self, method: str) -> dict[str, Any]:
        endpoint = self.endpoint
        options: dict[str, Any] = {} if method == "GET" else {"middlewares": (_send_once,)}
        if self._given is not None:  # it has its own TLS settings and proxy
            return options
        if endpoint.tls is not None:  # the context is part of the key of aiohttp's pool
            options |= {"ssl": endpoint.context, "server_hostname": endpoint.server_name}
        if proxy := endpoint.proxy:
            options["proxy"] = URL.build(scheme="http", host=proxy.host, port=proxy.port)
            if proxy.authorization:
                options["proxy_headers"] = {"Proxy-Authorization": proxy.authorization}
        return options

    def _own_pools(self) -> dict[asyncio.AbstractEventLoop, LoopPool]:
        if self._pid != os.getpid():
            _INHERITED.append(self._pools)
            self._pools, self._pid = {}, os.getpid()
        return self._pools

    async def _new_pool(self) -> LoopPool:
        pool = LoopPool(self.endpoint.path, self._pool_size)
        self._pools[asyncio.get_running_loop()] = pool
        await pool.close_with_loop()
        await self._close_ended()
        return pool

    async def _close_ended(self) -> None:
        for loop in list(self._pools):  # other threads have other loops, and do this too
            if loop.is_closed() and (pool := self._pools.pop(loop, None)):
                await pool.close()


async def _send_once(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Stop aiohttp from repeating a PUT or DELETE. A ``cas`` or a session is not idempotent."""
    try:
        return await send(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        message = f'{request.method.capitalize()} "{request.url}": {error}'
        raise unanswered(message, error) from error
