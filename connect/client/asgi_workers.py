"""The worker processes of ``serve_asgi``, as their parent sees them.

Each worker inherits the listening socket and a control socket, on which it reads its
:class:`Assignment` and exchanges the lines below. It stops when the control socket ends, and so
also when the parent is killed.
"""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
from contextlib import suppress
from typing import Any, Final

import msgspec

from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Clock
from lictor.runtime.logs.library_log import LibraryLog
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .drain import MAX_WAIT
from .mesh import Membership, Mesh

log = LibraryLog("mesh", fallback="lictor.mesh")

READY: Final = b"ready\n"
SPENT: Final = b"spent\n"
"""From a worker at its ``limit_max_requests``, or after SIGTERM. It serves until it is replaced."""
DEREGISTERED: Final = b"deregistered\n"
"""To a worker, before the end: it must accept connections until callers have turned away."""

EXIT_TIMEOUT: Final = 2 * MAX_WAIT + 30
"""Seconds that a worker has beyond ``drain_timeout``, also to end its lifespan."""


class Assignment(msgspec.Struct, frozen=True):
    """What a worker needs. It has the token, so it is not on the command line."""

    membership: Membership
    app: str
    import_path: list[str]
    drain_timeout: float
    options: dict[str, Any]


class _Worker:
    def __init__(self) -> None:
        self._process: asyncio.subprocess.Process | None = None
        self._control: asyncio.StreamWriter | None = None
        self._is_ready = False
        self._ended = asyncio.Event()

    async def start(self, bound: socket.socket, assignment: bytes) -> None:
        ours, theirs = socket.socketpair()
        with theirs:
            self._lines, self._control = await asyncio.open_unix_connection(sock=ours)
            descriptors = (theirs.fileno(), bound.fileno())
            self._process = await asyncio.create_subprocess_exec(
                *(sys.executable, "-P", "-m", f"{__package__}.asgi_worker", *map(str, descriptors)),
                stdin=subprocess.DEVNULL,
                pass_fds=descriptors,
            )
        self._waiting = asyncio.create_task(self._process.wait())
        self._waiting.add_done_callback(self._note_exit)
        self._control.write(assignment + b"\n")
        self._is_ready = await self.next_line() == READY
        if not self._is_ready:
            raise RuntimeError("a worker's startup failed; it has written why to stderr")

    def _note_exit(self, _: object) -> None:
        assert self._control is not None
        self._control.close()  # a child that the application forked may still have the other end
        self._ended.set()

    async def next_line(self) -> bytes:
        """Empty once the worker has ended."""
        with suppress(ConnectionError):
            return await self._lines.readline()
        return b""

    async def stop(self, last_line: bytes, clock: Clock, timeout: float) -> None:
        if self._control is not None:
            if not self._control.is_closing():
                self._control.write(last_line)
            self._control.close()
        if (process := self._process) is None:
            return
        deadline = clock.now() + (timeout if self._is_ready else MAX_WAIT)
        if not await clock.wait(self._ended, until=deadline):
            with suppress(ProcessLookupError):
                process.kill()
        if (status := await self._waiting) and self._is_ready:
            log.warning("worker failed", pid=process.pid, status=status)


class Workers:
    """The processes that serve one listening socket. One that ends is replaced."""

    def __init__(self, mesh: Mesh, bound: socket.socket, assignment: Assignment) -> None:
        self._mesh = mesh
        self._bound = bound
        self._assignment = assignment
        self.address: tuple[str, int] = bound.getsockname()[:2]
        self._alive: set[_Worker] = set()
        self._keepers: list[asyncio.Task[None]] = []
        self._stopping = TaskSet()
        self._reloading = asyncio.Lock()
        self._is_closed = False

    async def reload(self, workers: int | None = None) -> None:
        """Start new workers, which import the application again, and then drain the old ones.

        ``workers`` is their number, by default the same as before.

        Raises:
            RuntimeError: a new worker did not start. The old ones keep serving.
        """
        if workers is not None and (type(workers) is not int or workers < 1):
            raise ValueError(f"workers must be a number of at least 1, not {workers!r}")
        async with self._reloading:
            fresh = await self._start(workers or len(self._keepers))
            old = self._keepers
            self._keepers = [asyncio.create_task(self._keep(each)) for each in fresh]
            for keeper in old:
                keeper.cancel()
            self._retire(*self._alive.difference(fresh))
            await cancel_and_wait(*old)

    async def close(self) -> None:
        """Drain the workers, and wait until they have ended."""
        self._is_closed = True
        await cancel_and_wait(*self._keepers)
        self._retire(*self._alive)
        async with self._reloading:  # a reload fails now
            self._bound.close()
        if self._stopping:
            await asyncio.wait(list(self._stopping))

    async def _start(self, count: int) -> list[_Worker]:
        """All of them, or none."""
        self._require_open()
        assignment = msgspec.json.encode(self._assignment)
        fresh = [_Worker() for _ in range(count)]
        starts = [asyncio.create_task(each.start(self._bound, assignment)) for each in fresh]
        self._alive.update(fresh)
        try:
            await asyncio.gather(*starts)
            self._require_open()
        except BaseException:
            await cancel_and_wait(*starts)
            self._alive.update(fresh)  # one may have been retired before it had a process
            self._retire(*fresh)
            raise
        return fresh

    def _require_open(self) -> None:
        if self._is_closed:
            raise RuntimeError("the workers are closed")

    async def _keep(self, worker: _Worker) -> None:
        while True:
            await worker.next_line()
            successor = await self._successor()
            self._retire(worker)
            worker = successor

    async def _successor(self) -> _Worker:
        backoff = Backoff(0.5, 10)
        while True:
            try:
                return (await self._start(1))[0]
            except (OSError, RuntimeError) as error:
                log.warning("worker not replaced", error=str(error))
            await self._mesh.runtime.clock.sleep(backoff.next())

    def _retire(self, *workers: _Worker) -> None:
        last_line = DEREGISTERED if self._mesh.drain.has_begun else b""
        timeout = self._assignment.drain_timeout + EXIT_TIMEOUT
        for worker in self._alive.intersection(workers):
            self._alive.remove(worker)
            self._stopping.start(worker.stop(last_line, self._mesh.runtime.clock, timeout))
