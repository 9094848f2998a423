"""A worker process of the proxy for containers: one :class:`Worker` for each unit.

The message that adds a unit is the address of the unit's name server. Its descriptors are the
unit's IPC socket, its socket supply, its listeners, and shared memory if there are several workers.
The messages ``ACCEPT`` and ``STAND_BY`` say whether the process takes new connections.
"""

from __future__ import annotations

import socket
from functools import partial
from typing import Final, cast, override

from lictor.connect.proxy.io.epoll import map_shared_memory
from lictor.connect.proxy.io.name_lookup import look_up_at
from lictor.connect.proxy.io.supply import SocketSupply
from lictor.connect.proxy.io.unit_io import UnitIO
from lictor.connect.proxy.tcp.network_paths import NetworkPaths
from lictor.connect.proxy.tcp.worker_state import WorkerState

from .main import Worker
from .node import NodeWorker

ACCEPT: Final = b"accept"
STAND_BY: Final = b"stand by"


class UnitsWorker(NodeWorker):
    """Worker ``number`` of at most ``size``. A call between two of its units takes one hop."""

    def __init__(self, control: socket.socket, number: int, size: int) -> None:
        super().__init__(control, number, size)
        self._states: dict[str, WorkerState] = {}
        self._is_accepting = True

    @override
    def _on_message(self, message: bytes, fds: list[int]) -> None:
        if message in {ACCEPT, STAND_BY}:
            self._is_accepting = message == ACCEPT
        else:
            self._add_unit(message.decode(), fds)
        for loop in self._services:
            cast("UnitIO", loop).set_accepting(self._is_accepting)

    def _add_unit(self, name_server: str, fds: list[int]) -> None:
        memory = fds[-1:] if self._size > 1 else []
        shared = map_shared_memory(memory[0], self._number, self._size) if memory else None
        link, channel, *listeners = (socket.socket(fileno=fd) for fd in fds if fd not in memory)
        fds[:] = memory
        supply = SocketSupply(channel)
        look_up = partial(look_up_at, name_server, partial(supply.udp, name_server))
        loop = UnitIO(self._scheduler, supply, listeners, look_up)
        worker = Worker(loop, loop.inherited(link.detach()), shared, local_workers=self._states)
        worker.state.network_paths = NetworkPaths(loop, loop.start_probe)
        self._start(loop, worker, fds)


def serve(control: socket.socket, number: int, size: int) -> None:
    """Serve the units that the parent sends over ``control``."""
    UnitsWorker(control, number, size).run()
