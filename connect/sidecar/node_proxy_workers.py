"""The worker processes of the node proxy. To a service's supervisor they look like its own."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import override

from lictor.connect.proxy.io.epoll import map_shared_memory, shared_memory
from lictor.connect.proxy.io.shared_memory import SharedMemory
from lictor.connect.proxy.parent.supervisor import Process, Start
from lictor.connect.proxy.worker import node

from .workers import Child, WorkerConnection, Workers


class WorkerPool:
    """``size`` processes. Each is started when a service needs it, also after it has died.

    A process runs ``serve``. Services use the first ``active`` processes, by default all.
    """

    def __init__(
        self,
        size: int,
        *,
        grace: float,
        serve: Callable[[socket.socket, int, int], None] = node.serve,
        active: int = 0,
    ) -> None:
        self.size, self.active, self._serve = size, active or size, serve
        self._workers = Workers(1, grace=grace)  # no shared memory: each service has its own
        self._running: dict[int, tuple[Child, socket.socket]] = {}

    def add_service(self, number: int, message: bytes, fds: list[int]) -> Child:
        """Send a service's descriptors to worker ``number``. Raises OSError."""
        if number in self._running and self._running[number][0].code is not None:
            self._running.pop(number)[1].close()
        if number not in self._running:
            self._running[number] = self._workers.fork(
                number,
                lambda fd: self._serve(socket.socket(fileno=fd), number, self.size),
                kind=socket.SOCK_SEQPACKET,
            )
        child, control = self._running[number]
        control.settimeout(0.0)
        socket.send_fds(control, [message], fds)
        return child

    def notify(self, number: int, message: bytes) -> None:
        """Send ``message`` to worker ``number``, unless that has ended or does not read."""
        if number in self._running:
            with suppress(BlockingIOError, ConnectionError):
                self._running[number][1].send(message)

    def cpu_time(self) -> float:
        """The seconds of CPU time that the running processes have used."""
        ticks = 0
        for child, _ in self._running.values():
            with suppress(OSError):  # it has just ended
                fields = Path(f"/proc/{child.pid}/stat").read_text().rpartition(")")[2].split()
                ticks += int(fields[11]) + int(fields[12])  # in user mode, and in the kernel
        return ticks / os.sysconf("SC_CLK_TCK")

    async def close(self) -> None:
        """End the processes, whose services have had their time to drain."""
        for child, control in self._running.values():
            child.kill()
            control.close()
        for child, _ in self._running.values():
            await child.wait()


class ServiceWorkers:
    """Starts the workers of one service in the processes of ``pool``. Raises OSError."""

    def __init__(self, pool: WorkerPool) -> None:
        self._pool = pool
        self._memory = [shared_memory(pool.size)] if pool.size > 1 else []
        self._shared = map_shared_memory(self._memory[0], 0, pool.size) if self._memory else None

    async def start(
        self, talk: asyncio.Protocol, *, number: int, sockets: int
    ) -> tuple[Process, asyncio.WriteTransport]:
        """See :class:`~.sidecar.StartWithSockets`."""
        return await self._start(b"+", [sockets], talk, number=number)

    def starter(self, message: bytes, fds: Sequence[int]) -> Start:
        """A function that starts a worker, which gets ``message`` and ``fds``."""
        return partial(self._start, message, fds)

    async def _start(
        self, message: bytes, fds: Sequence[int], talk: asyncio.Protocol, *, number: int
    ) -> tuple[Process, asyncio.WriteTransport]:
        ours, theirs = socket.socketpair()
        with theirs, ExitStack() as on_error:
            on_error.enter_context(ours)
            child = self._pool.add_service(number, message, [theirs.fileno(), *fds, *self._memory])
            on_error.pop_all()
        worker = _ServiceWorker(child, ours, talk, self._shared)
        loop = asyncio.get_running_loop()
        transport, _ = await loop.create_unix_connection(lambda: worker, sock=ours)
        return worker, transport

    def close(self) -> None:
        """Release the shared memory."""
        while self._memory:
            os.close(self._memory.pop())


class _ServiceWorker(WorkerConnection):
    """One service in one process. It has ended when its IPC socket closes."""

    def __init__(
        self, child: Child, link: socket.socket, talk: asyncio.Protocol, shared: SharedMemory | None
    ) -> None:
        super().__init__(link, talk)
        self.pid = child.pid
        self._child = child
        self._shared = shared
        self._ended = asyncio.Event()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        if self._shared is not None:
            self._shared.forget(self._child.number)
        self._ended.set()

    async def wait(self) -> int:
        """Wait for its end; return the process's exit code, or 0 if that goes on."""
        await self._ended.wait()
        with suppress(TimeoutError):  # a process closes its sockets just before it exits
            await asyncio.wait_for(self._child.wait(), 0.05)
        return self._child.code or 0

    def kill(self) -> None:
        """Kill the process, unless the socket is closed: then it drains only this service."""
        if self._transport is not None and not self._transport.is_closing():
            self._child.kill()
