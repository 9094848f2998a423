"""Servers and clients that behave like programs which were not written for a mesh."""

import asyncio
import socket
import threading
from contextlib import contextmanager, suppress
from http.server import ThreadingHTTPServer
from socketserver import StreamRequestHandler

SLOW_PATH = "/slow"
SLOW = 1.0
"""Seconds that a request for that path takes."""


class SpeaksFirst(StreamRequestHandler):
    """Sends a banner before it reads, as MySQL and SMTP do. Answers each line with its name."""

    def handle(self):
        with suppress(ConnectionError):
            self.wfile.write(b"220 ready\r\n")
            for _ in self.rfile:
                self.wfile.write(f"{self.server.name}\r\n".encode())


class _WildcardServer(ThreadingHTTPServer):
    def server_bind(self):
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(self.server_address)


@contextmanager
def serving(handler, name, port=0):
    """Listen on all addresses, but only for the loopback interface; yields the port."""
    with _WildcardServer(("", port), handler) as server:
        server.name = name
        threading.Thread(target=server.serve_forever, args=(0.2,), daemon=True).start()
        try:
            yield server.socket.getsockname()[1]
        finally:
            server.shutdown()


class PooledClient:
    """Keeps one connection, and opens another only after that has failed."""

    def __init__(self, port, *, awaits_banner):
        self._port, self._awaits_banner = port, awaits_banner
        self._reader = self._writer = None
        self.connections = 0

    async def call(self):
        """Whether one call was answered."""
        try:
            async with asyncio.timeout(15):
                return await self._call()
        except OSError, EOFError:
            self.close()
            return False

    async def _call(self):
        if self._writer is None:
            self._reader, self._writer = await asyncio.open_connection("127.0.0.1", self._port)
            self.connections += 1
            if self._awaits_banner:
                await self._reader.readuntil(b"\n")
        if self._awaits_banner:
            self._writer.write(b"NOOP\r\n")
            return bool(await self._reader.readuntil(b"\n"))
        self._writer.write(b"GET /rates HTTP/1.1\r\nHost: rates\r\n\r\n")
        return (await self._reader.readuntil(b"}}")).startswith(b"HTTP/1.1 200")

    def close(self):
        if self._writer is not None:
            self._writer.close()
            self._writer = None


async def give_up(port):
    """Send a slow request, and leave; return whether it was still unanswered."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(f"GET {SLOW_PATH} HTTP/1.1\r\nHost: api\r\n\r\n".encode())
        await asyncio.wait_for(reader.read(1), SLOW / 4)
    except TimeoutError:
        return True
    finally:
        writer.close()
    return False
