"""Example services: small HTTP servers that can be made unhealthy or slow.

They run as threads, so they never outlive the process that starts them.
"""

from __future__ import annotations

import ssl
import sys
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http import HTTPStatus
from http.client import HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, Final, override

import msgspec

from lictor.runtime.tls_context import new_context

from .topology import LOOPBACK

POLL: Final = 0.1
"""Seconds between a server's checks for shutdown."""

LOCAL_OPENER: Final = urllib.request.build_opener(
    urllib.request.ProxyHandler({}),
    urllib.request.HTTPSHandler(context=new_context(ssl.PROTOCOL_TLS_CLIENT)),  # trusts no CA
)
"""An opener for local requests, which ignores ``http_proxy``."""

UPSTREAM_TIMEOUT: Final = 5.0
MAX_UPSTREAM_BYTES: Final = 4096

SLOW: Final = 0.4
"""The response delay of a slowed instance, in seconds."""

CHANGES: Final[Mapping[str, Mapping[str, object]]] = {
    "/break": {"healthy": False},
    "/fail": {"failing": True},
    "/mend": {"healthy": True, "failing": False},
    "/slow": {"delay": SLOW},
    "/fast": {"delay": 0.0},
}
"""The attributes that a POST to each path sets."""


class Sidecar(msgspec.Struct, frozen=True):
    """The port and upstream of a service's sidecar."""

    port: int
    upstream: str = ""
    """The upstream service, reachable on loopback at ``upstream_port``."""
    upstream_port: int = 0

    def definition(self, address: str) -> dict[str, object]:
        """The ``SidecarService`` part of a registration."""
        upstream = {"DestinationName": self.upstream, "LocalBindPort": self.upstream_port}
        return {
            "Address": address,
            "Port": self.port,
            "Checks": [{"Name": "listens", "TCP": f"{address}:{self.port}", "Interval": "1s"}],
            "Proxy": {
                "LocalServiceAddress": address,
                "Upstreams": [upstream] if self.upstream else [],
            },
        }


class ExampleService(ThreadingHTTPServer):
    """One instance of an example service; by default on a free port of loopback.

    ``/`` returns its ID and the response of the ``upstream`` URL, if any. ``/health`` reports its
    health. A POST to a path in :data:`CHANGES` changes its health, result or delay.
    """

    daemon_threads = True
    request_queue_size = 128  # a connection beyond the default of 5 waits for a second

    def __init__(
        self, name: str, identity: str, *, host: str = LOOPBACK, port: int = 0, upstream: str = ""
    ) -> None:
        super().__init__((host, port), ExampleHandler)
        self.name = name
        self.identity = identity
        self.upstream = upstream
        self.healthy = True
        self.failing = False
        """Whether ``/`` returns 500, although the health check passes."""
        self.delay = 0.0
        """Seconds by which a response to ``/`` is delayed."""

    @property
    def port(self) -> int:
        """The port it listens on."""
        return self.server_port

    @override
    def handle_error(self, request: Any, client_address: Any) -> None:
        """Ignore dropped connections: the demo kills agents during health checks."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)

    def definition(
        self, address: str = LOOPBACK, sidecar: Sidecar | None = None
    ) -> dict[str, object]:
        """The registration body for this instance at ``address``, with a health check."""
        connect = {"Connect": {"SidecarService": sidecar.definition(address)}} if sidecar else {}
        return {
            "Name": self.name,
            "ID": self.identity,
            "Address": address,
            "Port": self.port,
            "Check": {"HTTP": f"http://{address}:{self.port}/health", "Interval": "1s"},
            **connect,
        }

    def respond(self) -> tuple[HTTPStatus, str]:
        """The response to ``/``: its own line, then its upstream's."""
        if self.failing:
            return HTTPStatus.INTERNAL_SERVER_ERROR, f"{self.identity} is failing"
        own = f"hello from {self.identity}"
        if not self.upstream:
            return HTTPStatus.OK, own
        try:
            theirs = fetch(self.upstream, UPSTREAM_TIMEOUT, MAX_UPSTREAM_BYTES).rstrip()
        except (OSError, HTTPException) as error:
            return HTTPStatus.BAD_GATEWAY, f"{own}, cannot reach {self.upstream}: {error}"
        return HTTPStatus.OK, f"{own}\n{theirs}"


def fetch(url: str, timeout: float, max_bytes: int | None = None) -> str:
    """The body of a local ``url``. Raises OSError, also for an error status, or HTTPException."""
    try:
        with LOCAL_OPENER.open(url, timeout=timeout) as answer:
            return str(answer.read(max_bytes).decode(errors="replace"))
    except urllib.error.HTTPError as error:
        error.close()
        raise


class ExampleHandler(BaseHTTPRequestHandler):
    """The request handler of an :class:`ExampleService`."""

    server: ExampleService

    def do_GET(self) -> None:
        """``/health`` or anything else."""
        if self.path != "/health":
            time.sleep(self.server.delay)
            self._answer(*self.server.respond())
        elif self.server.healthy:
            self._answer(HTTPStatus.OK, "healthy")
        else:
            self._answer(HTTPStatus.SERVICE_UNAVAILABLE, "unhealthy")

    def do_POST(self) -> None:
        """One of :data:`CHANGES`."""
        change = CHANGES.get(self.path)
        if change is None:
            self._answer(HTTPStatus.NOT_FOUND, f"POST {', '.join(CHANGES)}")
            return
        for name, value in change.items():
            setattr(self.server, name, value)
        self._answer(HTTPStatus.OK, "done")

    @override
    def log_message(
        self,
        format: str,
        *args: object,
    ) -> None:
        """Log nothing, to keep the tour's output clean."""

    def _answer(self, status: HTTPStatus, text: str) -> None:
        body = f"{text}\n".encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@contextmanager
def serving(service: ExampleService) -> Iterator[ExampleService]:
    """Serve in a thread until the block ends."""
    threading.Thread(target=service.serve_forever, args=(POLL,), daemon=True).start()
    try:
        yield service
    finally:
        service.shutdown()
        service.server_close()
