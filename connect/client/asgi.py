"""ASGI integration: a server that authorizes each request and WebSocket before the application."""

from __future__ import annotations

import asyncio
import re
import sys
from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from contextvars import ContextVar
from functools import partial
from importlib import import_module
from typing import Any, Final, TypeAlias, overload
from urllib.parse import quote, unquote

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.request_normalization import Headers
from lictor.runtime.interfaces import Listener

from .asgi_options import PASSED, check_options
from .asgi_workers import Assignment, Workers
from .errors import missing_extra
from .http_requests import Decision, Refusal, refusal
from .listener import Accept
from .mesh import Mesh
from .shared_socket import accept_from, bind
from .tls import AuthorizedStream, Unwelcome, authorized

Scope: TypeAlias = MutableMapping[str, Any]
Receive: TypeAlias = Callable[[], Awaitable[Any]]
Send: TypeAlias = Callable[[Any], Awaitable[None]]
Application: TypeAlias = Callable[[Any, Any, Any], Awaitable[None]]
"""An ASGI 3 application. Each framework has its own types for the arguments."""

CALLER: Final = "lictor.caller"
"""The scope's key for the caller's :class:`ServiceIdentity`."""
CLAIMS: Final = "lictor.claims"
"""The scope's key for the claims of the verified JWTs, by lower-cased provider name."""
STREAM: Final = "lictor.stream"
"""The key of the scope's state under which the server passes the connection's ``ssl_object``."""

DRAIN_TIMEOUT: Final = 30

_MESH: Final[ContextVar[Mesh]] = ContextVar("mesh")
_ESCAPED_SLASH: Final = re.compile("%(2F)", re.IGNORECASE)
_TWO_LENGTHS: Final = Refusal(
    400, {"Connection": "close"}, "both Content-Length and Transfer-Encoding"
)
"""Source: RFC 9112, 6.1."""


@overload
async def serve_asgi(
    mesh: Mesh,
    app: Application,
    host: str,
    port: int,
    *,
    workers: None = None,
    drain_timeout: int = DRAIN_TIMEOUT,
    reuse_port: bool = False,
    **options: Any,
) -> Listener: ...
@overload
async def serve_asgi(
    mesh: Mesh,
    app: str,
    host: str,
    port: int,
    *,
    workers: int,
    drain_timeout: int = DRAIN_TIMEOUT,
    reuse_port: bool = False,
    **options: Any,
) -> Workers: ...
async def serve_asgi(
    mesh: Mesh,
    app: Application | str,
    host: str,
    port: int,
    *,
    workers: int | None = None,
    drain_timeout: int = DRAIN_TIMEOUT,
    reuse_port: bool = False,
    **options: Any,
) -> Listener:
    """Serve ``app`` in the mesh with uvicorn, authorizing each request as ``serve_app`` does.

    It returns once the application's lifespan has started. When the block of ``mesh`` ends, open
    requests get ``drain_timeout`` seconds to finish, and then the lifespan ends. Signal handlers
    and logging are left as they are. The application gets its caller from :func:`caller`.

    With ``workers``, that many processes each import ``app``, given as ``"module:attribute"``, and
    join the mesh as ``mesh`` did. With ``reuse_port``, other programs may listen at the port too.
    ``options`` are uvicorn's.

    Raises:
        ImportError: the extra ``asgi`` is not installed.
        RuntimeError: the application's startup failed.
        OSError: the port cannot be bound.
        TypeError: ``app`` has the wrong type, or an option cannot be set in the mesh.
    """
    check_options(options, has_workers=workers is not None)
    if workers is not None:
        if not isinstance(app, str):
            raise TypeError('with workers, app must be a name such as "module:app"')
        with missing_extra("asgi", "serve_asgi"):
            import_module("uvicorn")
        path = list(map(str, sys.path))
        assignment = Assignment(mesh.membership(), app, path, drain_timeout, options)
        processes = Workers(mesh, bind(host, port, reuse_port=reuse_port), assignment)
        try:
            await processes.reload(workers)
        except BaseException:
            await processes.close()
            raise
        mesh.on_close(processes.close)
        return processes
    if not callable(app):
        raise TypeError(f"without workers, app must be an application, not {type(app).__name__}")

    async def accept(factory: Callable[[], asyncio.BaseProtocol]) -> Listener:
        if reuse_port:
            return await accept_from(bind(host, port, reuse_port=True), factory)
        return await mesh.runtime.network.serve_stream(factory, host, port)

    return await serve_here(mesh, app, accept, drain_timeout, options)


async def serve_here(
    mesh: Mesh, app: Application, accept: Accept, drain_timeout: float, options: Mapping[str, Any]
) -> Listener:
    """The part of :func:`serve_asgi` that runs in the application's process."""
    with missing_extra("asgi", "serve_asgi"):
        from .uvicorn_server import EmbeddedServer

    if root_path := options.get("root_path"):
        app = _mounted(app, root_path)
    server = EmbeddedServer(
        _authorizing(mesh, app),
        STREAM,
        drain_timeout=drain_timeout,
        options={name: value for name, value in options.items() if name in PASSED},
    )
    await server.start()
    try:
        listener = await mesh.accept_for_adapter(server.protocol, accept)
    except BaseException:
        await server.stop()
        raise
    mesh.on_close(server.stop)
    mesh.on_close(partial(mesh.drain.wait_for_connections, drain_timeout))
    mesh.on_close(listener.close)
    return listener


def current_mesh() -> Mesh:
    """The mesh that serves the calling lifespan or request; in a worker, the worker's own.

    Raises:
        RuntimeError: the application is not served by :func:`serve_asgi`.
    """
    if (mesh := _MESH.get(None)) is None:
        raise RuntimeError("not in the lifespan or a request of an application under serve_asgi")
    return mesh


def caller(scope: Mapping[str, Any]) -> ServiceIdentity:
    """The service that sent the request or opened the WebSocket of ``scope``.

    Raises:
        Unwelcome: the application is not served by :func:`serve_asgi`.
    """
    identity = scope.get(CALLER)
    if not isinstance(identity, ServiceIdentity):
        raise Unwelcome("the request did not come through serve_asgi")
    return identity


def _authorizing(mesh: Mesh, app: Application) -> Application:
    async def authorize(scope: Scope, receive: Receive, send: Send) -> None:
        _MESH.set(mesh)
        if scope["type"] == "lifespan":
            await app(scope, receive, send)
            return
        stream = authorized(scope["state"].pop(STREAM))
        send = partial(_send, mesh, stream, send)
        headers = tuple((_text(name).lower(), _text(value)) for name, value in scope["headers"])
        if {"content-length", "transfer-encoding"} <= {name for name, _ in headers}:
            await _refuse(scope, send, _TWO_LENGTHS)
            return
        target = scope["raw_path"] + (b"?" + query if (query := scope["query_string"]) else b"")
        method = scope.get("method", "GET")  # a WebSocket has none
        await mesh.wait_for_keys(stream, method, _text(target), headers)
        with mesh.authorizing(stream, method, _text(target), headers) as decision:
            if not decision.admission.allowed:
                await _refuse(scope, send, refusal(decision.admission))
                return
            identity = {CALLER: stream.peer, CLAIMS: decision.admission.claims}
            await app({**scope, **_as_authorized(decision), **identity}, receive, send)

    return authorize


def _send(
    mesh: Mesh, stream: AuthorizedStream, send: Send, message: dict[str, Any]
) -> Awaitable[None]:
    """``send``, which closes the connection after its response if that or the service drains."""
    if (mesh.drain.has_begun or stream.is_draining) and message["type"] == "http.response.start":
        kept = [each for each in message.get("headers", ()) if each[0].lower() != b"connection"]
        message = {**message, "headers": [*kept, (b"connection", b"close")]}
    return send(message)


def _mounted(app: Application, root_path: str) -> Application:
    async def below_root(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "lifespan":
            scope["root_path"] = root_path
            scope["path"] = root_path + scope["path"]
            scope["raw_path"] = quote(root_path).encode() + scope["raw_path"]
        await app(scope, receive, send)

    return below_root


def _as_authorized(decision: Decision) -> dict[str, Any]:
    """The fields of a scope that say what was requested."""
    raw_path, _, query = decision.target.partition("?")
    # Routers split the decoded path. To the permissions, an escaped slash was not a separator.
    path = _ESCAPED_SLASH.sub(r"%25\1", raw_path) if decision.is_by_path else raw_path
    return {
        "path": unquote(path),
        "raw_path": raw_path.encode(),
        "query_string": query.encode(),
        "headers": _encoded(decision.headers),
    }


async def _refuse(scope: Scope, send: Send, response: Refusal) -> None:
    kind = "http.response" if scope["type"] == "http" else "websocket.http.response"
    body = response.text.encode()
    content = {"Content-Type": "text/plain; charset=utf-8", "Content-Length": str(len(body))}
    headers = _encoded(tuple((content | response.headers).items()))
    await send({"type": f"{kind}.start", "status": response.status, "headers": headers})
    await send({"type": f"{kind}.body", "body": body})


def _text(raw: bytes) -> str:
    return raw.decode(errors="surrogateescape")


def _encoded(headers: Headers) -> list[tuple[bytes, bytes]]:
    return [
        (name.lower().encode(), value.encode(errors="surrogateescape")) for name, value in headers
    ]
