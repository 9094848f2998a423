"""A worker process of the node proxy: one :class:`Worker` for each service.

The parent adds a service by sending one byte with descriptors: the service's own IPC socket, its
channel for listening sockets, and its shared memory if there are several workers. From then on it
is a worker like a sidecar's.
"""

from __future__ import annotations

import gc
import os
import socket
import traceback
from contextlib import suppress
from typing import Final

from lictor.connect.proxy.io.epoll import map_shared_memory
from lictor.connect.proxy.io.nested import NestedIO, Scheduler

from .main import Worker

MAX_MESSAGE: Final = 256
MAX_DESCRIPTORS: Final = 16


class NodeWorker:
    """Worker ``number`` of ``size``. It ends once ``control`` is closed and all have drained."""

    def __init__(self, control: socket.socket, number: int, size: int) -> None:
        self._control = control
        self._number = number
        self._size = size
        self._is_open = True
        self._has_garbage = False
        self._services: dict[NestedIO, tuple[Worker, list[int]]] = {}
        """Each with the descriptor of its shared memory, if any."""
        self._scheduler = Scheduler(control.fileno(), self._receive, self._fail)

    def run(self) -> None:
        """Serve until the end."""
        while self._is_open or self._services:
            self._turn()
            if self._has_garbage:  # frees keys, and closes the sockets that no loop watched
                self._has_garbage = False
                gc.collect()

    def _turn(self) -> None:
        for loop in self._scheduler.turn():
            if (service := self._services.get(loop)) and service[0].done and service[0].finish():
                self._remove(loop)

    def _receive(self) -> None:
        message, fds, flags, _ = socket.recv_fds(self._control, MAX_MESSAGE, MAX_DESCRIPTORS)
        if not message:
            self._is_open = False
            self._scheduler.forget_control()
            return
        if not flags & socket.MSG_CTRUNC:
            with suppress(OSError):  # too many files: the parent sees the socket close, and retries
                self._on_message(message, fds)
        for fd in fds:
            os.close(fd)

    def _on_message(self, message: bytes, fds: list[int]) -> None:
        """Start a service; remove from ``fds`` what it now owns."""
        loop = NestedIO()
        shared = map_shared_memory(fds[2], self._number, self._size) if fds[2:] else None
        worker = Worker(loop, loop.inherited(fds.pop(0)), shared, fds.pop(0))
        self._start(loop, worker, fds)

    def _start(self, loop: NestedIO, worker: Worker, fds: list[int]) -> None:
        self._scheduler.add(loop, lambda: worker.state.accepted_count)
        self._services[loop] = (worker, fds.copy())
        fds.clear()

    def _fail(self, loop: NestedIO, error: Exception) -> None:
        """Reset the connections of a service whose state is unknown. The parent starts it again."""
        traceback.print_exception(error)
        self._services[loop][0].give_up()
        loop.abandon(lambda _: True)
        self._remove(loop)

    def _remove(self, loop: NestedIO) -> None:
        self._scheduler.remove(loop)
        for fd in self._services.pop(loop)[1]:
            os.close(fd)
        self._has_garbage = True


def serve(control: socket.socket, number: int, size: int) -> None:
    """Serve the services that the parent sends over ``control``."""
    NodeWorker(control, number, size).run()
