"""What is measured side by side: two sidecars between a client and a backend, of one kind or other.

Client, proxy, mutual TLS, proxy, backend; all on loopback, and every process ended with its block.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path

from support.polling import attempts, wait_for
from support.processes import Agent, free_port
from support.sidecars import Sidecar, register


@dataclass(frozen=True)
class Side:
    """Where the client dials, and the processes between it and the backend."""

    port: int
    pids: Callable[[], Sequence[int]] = tuple

    def cpu(self) -> float:
        """Seconds of processor time that the proxies have used."""
        ticks = 0
        for pid in self.pids():
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            ticks += int(fields[11]) + int(fields[12])  # user and system
        return ticks / os.sysconf("SC_CLK_TCK")

    def memory(self) -> float:
        """MB of anonymous memory of both proxies; what processes share is counted once."""
        total = 0
        for pid in self.pids():
            lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
            total += sum(int(line.split()[1]) for line in lines if line.startswith("Pss_Anon:"))
        return total / 1024


def backend() -> AbstractContextManager[int]:
    """The server behind the proxies; its port."""
    return serving("bench.backend")


@contextmanager
def serving(module: str, *arguments: str) -> Iterator[int]:
    """The port of ``python -m module PORT arguments``, for the block."""
    port = free_port()
    process = subprocess.Popen([sys.executable, "-m", module, str(port), *arguments])
    try:
        await_port(port)
        yield port
    finally:
        process.kill()
        process.wait()


@contextmanager
def running(agent: Agent) -> Iterator[Agent]:
    """``agent``, for the block."""
    agent.start(seconds=120)
    try:
        yield agent
    finally:
        agent.kill()


@contextmanager
def sidecars(
    agent: Agent,
    directory: Path,
    app: int,
    *more: str,
    proxies: list[str],
    protocol: str = "tcp",
    routes: list[dict[str, object]] | None = None,
    kind: type[Sidecar] = Sidecar,
) -> Iterator[Side]:
    """Two sidecars run by the command ``proxies`` under ``agent``.

    ``more`` are flags of theirs; ``routes`` are those of the server's ``service-router``.
    """
    prefix = f"{kind.__name__.lower()}-{protocol}{'-routed' if routes else ''}"
    more = ("-log-level=err", *more) if kind is Sidecar else more
    server, client, local = f"{prefix}-server", f"{prefix}-client", free_port()
    defaults = {"Kind": "service-defaults", "Name": server, "Protocol": protocol}
    agent.put("/v1/config", defaults)
    if routes:
        agent.put("/v1/config", {"Kind": "service-router", "Name": server, "Routes": routes})
    register(agent, server, app)
    register(agent, client, free_port(), upstreams={server: local})
    pair = [
        kind(agent, [f"-sidecar-for={name}", *more], directory, proxies)
        for name in (server, client)
    ]

    def pids() -> list[int]:
        running = [one for one in pair if one.process is not None]
        return [pid for one in running for pid in one.pids()]

    try:
        for sidecar in pair:
            sidecar.start(seconds=60)
        await_way(local)
        yield Side(local, pids)
    finally:
        for sidecar in pair:
            sidecar.stop()


def await_port(port: int) -> None:
    for _ in attempts(f"somebody listens at {port}", seconds=60):
        try:
            socket.create_connection(("127.0.0.1", port), timeout=1).close()
        except OSError:
            continue
        return


def await_way(port: int) -> None:
    """Wait until the backend answers at ``port``."""
    wait_for("a way through", lambda: answers(port), seconds=60)


def answers(port: int, host: str = "127.0.0.1") -> bool:
    try:
        with socket.create_connection((host, port), timeout=5) as connected:
            connected.sendall(b"GET / HTTP/1.1\r\nHost: b\r\n\r\n")
            return connected.recv(100).startswith(b"HTTP/1.1 200")
    except OSError:
        return False
