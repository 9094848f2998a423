"""Sidecars under clients that mean them ill: ``python -m soak.sidecars``.

Crowds, hellos and heads that never end, heads without end, halves of connections, no descriptor
left. After each of them another client must be answered, and everything must be as it was: the same
descriptors, and memory to within :data:`LEFT_BEHIND`.
"""

from __future__ import annotations

import resource
import socket
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from support.polling import attempts
from support.process_cluster import ProcessCluster
from support.processes import MESH, free_port
from support.sidecars import EACH_WORKER, application, dial, outcome, read_all, wait_for_echo

CROWD: Final = 2000
LEFT_BEHIND: Final = 16 << 20
"""Bytes that an allocator may keep."""
REQUEST: Final = b"GET / HTTP/1.1\r\nHost: site\r\n\r\n"
BEGUN: Final = b"\x16\x03\x01\x02\x00\x01"
"""The first bytes of a hello."""
CALLER_ENDS: Final = b"I end"
SERVICE_ENDS: Final = b"you end"


class HalfClosingApplication:
    """An application that echoes, or keeps half of a connection where the first words say so."""

    def __init__(self) -> None:
        self.kept: list[socket.socket] = []
        """Those whose caller has ended, and which are not answered."""
        self._lock = threading.Lock()

    def serve(self, connected: socket.socket) -> None:
        while content := connected.recv(65536):
            if content == CALLER_ENDS:
                read_all(connected)
                with self._lock:
                    self.kept.append(connected.dup())
            elif content == SERVICE_ENDS:
                connected.shutdown(socket.SHUT_WR)
            else:
                connected.sendall(content)

    def let_go(self) -> None:
        with self._lock:
            while self.kept:
                self.kept.pop().close()


def answer_requests(connected: socket.socket) -> None:
    """As little of HTTP as will do. One request: who would keep the connection is up to chance."""
    output = b""
    while b"\r\n\r\n" not in output:
        if not (content := connected.recv(65536)):
            return
        output += content
    connected.sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok")


class Workers:
    """The processes that carry traffic, and how they were before anything happened."""

    def __init__(self, mesh: ProcessCluster) -> None:
        self.pids = {
            f"{name}/{number}": pid
            for name, sidecar in mesh.sidecars.items()
            for number, pid in enumerate(sidecar.workers() or sidecar.pids())
        }
        self._agent_port = int(mesh.agent.address.rpartition(":")[2])
        self.before = self.now()

    def now(self) -> dict[str, tuple[int, int]]:
        """Descriptors and resident bytes of each. The pool of connections to the agent varies."""
        rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
        pool = {f"socket:[{it[9]}]" for it in rows if it[2].endswith(f":{self._agent_port:04X}")}
        return {name: (_descriptors(pid, pool), _resident(pid)) for name, pid in self.pids.items()}

    def are_back(self) -> bool:
        """Whether each sidecar is as it was, whichever of its workers has a kept connection."""
        before, now = _by_sidecar(self.before), _by_sidecar(self.now())
        return all(
            files <= before[name][0] and memory <= before[name][1] + LEFT_BEHIND
            for name, (files, memory) in now.items()
        )

    def __str__(self) -> str:
        shown = (
            f"{name} {files:4} {size >> 20:3} MB" for name, (files, size) in self.now().items()
        )
        return "   ".join(shown)


def _by_sidecar(workers: dict[str, tuple[int, int]]) -> dict[str, tuple[int, int]]:
    sums: dict[str, tuple[int, int]] = {}
    for name, (files, memory) in workers.items():
        sidecar = name.partition("/")[0]
        had = sums.get(sidecar, (0, 0))
        sums[sidecar] = (had[0] + files, had[1] + memory)
    return sums


def _descriptors(pid: int, without: Container[str] = ()) -> int:
    count = 0
    for each in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # closed since the listing
            count += each.readlink().name not in without
    return count


def _resident(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * resource.getpagesize()


@contextmanager
def many(count: int, port: int, content: bytes) -> Iterator[list[socket.socket]]:
    """So many connections that each say ``content``."""
    held = []
    try:
        for _ in range(count):
            held.append(dial(port))
            held[-1].setblocking(False)
            with suppress(OSError):
                held[-1].send(content)
        yield held
    finally:
        for one in held:
            one.close()


def hear(held: list[socket.socket], content: bytes) -> bool:
    """Whether ``content`` has come on every one of ``held``; if it is empty, the end."""
    try:
        return all(one.recv(100, socket.MSG_PEEK) == content for one in held)
    except OSError:
        return False


def play(mesh: ProcessCluster, tcp: int, http: int, halves: HalfClosingApplication) -> bool:
    """Every attack in turn; whether all was well after each."""
    workers, fine = Workers(mesh), True
    print(f"{'at the start':34}{workers}")

    def attack(
        name: str,
        port: int,
        content: bytes,
        *,
        count: int = CROWD,
        arrived: Callable[[list[socket.socket]], bool] = lambda _: True,
    ) -> None:
        """``arrived`` says when all connections are as the name has it, through both sidecars."""
        nonlocal fine
        with many(count, port, content) as held:
            if content == CALLER_ENDS:
                for one in held:
                    one.shutdown(socket.SHUT_WR)
            if not _within(90, lambda: arrived(held)):
                print(f"{name:34}NOT CARRIED")
                fine = False
            began = time.monotonic()
            served = is_served(seconds=30)
            took = time.monotonic() - began
            print(f"{name:34}{workers}   others answered after {took:.1f} s")
        halves.let_go()
        fine = came_back(name) and served and fine

    def is_served(*, seconds: float) -> bool:
        return _within(
            seconds, lambda: outcome(tcp) == b"ping" and b" 200 " in (outcome(http, REQUEST) or b"")
        )

    def came_back(name: str) -> bool:
        back = _within(40, workers.are_back) and is_served(seconds=10)
        print(f"{'  and after':34}{workers}" + ("" if back else f"   NOT AS BEFORE: {name}"))
        return back

    attack("idle connections", tcp, b"x", arrived=lambda held: hear(held, b"x"))
    attack(
        "halves that callers ended", tcp, CALLER_ENDS, arrived=lambda _: len(halves.kept) == CROWD
    )
    attack("halves that the service ended", tcp, SERVICE_ENDS, arrived=lambda held: hear(held, b""))
    attack("hellos that never end", mesh.public["echo"], BEGUN, count=1000)
    attack("heads that never end", http, REQUEST[:20], count=500)
    attack("heads without end", http, REQUEST[:20] + b"a" * 500_000, count=200)
    for pid in workers.pids.values():
        maximum = _descriptors(pid) + 40
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (maximum, maximum))
    with many(200, tcp, b"x"):
        print(f"{'no descriptor left':34}{workers}")
    return came_back("no descriptor left") and fine


def _within(seconds: float, holds: Callable[[], bool]) -> bool:
    with suppress(TimeoutError):
        for _ in attempts("it", seconds=seconds, interval=0.1):
            if holds():
                return True
    return False


def main() -> None:
    """Start an agent with three sidecars, and let the attacks begin."""
    _, maximum = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (maximum, maximum))  # both ends of a crowd are ours
    halves = HalfClosingApplication()
    with (
        tempfile.TemporaryDirectory() as directory,
        ProcessCluster(Path(directory), 1, MESH) as mesh,
    ):
        agent = mesh.start().agent
        agent.put("/v1/config", {"Kind": "service-defaults", "Name": "site", "Protocol": "http"})
        with application(halves.serve) as echo, application(answer_requests) as site:
            mesh.serve("echo", echo.port)
            mesh.serve("site", site.port)
            tcp, http = free_port(), free_port()
            mesh.serve("web", free_port(), upstreams={"echo": tcp, "site": http})
            wait_for_echo(tcp, "a way through")
            _within(30, lambda: b" 200 " in (outcome(http, REQUEST) or b""))
            for _ in range(4 * EACH_WORKER):  # so that each has the connection that it keeps
                outcome(http, REQUEST)
            time.sleep(1.0)  # until the last of those has ended
            fine = play(mesh, tcp, http, halves)
    sys.exit(0 if fine else 1)


if __name__ == "__main__":
    main()
