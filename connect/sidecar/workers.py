"""Starts a proxy's workers by ``fork``, so that they share the parent's modules in memory."""

from __future__ import annotations

import asyncio
import ctypes
import gc
import os
import signal
import socket
import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NoReturn

from typing_extensions import override

from lictor.connect.proxy.io.epoll import map_shared_memory, shared_memory
from lictor.connect.proxy.parent.supervisor import Process
from lictor.connect.proxy.worker.main import serve
from lictor.connect.proxy.worker.parent_link import CHUNK_BYTES

HANDLED: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGCHLD)
"""The signals that the parent's event loop handles."""
PR_SET_PDEATHSIG: Final = 1
PR_SET_NAME: Final = 15
"""Source: prctl(2)."""


class Child:
    """A worker's process."""

    def __init__(self, pid: int, number: int) -> None:
        self.pid = pid
        self.number = number
        self.code: int | None = None
        self.ended = asyncio.Event()
        self.on_exit: Callable[[], None] = lambda: None

    async def wait(self) -> int:
        """Wait for the process to exit; return its exit code."""
        await self.ended.wait()
        assert self.code is not None
        return self.code

    def kill(self) -> None:
        """Kill the process."""
        if self.code is None:  # not reaped yet, so the ID is still its own
            os.kill(self.pid, signal.SIGKILL)


class WorkerConnection(asyncio.Protocol):
    """Passes on to ``talk`` all that a worker has sent over ``link``, including its last counts.

    A write to a worker that has just exited fails, and asyncio then closes the socket unread.
    """

    def __init__(self, link: socket.socket, talk: asyncio.Protocol) -> None:
        self._link = link
        self._talk = talk
        self._transport: asyncio.BaseTransport | None = None

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport
        self._talk.connection_made(transport)

    @override
    def data_received(self, data: bytes) -> None:
        self._talk.data_received(data)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if isinstance(exc, ConnectionError):
            self.read_rest()

    def read_rest(self) -> None:
        """Read what is left in the socket of a worker that has exited."""
        while data := self._receive():
            self._talk.data_received(data)

    def _receive(self) -> bytes:
        try:
            return self._link.recv(CHUNK_BYTES)
        except OSError:  # it is empty or closed
            return b""


class Workers:
    """Starts worker processes, with shared memory if there are several."""

    def __init__(self, size: int, *, grace: float) -> None:
        """A worker whose parent is gone drains, and is killed after ``grace`` seconds."""
        self._grace = grace
        self._size = size
        self._memory = shared_memory(size) if size > 1 else None
        self._shared = None if self._memory is None else map_shared_memory(self._memory, 0, size)
        self._children: set[Child] = set()
        asyncio.get_running_loop().add_signal_handler(signal.SIGCHLD, self._reap)
        gc.collect()
        gc.freeze()  # a collection would write to every object, and so copy every shared page

    async def start(
        self, talk: asyncio.Protocol, *, number: int, sockets: int | None = None
    ) -> tuple[Process, asyncio.WriteTransport]:
        """Start a worker that keeps only a socket pair's end, ``sockets`` and the shared memory."""
        child, ours = self.fork(number, lambda link: self._serve(link, number, sockets), sockets)
        loop = asyncio.get_running_loop()
        connection = WorkerConnection(ours, talk)
        transport, _ = await loop.create_unix_connection(lambda: connection, sock=ours)
        child.on_exit = connection.read_rest
        return child, transport

    def fork(
        self, number: int, run: Callable[[int], None], keep: int | None = None
    ) -> tuple[Child, socket.socket]:
        """Call ``run`` in a new process with one end of a socket pair; return the other end."""
        ours, theirs = socket.socketpair()
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, HANDLED)
        try:
            if not (pid := os.fork()):
                self._become_worker(theirs.fileno(), run, keep)
        except OSError:
            ours.close()
            raise
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            theirs.close()
        child = Child(pid, number)
        self._children.add(child)
        return child, ours

    def _serve(self, link: int, number: int, sockets: int | None) -> None:
        memory = self._memory
        shared = None if memory is None else map_shared_memory(memory, number, self._size)
        serve(link, shared, sockets)

    def _reap(self) -> None:
        for child in tuple(self._children):
            pid, status = os.waitpid(child.pid, os.WNOHANG)
            if pid:
                self._children.remove(child)
                if self._shared is not None:
                    self._shared.forget(child.number)
                child.code = os.waitstatus_to_exitcode(status)
                child.ended.set()
                child.on_exit()

    def _become_worker(self, link: int, run: Callable[[int], None], keep: int | None) -> NoReturn:
        """Run in the child. It never returns to the parent's code, nor frees its objects.

        Such an object could close a descriptor whose number the worker has reused.
        """
        code = 1
        try:
            gc.freeze()
            _reset_signals(self._grace)
            _close_all_but({fd for fd in (link, self._memory, keep) if fd is not None})
            run(link)
            code = 0
        except BaseException:  # noqa: BLE001 - the parent replaces the worker
            traceback.print_exc()
        finally:
            os._exit(code)


def _reset_signals(grace: float) -> None:
    """Undo the parent's handlers, and have the kernel end us ``grace`` seconds after it."""

    def orphaned(*_: object) -> None:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.setitimer(signal.ITIMER_REAL, grace)

    signal.set_wakeup_fd(-1)
    for number in HANDLED:
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, HANDLED)
    signal.signal(signal.SIGALRM, orphaned)
    with suppress(AttributeError):  # only Linux has it
        prctl = ctypes.CDLL(None).prctl
        prctl(PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGALRM))
        prctl(PR_SET_NAME, b"lictor worker")


def _close_all_but(keep: set[int]) -> None:
    first = 3
    for fd in sorted(keep):
        os.closerange(first, fd)
        first = fd + 1
    os.closerange(first, os.sysconf("SC_OPEN_MAX"))
