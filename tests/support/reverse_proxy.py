"""A reverse proxy that forwards only some sub-paths, and answers the rest with an HTML page."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

NOT_FOUND = b"<html><body><h1>404 Not Found</h1></body></html>"
OWN_HEADERS = {"connection", "content-length", "transfer-encoding"}


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def _forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        prefix = next((each for each in self.server.routes if self.path.startswith(each)), None)
        if prefix is None:
            return self._send(404, [("Content-Type", "text/html")], NOT_FOUND)
        path = self.server.routes[prefix] + self.path.removeprefix(prefix)
        with closing(HTTPConnection("127.0.0.1", self.server.target, timeout=60)) as target:
            target.request(self.command, path, body or None, dict(self.headers))
            response = target.getresponse()
            return self._send(response.status, response.getheaders(), response.read())

    do_GET = do_PUT = do_POST = do_DELETE = _forward  # noqa: N815

    def _send(self, status, headers, body) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in OWN_HEADERS:
                self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def handle(self) -> None:
        with suppress(OSError, HTTPException):  # either end may leave a blocking query
            super().handle()


@contextmanager
def reverse_proxy(port: int, routes: Mapping[str, str]) -> Iterator[str]:
    """Its URL. ``routes`` has each prefix that goes to ``port``, with what replaces it."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        server.target, server.routes = port, routes
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
