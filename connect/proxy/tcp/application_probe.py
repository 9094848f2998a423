"""Tracks a TCP application that refuses connections.

A caller can choose another instance only until its handshake is complete, and the application is
dialed only after that. So once a dial was refused, handshakes wait for the next probe, and are
refused if that fails too. Probes follow a timer: no caller causes one before it is authorized.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from typing import Final

from lictor.connect.proxy.io.interfaces import WRITE, Socket, Timer
from lictor.connect.proxycfg.snapshot import HTTP

from .worker_state import WorkerState

PROBE_INTERVAL: Final = 0.1
"""Seconds between probes, and for the answer to one."""
NOT_LISTENING: Final = frozenset({errno.ECONNREFUSED, errno.ENOENT})
"""An application that is only slow or busy gives other errors."""


class ApplicationProbe:
    """Dials the application from its first refusal until it accepts again."""

    def __init__(self, state: WorkerState) -> None:
        self._state = state
        self._io = state.io
        self._waiting: list[Callable[[], None]] = []
        self._pending: tuple[Socket, Timer] | None = None
        self.is_down = False

    def dial_failed(self, error: OSError) -> None:
        """Record that the dial for an authorized caller has failed."""
        if not self.is_down:
            self._record(error)

    def after_next(self, action: Callable[[], None]) -> None:
        """Call ``action`` once the next probe has updated ``is_down``, which must be set."""
        self._waiting.append(action)

    def _probe(self) -> None:
        public, io = self._state.public, self._io
        if public is None or public.protocol == HTTP:
            self._record(None)
            return
        try:
            socket, _ = io.connect(public.app)
        except OSError as error:
            self._record(error)
            return
        self._pending = socket, io.at(io.now + PROBE_INTERVAL, self._finish)
        io.watch(socket, self._finish, WRITE)

    def _finish(self, _: int = 0) -> None:
        assert self._pending is not None
        (socket, timer), self._pending = self._pending, None
        timer.cancel()
        self._record(self._io.failure(socket))
        self._io.forget(socket)
        socket.close()

    def _record(self, error: OSError | None) -> None:
        self.is_down = error is not None and error.errno in NOT_LISTENING
        if self.is_down:
            self._io.at(self._io.now + PROBE_INTERVAL, self._probe)
        for action in self._waiting:
            self._io.last(action)
        self._waiting.clear()
