"""httpx integration: a transport that dials services with mutual TLS."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, override

import httpcore
import httpx

from lictor.runtime.interfaces import Clock
from lictor.runtime.tls import describe_tls_error
from lictor.runtime.tls_context import HTTP1, client_context

from .dialer import CONNECT_TIMEOUT, READ_LIMIT, Choice, NotConnected
from .errors import MeshFailure
from .hosts import service_of
from .mesh import Mesh

LIMITS: Final = httpx.Limits(max_connections=100, max_keepalive_connections=20)
"""Source: httpx's default."""

_TIMER_RESOLUTION: Final = 0.002
"""uvloop rounds its timers to milliseconds."""

_CHOICE: Final[ContextVar[Choice]] = ContextVar("choice")
"""That of the request being sent: the pool connects in the request's task."""

_ERRORS: Final[dict[type[Exception], type[httpx.TransportError]]] = {
    httpcore.ConnectTimeout: httpx.ConnectTimeout,
    httpcore.ReadTimeout: httpx.ReadTimeout,
    httpcore.WriteTimeout: httpx.WriteTimeout,
    httpcore.PoolTimeout: httpx.PoolTimeout,
    httpcore.ConnectError: httpx.ConnectError,
    httpcore.ReadError: httpx.ReadError,
    httpcore.WriteError: httpx.WriteError,
    httpcore.LocalProtocolError: httpx.LocalProtocolError,
    httpcore.RemoteProtocolError: httpx.RemoteProtocolError,
}


class MeshTransport(httpx.AsyncBaseTransport):
    """Sends ``http://api.mesh/...`` to an instance of ``api``, and other hosts to ``outside``.

    ``http://api.dc2.mesh/`` selects datacenter ``dc2``. The port is ignored, and the connection
    uses mutual TLS whether the scheme is ``http`` or ``https``. A denied connection looks like one
    that the service closed. ``limits`` bound the pool. ``outside`` is closed with this transport.
    An instance is chosen for each request.
    """

    def __init__(
        self,
        mesh: Mesh,
        *,
        limits: httpx.Limits = LIMITS,
        outside: httpx.AsyncBaseTransport | None = None,
    ) -> None:
        self._mesh = mesh
        self._limits = limits
        self._outside = outside
        self._pool = httpcore.AsyncConnectionPool(
            max_connections=limits.max_connections,
            max_keepalive_connections=limits.max_keepalive_connections,
            keepalive_expiry=limits.keepalive_expiry,
            network_backend=_Backend(mesh),
        )

    @override
    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Send ``request``; the body of the response is streamed."""
        url = request.url
        if (name := service_of(url.host)) is None:
            if self._outside is None:  # not earlier, because loading the system's CAs is slow
                context = client_context(protocols=HTTP1)
                self._outside = httpx.AsyncHTTPTransport(verify=context, limits=self._limits)
            return await self._outside.handle_async_request(request)
        if url.scheme not in {"http", "https"}:
            raise httpx.UnsupportedProtocol(f"the mesh has no scheme {url.scheme}://")
        timeout = request.extensions.get("timeout", {}).get("connect")
        limit = CONNECT_TIMEOUT if timeout is None else timeout
        clock = self._mesh.runtime.clock
        deadline = clock.now() + limit
        try:
            return await self._mesh.attempt_host(name, partial(self._send, request), limit)
        except MeshFailure as error:
            is_late = clock.now() >= deadline - _TIMER_RESOLUTION
            kind = httpx.ConnectTimeout if is_late else httpx.ConnectError
            raise kind(str(error.strerror)) from error

    async def _send(self, request: httpx.Request, choice: Choice) -> httpx.Response:
        """Send ``request`` to ``choice``, which is in use until the response is closed."""
        assert isinstance(request.stream, httpx.AsyncByteStream)
        way, endpoint, clock = choice.way, choice.endpoint, self._mesh.runtime.clock
        origin = ascii((endpoint.key, endpoint.identity)).encode()  # the pool's key
        sent = httpcore.Request(
            request.method,
            httpcore.URL(scheme=b"http", host=origin, target=request.url.raw_path),
            headers=request.headers.raw,
            content=request.stream,
            extensions=request.extensions,
        )
        began, token = clock.now(), _CHOICE.set(choice)
        try:
            with _httpx_errors():
                response = await self._pool.handle_async_request(sent)
        except NotConnected as error:
            way.failed(endpoint, str(error))
            raise
        except BaseException:
            way.left(endpoint, None)
            raise
        finally:
            _CHOICE.reset(token)
        way.ready(endpoint)
        return httpx.Response(
            response.status,
            headers=response.headers,
            stream=_Body(response, partial(way.left, endpoint, clock.now() - began)),
            extensions=response.extensions,
        )

    @override
    async def aclose(self) -> None:
        """Close all connections."""
        await self._pool.aclose()
        if self._outside is not None:
            await self._outside.aclose()


@contextmanager
def _httpx_errors() -> Iterator[None]:
    try:
        yield
    except tuple(_ERRORS) as error:
        kind = next(ours for theirs, ours in _ERRORS.items() if isinstance(error, theirs))
        raise kind(str(error)) from error


class _Body(httpx.AsyncByteStream):
    def __init__(self, response: httpcore.Response, on_close: Callable[[], None]) -> None:
        self._response = response
        self._on_close = on_close

    @override
    async def __aiter__(self) -> AsyncIterator[bytes]:
        assert isinstance(self._response.stream, AsyncIterable)
        with _httpx_errors():
            async for chunk in self._response.stream:
                yield chunk

    @override
    async def aclose(self) -> None:
        on_close, self._on_close = self._on_close, lambda: None
        on_close()
        await self._response.aclose()


class _Backend(httpcore.AsyncNetworkBackend):
    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh

    @override
    async def connect_tcp(
        self,
        host: str,
        port: int,
        timeout: float | None = None,
        local_address: str | None = None,
        socket_options: Iterable[Any] | None = None,
    ) -> httpcore.AsyncNetworkStream:
        choice = _CHOICE.get()
        if not choice.is_listed:  # the request has waited for the pool
            raise NotConnected("it is no longer a healthy instance")
        stream = _Stream(self._mesh.runtime.clock, choice)
        try:
            await self._mesh.secure(choice.endpoint, stream, choice.timeout)
        except OSError as error:
            raise NotConnected(describe_tls_error(error)) from error
        return stream


class _Stream(asyncio.Protocol, httpcore.AsyncNetworkStream):
    """A connection: a protocol to asyncio, and a stream to httpcore."""

    _transport: asyncio.Transport

    def __init__(self, clock: Clock, choice: Choice) -> None:
        self._choice = choice
        self._clock = clock
        self._received = bytearray()
        self._has_ended = False
        self._error: Exception | None = None
        self._readable = asyncio.Event()
        """Set while there are bytes, and once the connection has ended."""
        self._writable = asyncio.Event()
        self._writable.set()

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    @override
    def data_received(self, data: bytes) -> None:
        self._received += data
        self._readable.set()
        if len(self._received) > READ_LIMIT:
            self._transport.pause_reading()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._has_ended, self._error = True, exc
        self._readable.set()
        self._writable.set()

    @override
    def pause_writing(self) -> None:
        self._writable.clear()

    @override
    def resume_writing(self) -> None:
        self._writable.set()

    @override
    async def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        if not await self._wait(self._readable, timeout):
            raise httpcore.ReadTimeout(f"no data for {timeout} s")
        if not self._received and self._error is not None:
            raise httpcore.ReadError(str(self._error)) from self._error
        content = bytes(self._received[:max_bytes])
        del self._received[:max_bytes]
        if not (self._received or self._has_ended):
            self._readable.clear()
            self._transport.resume_reading()
        return content

    @override
    async def write(self, buffer: bytes, timeout: float | None = None) -> None:
        if self._transport.is_closing():
            raise httpcore.WriteError("the service has closed the connection") from self._error
        self._transport.write(buffer)
        if not await self._wait(self._writable, timeout):
            raise httpcore.WriteTimeout(f"the service read nothing for {timeout} s")

    @override
    async def aclose(self) -> None:
        if self._transport.get_write_buffer_size():  # close would wait for the peer to read
            self._transport.abort()
        self._transport.close()

    @override
    def get_extra_info(self, info: str) -> Any:
        if info == "is_readable":  # the pool asks whether an idle connection is of no more use
            has_ended = self._readable.is_set() or self._transport.is_closing()
            return has_ended or not self._choice.is_listed
        names = {"client_addr": "sockname", "server_addr": "peername"}
        return self._transport.get_extra_info(names.get(info, info))

    async def _wait(self, event: asyncio.Event, timeout: float | None) -> bool:
        until = None if timeout is None else self._clock.now() + timeout
        return event.is_set() or await self._clock.wait(event, until=until)
