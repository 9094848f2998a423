"""A fake agent that returns canned responses and records requests."""

from __future__ import annotations

import json
import sys
import threading
from contextlib import ExitStack
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from lictor.cli.main import run


@dataclass
class FakeAgent:
    """Canned answers by ``METHOD /path?query``, or by ``METHOD /path`` for any query.

    A list is given out one by one, its last again and again. A function is called each time.
    """

    address: str = ""
    answers: dict[str, object] = field(default_factory=dict)
    requests: list[str] = field(default_factory=list)
    bodies: dict[str, bytes] = field(default_factory=dict)
    headers: dict[str, dict[str, str]] = field(default_factory=dict)

    def take(self, key):
        found = self.answers.get(
            key, self.answers.get(key.partition("?")[0], Reply(404, b"no such answer"))
        )
        if isinstance(found, list):
            found = found.pop(0) if len(found) > 1 else found[0]
        if callable(found):
            found = found()
        if isinstance(found, Reply):
            return found
        body = found if isinstance(found, bytes) else json.dumps(found).encode()
        return Reply(200, body)


@dataclass
class Reply:
    status: int
    body: bytes
    headers: dict[str, str] = field(default_factory=dict)


@dataclass
class Outcome:
    code: int
    stdout: str
    stderr: str


@pytest.fixture
def reply():
    return Reply


@pytest.fixture
def run_server():
    """Run a ``socketserver`` server in a thread until the test ends."""
    with ExitStack() as stack:

        def start(server):
            thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.005})
            thread.start()
            stack.callback(server.server_close)
            stack.callback(thread.join)
            stack.callback(server.shutdown)
            return server

        yield start


@pytest.fixture
def agent(monkeypatch, run_server):
    fake = FakeAgent()

    class Handler(BaseHTTPRequestHandler):
        def answer(self):
            key = f"{self.command} {self.path}"
            fake.requests.append(key)
            fake.headers[key] = dict(self.headers)
            fake.bodies[key] = self.rfile.read(int(self.headers.get("Content-Length") or 0))
            given = fake.take(key)
            self.send_response(given.status)
            for name, value in given.headers.items():
                self.send_header(name, value)
            self.send_header("Content-Length", str(len(given.body)))
            self.end_headers()
            self.wfile.write(given.body)

        do_GET = do_PUT = do_POST = do_DELETE = answer  # noqa: N815

        def log_message(self, *_):
            """Stay quiet."""

    class Server(ThreadingHTTPServer):
        def handle_error(self, request, client_address):
            if not isinstance(sys.exception(), ConnectionError):  # a client may give up
                super().handle_error(request, client_address)

    server = run_server(Server(("127.0.0.1", 0), Handler))
    fake.address = f"127.0.0.1:{server.server_address[1]}"
    for name in (
        "HTTP_TOKEN",
        "HTTP_TOKEN_FILE",
        "HTTP_SSL",
        "HTTP_AUTH",
        "NAMESPACE",
        "PARTITION",
    ):
        monkeypatch.delenv(f"CONSUL_{name}", raising=False)
        monkeypatch.delenv(f"LICTOR_{name}", raising=False)
    monkeypatch.setenv("LICTOR_HTTP_ADDR", fake.address)
    return fake


@pytest.fixture
def lictor(capfdbinary):
    """Run one command line in this process."""

    def call(*words: str) -> Outcome:
        capfdbinary.readouterr()
        code = run(words)
        stdout, stderr = capfdbinary.readouterr()
        return Outcome(code, stdout.decode(errors="surrogateescape"), stderr.decode())

    return call
