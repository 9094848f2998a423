"""aiohttp integration: a client connector, and a server that authorizes each request."""

from __future__ import annotations

from http import HTTPStatus
from typing import TYPE_CHECKING, Any, override
from weakref import WeakKeyDictionary, WeakSet

import aiohttp
from aiohttp import web
from aiohttp.client_proto import ResponseHandler

from lictor.runtime.interfaces import Listener
from lictor.runtime.tls_context import HTTP1, client_context

from .dialer import CONNECT_TIMEOUT, Choice
from .errors import MeshFailure
from .hosts import service_of
from .http_requests import refusal
from .mesh import Mesh
from .tls import Unwelcome

if TYPE_CHECKING:
    from aiohttp.client import ClientTimeout
    from aiohttp.client_reqrep import ClientRequest
    from aiohttp.connector import Connection
    from aiohttp.tracing import Trace


class MeshConnector(aiohttp.TCPConnector):
    """Connects ``http://api.mesh/...`` to an instance of ``api``, and other hosts as usual.

    ``http://api.dc2.mesh/`` selects datacenter ``dc2``. The port is ignored. The connection uses
    mutual TLS although the scheme is ``http``; a denied connection looks like one that the service
    closed. Other arguments go to aiohttp's connector.
    """

    def __init__(self, mesh: Mesh, **more: Any) -> None:
        if more.keys().isdisjoint({"ssl", "ssl_context", "verify_ssl", "fingerprint"}):
            more["ssl"] = client_context(protocols=HTTP1)  # for https:// outside the mesh
        super().__init__(**more)
        self._mesh = mesh
        self._choices: WeakKeyDictionary[ResponseHandler, Choice] = WeakKeyDictionary()
        self._unused: WeakSet[ResponseHandler] = WeakSet()

    @override
    async def connect(
        self, req: ClientRequest, traces: list[Trace], timeout: ClientTimeout
    ) -> Connection:
        """A connection; pooled ones to instances that are no longer selected are closed."""
        while True:
            connection = await super().connect(req, traces, timeout)
            protocol = connection.protocol
            if protocol is None or protocol not in self._choices:
                return connection
            if protocol in self._unused or self._mesh.is_selected(self._choices[protocol]):
                self._unused.discard(protocol)
                return connection
            connection.close()

    @override
    async def _create_connection(
        self, req: ClientRequest, traces: list[Trace], timeout: ClientTimeout
    ) -> ResponseHandler:
        name = service_of(req.url.host or "")
        if name is None:
            return await super()._create_connection(req, traces, timeout)

        async def attempt(choice: Choice) -> ResponseHandler:
            protocol = self._factory()
            await self._mesh.connect(choice, protocol)
            self._choices[protocol] = choice
            self._unused.add(protocol)
            return protocol

        limit = timeout.sock_connect or CONNECT_TIMEOUT
        try:
            return await self._mesh.attempt_host(name, attempt, limit)
        except MeshFailure as error:
            raise aiohttp.ClientConnectorError(req.connection_key, error) from error


async def _close_if_ambiguous(request: web.Request, response: web.StreamResponse) -> None:
    """Source: RFC 9112, 6.1. aiohttp itself refuses a length together with chunks."""
    if request.version < aiohttp.HttpVersion11 and "Transfer-Encoding" in request.headers:
        response.force_close()
        response.headers["Connection"] = "close"


async def serve_app(mesh: Mesh, app: web.Application, host: str, port: int) -> Listener:
    """Serve ``app`` in the mesh, authorizing each request; a denied request gets 403.

    The ``mesh`` entry's request normalization and the service's rate limits apply.
    A handler gets the caller from ``mesh.peer_of(request.transport)``, and the headers of JWT
    providers as from a sidecar. The app must not have been
    started; it is cleaned up when the ``async with`` block of ``mesh`` ends.
    """

    @web.middleware
    async def authorize(request: web.Request, handler: Any) -> web.StreamResponse:
        transport = request.transport
        if transport is None:
            raise Unwelcome("the connection has ended")
        stream = transport.get_extra_info("ssl_object")
        headers = tuple(request.headers.items())
        await mesh.wait_for_keys(stream, request.method, request.raw_path, headers)
        with mesh.authorizing(stream, request.method, request.raw_path, headers) as decision:
            if not decision.admission.allowed:
                status, fields, text = refusal(decision.admission)
                return web.Response(status=status, headers=fields, text=text or None)
            if decision.headers != headers:
                request = request.clone(headers=decision.headers)
            response: web.StreamResponse = await handler(request)
            return response

    async def close_if_draining(request: web.Request, response: web.StreamResponse) -> None:
        stream = request.get_extra_info("ssl_object")  # none if the connection has ended
        is_draining = mesh.drain.has_begun or (stream is not None and stream.is_draining)
        if is_draining and response.status != HTTPStatus.SWITCHING_PROTOCOLS:
            response.force_close()
            response.headers["Connection"] = "close"

    app.middlewares.insert(0, authorize)
    app.on_response_prepare.extend((_close_if_ambiguous, close_if_draining))
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    assert runner.server is not None
    mesh.on_close(runner.cleanup)
    listener = await mesh.listen_for_adapter(runner.server, host, port)
    mesh.on_close(mesh.drain.wait_for_connections)
    mesh.on_close(listener.close)
    return listener
