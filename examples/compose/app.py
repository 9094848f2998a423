"""A web application that counts its visitors in Redis, and knows nothing of the mesh."""

import socket
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def count_visitor() -> int:
    """Increment the counter in Redis, and return it."""
    with socket.create_connection(("redis", 6379), timeout=5) as redis:
        redis.sendall(b"INCR visitors\r\n")
        with redis.makefile() as replies:
            reply = replies.readline()
    if not reply.startswith(":"):
        raise ConnectionError(reply or "the connection was closed")
    return int(reply[1:])


class Handler(BaseHTTPRequestHandler):
    """Greets at every path but /health."""

    def do_GET(self) -> None:
        """Answer one request."""
        status, text = HTTPStatus.OK, "ok"
        if self.path != "/health":
            try:
                text = f"Hello from {socket.gethostname()}, visitor {count_visitor()}"
            except OSError as error:
                status, text = HTTPStatus.SERVICE_UNAVAILABLE, f"Redis is unavailable: {error}"
        self.send_response(status)
        self.end_headers()
        self.wfile.write(f"{text}\n".encode())


if __name__ == "__main__":
    ThreadingHTTPServer(("", 8000), Handler).serve_forever()
