"""Sidecars as processes, ours and Consul's own, and small applications behind them."""

from __future__ import annotations

import asyncio
import http.client
import json
import os
import signal
import socket
import struct
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from support.command_lines import last_wins
from support.polling import attempts, wait_for
from support.processes import Agent, ProcessFailed, free_port, lictor_command

TIMEOUT = 60.0
"""Seconds within which anything here happens, or a test fails."""
EACH_WORKER = 16
"""Connections in a row that are likely to meet every worker: each hears news in its own time."""
BANNER = b"220 who speaks first\r\n"


class Application:
    """A TCP server on a free port. ``serve`` gets each connection, on a thread of its own."""

    def __init__(self, serve: Callable[[socket.socket], None], path: str = "") -> None:
        """With ``path`` it listens on that Unix socket instead."""
        self._serve = serve
        address, family = (path, socket.AF_UNIX) if path else (("127.0.0.1", 0), socket.AF_INET)
        self._listener = socket.create_server(address, family=family, backlog=4096)
        self.port: int = 0 if path else self._listener.getsockname()[1]
        self.accepted = 0
        """How many connections there ever were."""
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        # a thread that waits in accept() would keep a socket open that is only closed
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self) -> None:
        while True:
            try:
                accepted, _ = self._listener.accept()
            except OSError:
                return
            self.accepted += 1
            threading.Thread(target=self._run, args=(accepted,), daemon=True).start()

    def _run(self, accepted: socket.socket) -> None:
        with accepted:
            try:
                self._serve(accepted)
            except OSError:
                return  # the client has gone


class EchoApplication:
    """An echo server for thousands of connections, all on one thread.

    With a thread for each, a busy machine needs longer to start and end them than a test waits.
    """

    def __init__(self) -> None:
        self.accepted = 0
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=4096)
        self.port: int = self._listener.getsockname()[1]
        self._closed: Future[None] = Future()
        self._thread = threading.Thread(target=asyncio.run, args=(self._serve(),), daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._closed.set_result(None)
        self._thread.join(TIMEOUT)

    async def _serve(self) -> None:
        server = await asyncio.start_server(self._echo, sock=self._listener, backlog=4096)
        await asyncio.wrap_future(self._closed)
        server.close()

    async def _echo(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.accepted += 1
        with closing(writer), suppress(OSError):  # the client has gone
            while content := await reader.read(65536):
                writer.write(content)
                await writer.drain()


def echo(connected: socket.socket) -> None:
    """Say everything back; end when the other side does."""
    while content := connected.recv(65536):
        connected.sendall(content)


def send_banner(connected: socket.socket) -> None:
    """Speak first, then echo."""
    connected.sendall(BANNER)
    echo(connected)


def swallow(connected: socket.socket) -> None:
    """Read to the end, then say how much that was."""
    total = 0
    while content := connected.recv(65536):
        total += len(content)
    connected.sendall(b"%d" % total)


@contextmanager
def application(
    serve: Callable[[socket.socket], None] = echo, path: str = ""
) -> Iterator[Application]:
    """An application for the block."""
    served = Application(serve, path)
    try:
        yield served
    finally:
        served.close()


@dataclass
class Sidecar:
    """``connect proxy`` of ours or of Consul."""

    agent: Agent
    arguments: Sequence[str]
    directory: Path
    command: Sequence[str] = field(default_factory=lictor_command)
    token: str = ""
    admin: int = field(default_factory=free_port)
    process: subprocess.Popen[bytes] | None = None
    subcommand = "proxy"

    @property
    def ours(self) -> bool:
        return "consul" not in self.command[0]

    @property
    def log_path(self) -> Path:
        return self.directory / f"sidecar-{self.admin}.log"

    def launch(self) -> Sidecar:
        """Start the process, and wait for nothing."""
        more = [f"-admin-addr=127.0.0.1:{self.admin}"] if self.ours else []
        environment = {**os.environ, "PYTHONSAFEPATH": "1"}
        if self.token:
            environment["CONSUL_HTTP_TOKEN"] = self.token
        words = ["connect", self.subcommand, f"-http-addr={self.agent.address}", *more]
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                [*self.command, *last_wins([*words, *self.arguments])],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment,
            )  # fmt: skip
        return self

    def start(self, *, seconds: float = TIMEOUT) -> None:
        """Start it unless it runs, and wait until it serves where that can be asked."""
        if self.process is None or self.process.poll() is not None:
            self.launch()
        if self.ours:
            self.until(lambda: self.status()["Ready"], "a sidecar that is ready", seconds=seconds)

    def until(self, holds: Callable[[], bool], what: str, *, seconds: float = TIMEOUT) -> None:
        """Wait until ``holds``."""
        try:
            for _ in attempts(what, seconds=seconds):
                assert self.process is not None
                if (code := self.process.poll()) is not None:
                    raise ProcessFailed(f"ended with exit code {code}\n{self.log()}")
                try:
                    if holds():
                        return
                except OSError, http.client.HTTPException:
                    continue
        except TimeoutError as error:
            raise ProcessFailed(f"{error}\n{self.log()}") from error

    def ask(self, path: str) -> bytes:
        """What the admin listener answers."""
        connection = http.client.HTTPConnection("127.0.0.1", self.admin, timeout=5)
        try:
            connection.request("GET", path)
            return connection.getresponse().read()
        finally:
            connection.close()

    def status(self) -> Any:
        return json.loads(self.ask("/ready"))

    def counted(self, metric: str, *labels: str) -> float:
        """The sum of the series of ``metric`` that have all of ``labels``."""
        lines = self.ask("/metrics").decode().splitlines()
        return sum(
            float(line.rpartition(" ")[2])
            for line in lines
            if line.startswith(metric) and all(label in line for label in labels)
        )

    def pids(self) -> list[int]:
        """All its processes."""
        assert self.process is not None
        return [self.process.pid, *self.workers()]

    def workers(self) -> list[int]:
        """Its child processes. A proxy with one worker has none."""
        assert self.process is not None
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        return [int(pid) for pid in children.read_text().split()]

    def stop(self, *, seconds: float = 20.0) -> int:
        """Ask it to end, and return its exit code."""
        process, self.process = self.process, None
        if process is None:
            return 0
        process.send_signal(signal.SIGTERM)
        try:
            return process.wait(timeout=seconds)
        except subprocess.TimeoutExpired as error:
            process.kill()
            process.wait()
            raise ProcessFailed(f"did not end\n{self.log()}") from error

    def log(self) -> str:
        """The last it wrote."""
        lines = self.log_path.read_text(errors="replace").splitlines()
        return "\n".join(["--- log of a sidecar, last lines ---", *lines[-30:]])


ALWAYS_PASSING = [{"Name": "up", "TTL": "24h", "Status": "passing"}]


def register(
    agent: Agent,
    name: str,
    port: int,
    *,
    instance: str = "",
    public: int = 0,
    upstreams: dict[str, int] | None = None,
    config: dict[str, Any] | None = None,
) -> int:
    """Register ``name`` with a sidecar that passes; return the sidecar's public port."""
    public = public or free_port()
    definitions = [
        {"DestinationName": upstream, "LocalBindPort": local}
        for upstream, local in (upstreams or {}).items()
    ]
    proxy = {"Upstreams": definitions, "Config": {"bind_address": "127.0.0.1", **(config or {})}}
    sidecar = {"Port": public, "Address": "127.0.0.1", "Checks": ALWAYS_PASSING, "Proxy": proxy}
    agent.put(
        "/v1/agent/service/register",
        {
            "Name": name,
            "ID": instance or name,
            "Port": port,
            "Connect": {"SidecarService": sidecar},
        },
    )
    return public


def intend(agent: Agent, source: str, destination: str, action: str) -> None:
    """Say whether ``source`` may call ``destination``."""
    query = f"source={source}&destination={destination}"
    agent.put(f"/v1/connect/intentions/exact?{query}", {"Action": action})


def forget_intention(agent: Agent, source: str, destination: str) -> None:
    query = f"source={source}&destination={destination}"
    assert agent.request("DELETE", f"/v1/connect/intentions/exact?{query}").status == 200


def dial(port: int) -> socket.socket:
    """A connection to a local port."""
    return socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT)


def exchange(port: int, content: bytes) -> bytes:
    """Send ``content``, end, and read all that comes back."""
    with dial(port) as connected:
        connected.sendall(content)
        connected.shutdown(socket.SHUT_WR)
        return read_all(connected)


def read_all(connected: socket.socket) -> bytes:
    """Everything until the end; a connection that is reset raises."""
    chunks = []
    while chunk := connected.recv(65536):
        chunks.append(chunk)
    return b"".join(chunks)


def outcome(port: int, content: bytes = b"ping") -> bytes | None:
    """What a first exchange brings; ``None`` when the connection is refused or ends before."""
    try:
        with dial(port) as connected:
            connected.sendall(content)
            return connected.recv(65536) or None
    except OSError:
        return None


def reset(connected: socket.socket) -> None:
    """Close it as a process does that is killed with data unread."""
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connected.close()


def ends(connected):
    """Whether nothing more comes, one way or the other."""
    try:
        return connected.recv(100) == b""
    except ConnectionResetError:
        return True


def wait_for_echo(local, what, *, seconds=20):
    """Wait until an exchange at ``local`` works."""
    wait_for(
        what, lambda: all(outcome(local) == b"ping" for _ in range(EACH_WORKER)), seconds=seconds
    )
