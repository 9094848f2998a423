"""``/ready`` and ``/metrics`` over HTTP. They need no token, so they show no names or errors."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Final, override

from prometheus_client import CONTENT_TYPE_LATEST, generate_latest

from .errors import SyncError
from .health import Health

READY_PATHS: Final = "/ready", "/health/ready"
"""The second is that of consul-k8s."""
SHUTDOWN_INTERVAL: Final = 0.2
"""Seconds between two looks of a server at whether it shall stop."""


class _Handler(BaseHTTPRequestHandler):
    timeout = 5.0

    def __init__(self, health: Health, *arguments: Any) -> None:
        self._health = health
        with suppress(ConnectionError):  # the client has left
            super().__init__(*arguments)

    def do_GET(self) -> None:
        path, content_type = self.path.partition("?")[0], "text/plain; charset=utf-8"
        if path in READY_PATHS:
            lines = [f"{reason}\n" for reason in self._health.answer_probe()]
            status = HTTPStatus.SERVICE_UNAVAILABLE if lines else HTTPStatus.OK
            body = ("".join(lines) or "ready\n").encode()
        elif path == "/metrics":
            status, content_type = HTTPStatus.OK, CONTENT_TYPE_LATEST
            body = generate_latest(self._health.metrics.registry)
        else:
            status, body = HTTPStatus.NOT_FOUND, b"The paths are /ready and /metrics.\n"
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def do_HEAD(self) -> None:
        self.do_GET()

    @override
    def log_message(self, format: str, *args: Any) -> None:
        """Log no request."""


class _Server(ThreadingHTTPServer):
    """Serves ``listener``. The library's own binding would look up the host's name."""

    def __init__(self, listener: socket.socket, health: Health) -> None:
        super().__init__(listener.getsockname(), partial(_Handler, health), bind_and_activate=False)
        self.socket.close()
        self.socket = listener


@contextmanager
def listening(host: str, port: int, health: Health) -> Iterator[None]:
    """Serve in other threads during the block. An empty host stands for all. Raises SyncError."""
    with ExitStack() as stack:
        for listener in _listeners(host, port):
            server = stack.enter_context(_Server(listener, health))
            serve = partial(server.serve_forever, SHUTDOWN_INTERVAL)
            threading.Thread(target=serve, name="listener", daemon=True).start()
            stack.callback(server.shutdown)
        yield


def _listeners(host: str, port: int) -> Iterator[socket.socket]:
    try:
        if not host and socket.has_dualstack_ipv6():
            yield socket.create_server(("", port), family=socket.AF_INET6, dualstack_ipv6=True)
            return
        found = socket.getaddrinfo(host or "0.0.0.0", port, type=socket.SOCK_STREAM)  # noqa: S104
        for family, address in {(family, address) for family, *_, address in found}:
            yield socket.create_server(address, family=family)
    except (OSError, ValueError, OverflowError) as error:
        raise SyncError(f"cannot listen on {host}:{port}: {error}") from error
