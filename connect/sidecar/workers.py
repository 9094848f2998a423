"""Starts a proxy's workers: one as a thread, or several by ``fork``.

A forked worker soon has its own copy of most pages, so only more cores are worth a process.
"""

from __future__ import annotations

import asyncio
import ctypes
import gc
import os
import signal
import socket
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NoReturn, override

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

    def exited(self, code: int) -> None:
        """Record the worker's end."""
        self.code = code
        self.ended.set()
        self.on_exit()

    def kill(self) -> None:
        """Kill the process."""
        if self.code is None:  # not reaped yet, so the ID is still its own
            os.kill(self.pid, signal.SIGKILL)


class WorkerThread(Child):
    """A worker in this process. ``run`` owns its sockets; ``link`` is our end of its IPC socket."""

    def __init__(self, run: Callable[[], None], link: socket.socket) -> None:
        super().__init__(os.getpid(), 0)
        self._link, self._loop = link, asyncio.get_running_loop()
        self._is_serving = True
        self._thread = threading.Thread(target=self._run, args=(run,), name="worker", daemon=True)
        self._thread.start()

    @override
    def kill(self) -> None:
        """Raise SystemExit in the thread. Each call that a worker makes returns soon."""
        if self._is_serving:
            self._is_serving = False
            thread = ctypes.c_ulong(self._thread.ident or 0)
            ctypes.pythonapi.PyThreadState_SetAsyncExc(thread, ctypes.py_object(SystemExit))
            with suppress(OSError):  # it is closed, which has woken the worker too
                self._link.shutdown(socket.SHUT_RDWR)

    def _run(self, run: Callable[[], None]) -> None:
        code = 1
        try:
            try:
                run()
            finally:
                self._is_serving = False
            code = 0
        except SystemExit:
            code = -signal.SIGKILL
        except BaseException:  # noqa: BLE001 - the parent replaces the worker
            traceback.print_exc()
        gc.unfreeze()
        gc.collect()  # closes the sockets that the worker has left, as the end of a process would
        with suppress(RuntimeError):  # the loop has closed, and the process is exiting
            self._loop.call_soon_threadsafe(self.exited, code)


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
    """Starts workers, with shared memory if there are several."""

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
        child: Child
        if self._size == 1:
            ours, theirs = socket.socketpair()
            channel = None if sockets is None else os.dup(sockets)
            child = WorkerThread(partial(serve, theirs.detach(), None, channel), ours)
        else:
            child, ours = self.fork(number, partial(self._serve, number, sockets), sockets)
        loop = asyncio.get_running_loop()
        connection = WorkerConnection(ours, talk)
        transport, _ = await loop.create_unix_connection(lambda: connection, sock=ours)
        child.on_exit = connection.read_rest
        return child, transport

    def fork(
        self,
        number: int,
        run: Callable[[int], None],
        keep: int | None = None,
        *,
        kind: int = socket.SOCK_STREAM,
    ) -> tuple[Child, socket.socket]:
        """Call ``run`` in a new process with one end of a socket pair; return the other end."""
        ours, theirs = socket.socketpair(type=kind)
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
        with suppress(ProcessLookupError):  # the supervisor replaces it
            # Out of the reach of Ctrl-C. Not a new session: on a busy host Linux schedules sessions
            # in turn (autogroup), and each message through two sidecars would wait for several.
            os.setpgid(pid, 0)
        child = Child(pid, number)
        self._children.add(child)
        return child, ours

    def _serve(self, number: int, sockets: int | None, link: int) -> None:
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
                child.exited(os.waitstatus_to_exitcode(status))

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
