"""The HTTP application behind the sidecars of the conformance table.

It records every request and echoes it as JSON. Request headers choose other behaviour:

    X-Test-Id       names the request; its attempts are counted over all instances
    X-Test-Attempts what each attempt gets, as in ``503,reset,200``; the last one repeats
    X-Test-Broken   the instance that answers with 500
    X-Test-Reply    a response header, as ``name: value``
    X-Test-Sleep    seconds before the response
    X-Test-Drip     seconds between the five chunks of the response, which ends with a trailer
    X-Test-Stream   the response has a line with the time every 50 ms, until the test forgets the ID
"""

from __future__ import annotations

import json
import threading
import time
from contextlib import suppress
from dataclasses import asdict, dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


@dataclass
class Seen:
    """A request as an instance received it."""

    instance: str
    method: str
    target: str
    headers: dict[str, list[str]]
    """By lower-case name."""
    body: str
    trailers: dict[str, str]
    caller: str = ""
    """The identity in an ASGI scope."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        with suppress(ConnectionError):  # a proxy has given up on the request
            super().handle()

    def do_GET(self):
        body, trailers = self._read_body()
        headers = {name.lower(): self.headers.get_all(name) for name in self.headers}
        target = self.requestline.split()[1]  # self.path has its leading slashes merged
        seen = Seen(self.server.instance, self.command, target, headers, body.decode(), trailers)
        attempts = self.server.requests.setdefault(self.headers.get("X-Test-Id", ""), [])
        attempts.append(seen)
        plan = self.headers.get("X-Test-Attempts", "200").split(",")
        outcome = plan[min(len(attempts), len(plan)) - 1]
        if self.headers.get("X-Test-Broken") == self.server.instance:
            outcome = "500"
        if outcome == "reset":
            self.close_connection = True
            return
        time.sleep(float(self.headers.get("X-Test-Sleep", 0)))
        self.send_response(int(outcome))
        if reply := self.headers.get("X-Test-Reply"):
            self.send_header(*reply.split(": "))
        if drip := self.headers.get("X-Test-Drip"):
            self._drip(float(drip))
            return
        if "X-Test-Stream" in self.headers:
            self._stream(self.headers["X-Test-Id"])
            return
        content = json.dumps(asdict(seen)).encode()
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_POST = do_GET  # noqa: N815 - the name that http.server looks for

    def _read_body(self):
        if "Transfer-Encoding" not in self.headers:
            return self.rfile.read(int(self.headers.get("Content-Length", 0))), {}
        body, trailers = b"", {}
        while size := int(self.rfile.readline() or b"0", 16):
            body += self.rfile.read(size + 2)[:-2]
        while line := self.rfile.readline().strip().decode():
            name, _, value = line.partition(": ")
            trailers[name.lower()] = value
        return body, trailers

    def _drip(self, seconds):
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        for _ in range(5):
            self.wfile.write(b"1\r\nx\r\n")
            time.sleep(seconds)
        self.wfile.write(b"0\r\nx-checksum: 5\r\n\r\n")

    def _stream(self, name):
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        for _ in range(3600):
            if name not in self.server.requests:
                break
            line = b"%f\n" % time.monotonic()
            self.wfile.write(b"%x\r\n%s\r\n" % (len(line), line))
            time.sleep(0.05)
        self.wfile.write(b"4\r\nend\n\r\n0\r\n\r\n")

    def log_message(self, *_):
        pass


class Instance(ThreadingHTTPServer):
    """One instance on a free port. ``requests`` is shared by all instances, by ``X-Test-Id``."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, instance: str, requests: dict[str, list[Seen]], tls=None, port=0) -> None:
        super().__init__(("127.0.0.1", port), _Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.instance = instance
        self.requests = requests
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()
