"""A proxy's admin endpoint, ``/ready`` and ``/metrics``: one request for each connection."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import msgspec

from lictor.connect.errors import ConnectError
from lictor.connect.proxycfg.snapshot import Address
from lictor.runtime.tasks import TaskSet

if TYPE_CHECKING:  # the relay of probes has neither
    from lictor.connect.proxy.parent.supervisor import Supervisor
    from lictor.connect.proxycfg.watcher import ConfigWatcher

TIMEOUT: Final = 10.0
"""Seconds for a request and its response."""
FINISH_TIMEOUT: Final = 2.0
"""Seconds for the requests in progress when the server closes."""
ACCEPT_PAUSE: Final = 1.0
TEXT: Final = "text/plain; charset=utf-8"

Response: TypeAlias = tuple[HTTPStatus, str, bytes]
"""A status, a content type and a body."""
Get: TypeAlias = Callable[[str], Awaitable[Response]]
"""Gives the response for a path."""
MISSING: Final[Response] = (HTTPStatus.NOT_FOUND, TEXT, b"404: Not Found")


class AdminFailed(ConnectError):
    """The configured admin address cannot be bound."""


async def serve_admin(address: Address, feed: ConfigWatcher, supervisor: Supervisor) -> AdminServer:
    """Serve at ``address``. Raises AdminFailed if binding fails."""
    server = AdminServer(address, partial(sidecar_response, feed, supervisor))
    await server.bind([])
    server.start()
    return server


async def sidecar_response(feed: ConfigWatcher, supervisor: Supervisor, path: str) -> Response:
    """``/ready`` and ``/metrics`` of a sidecar."""
    if path == "/ready":
        return ready_response(readiness(feed, supervisor))
    if path != "/metrics":
        return MISSING
    from lictor.connect.proxy.parent.prometheus import render  # 2 MB, only when scraped

    return HTTPStatus.OK, TEXT, render(await supervisor.report())


class AdminServer:
    """Answers requests with ``get(path)``.

    It accepts by itself: an ``asyncio.Server`` that closes drops what it has just accepted.
    """

    def __init__(self, address: Address, get: Get, timeout: float = TIMEOUT) -> None:
        self._timeout = timeout
        self._address = address
        self._get = get
        self._loop = asyncio.get_running_loop()
        self._listeners: list[socket.socket] = []
        self._requests = TaskSet()

    async def bind(self, borrowed: list[socket.socket]) -> None:
        """Use the ``borrowed`` sockets, or else open the address. Raises AdminFailed."""
        try:
            self._listeners = borrowed or await self._bound()
            for each in self._listeners:
                each.settimeout(0.0)
                each.listen()
        except OSError as error:
            self.close()
            number = error.errno or 0
            reason = os.strerror(number).lower() if number > 0 else str(error)
            raise AdminFailed(f"{self._address}: {reason}") from error

    def start(self) -> None:
        """Accept connections."""
        for each in self._listeners:
            self._loop.add_reader(each, self._accept, each)

    def sockets(self) -> list[socket.socket]:
        """Copies of its listening sockets."""
        return [each.dup() for each in self._listeners]

    def close(self) -> None:
        """Close the listening sockets."""
        while self._listeners:
            with self._listeners.pop() as listener:
                self._loop.remove_reader(listener)

    async def finish(self) -> None:
        """Close, and wait for the requests in progress."""
        self.close()
        if self._requests:
            await asyncio.wait(self._requests, timeout=FINISH_TIMEOUT)

    async def _bound(self) -> list[socket.socket]:
        host, port = None if self._address.dual_stack else self._address.host, self._address.port
        server = await self._loop.create_server(asyncio.Protocol, host, port, start_serving=False)
        with closing(server):
            return [each.dup() for each in server.sockets]

    def _accept(self, listener: socket.socket) -> None:
        try:
            self._requests.start(self._serve(listener.accept()[0]))
        except BlockingIOError, ConnectionAbortedError:
            return
        except OSError:  # too many files are open
            self._loop.remove_reader(listener)
            self._loop.call_later(ACCEPT_PAUSE, self.start)

    async def _answer(self, method: bytes, path: bytes) -> Response:
        response = await self._get(path.decode(errors="replace"))
        if response is MISSING or method in {b"GET", b"HEAD"}:
            return response
        return HTTPStatus.METHOD_NOT_ALLOWED, TEXT, b"405: Method Not Allowed"

    async def _serve(self, accepted: socket.socket) -> None:
        reader, writer = await asyncio.open_connection(sock=accepted)
        # these mean a client that left, stalled or sent no HTTP
        with closing(writer), suppress(OSError, EOFError, asyncio.LimitOverrunError):
            async with asyncio.timeout(self._timeout):
                method, _, rest = (await reader.readuntil(b"\r\n\r\n")).partition(b" ")
                path = rest.partition(b" ")[0].partition(b"?")[0]
                status, content_type, body = await self._answer(method, path)
                head = (
                    f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Type: {content_type}\r\n"
                    f"Content-Length: {len(body)}\r\nAllow: GET,HEAD\r\nConnection: close\r\n\r\n"
                )
                writer.write(head.encode() + (b"" if method == b"HEAD" else body))
                await writer.drain()


def readiness(feed: ConfigWatcher, supervisor: Supervisor) -> dict[str, Any]:
    """The body of ``/ready``."""
    status = feed.status()
    # only the first load counts: an upstream that is added later must not take the proxy out
    oldest = min((each.version for each in supervisor.configured.values()), default=0)
    is_loaded = 0 < feed.loaded_version <= oldest
    good = is_loaded and status.ready and supervisor.ready and not status.closed
    return {
        "Ready": good,
        "Version": status.version,
        "Stale": status.stale,
        "Closed": status.closed,
        "CredentialError": status.credential_error,
        "Failing": status.failing,
        "Unsupported": (*status.unsupported, *supervisor.spans.unsupported),
        "Rejected": status.rejected,
        "Certificate": _certificate(feed),
        "Restarts": supervisor.restarts,
        "Workers": {
            str(number): {
                "Version": configured.version,
                "Listening": {name: str(at) for name, at in configured.listening.items()},
                "Failing": configured.failing,
            }
            for number, configured in supervisor.configured.items()
        },
    }


def ready_response(body: dict[str, Any]) -> Response:
    """``body`` as JSON, with status 503 unless it is ``Ready``."""
    good = body["Ready"]
    content = msgspec.json.format(msgspec.json.encode(body)) + b"\n"
    return HTTPStatus.OK if good else HTTPStatus.SERVICE_UNAVAILABLE, "application/json", content


def _certificate(feed: ConfigWatcher) -> dict[str, str] | None:
    if feed.snapshot is None:
        return None
    leaf = feed.snapshot.leaf
    return {"URI": leaf.uri, "Serial": leaf.serial, "ValidBefore": leaf.valid_before}
