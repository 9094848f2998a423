"""A worker's non-blocking IPC connection to its parent."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from lictor.connect.proxy import ipc
from lictor.connect.proxy.io.interfaces import READ, WRITE, Socket, WorkerIO

MAX_UNSENT: Final = 256 * 1024
"""Bytes buffered for the parent, beyond which access log entries are dropped."""
CHUNK_BYTES: Final = 64 * 1024


class ParentLink:
    """The socket to the parent. ``lost`` runs once if it closes."""

    def __init__(
        self,
        io: WorkerIO,
        parent: Socket,
        on_message: Callable[[ipc.ToWorker], None],
        lost: Callable[[], None],
    ) -> None:
        self._io = io
        self._parent = parent
        self._frames = ipc.Frames()
        self._unsent = bytearray()
        self._buffer = memoryview(bytearray(CHUNK_BYTES))
        self._mask = READ
        self._on_message = on_message
        self._lost = lost
        self._gone = False
        self.dropped_messages = 0
        """Access log entries that were dropped."""
        io.watch(parent, self._ready, READ)

    def send_message(self, message: ipc.FromWorker) -> None:
        """Send or buffer ``message``."""
        if isinstance(message, ipc.AccessEntry) and self.is_full:
            self.dropped_messages += 1
            return
        self._unsent += ipc.frame(message)
        self._send()

    @property
    def is_full(self) -> bool:
        """Whether the parent is not reading, so that optional messages should wait."""
        return len(self._unsent) > MAX_UNSENT

    @property
    def is_flushed(self) -> bool:
        """Whether nothing waits to be sent to a parent that is still there."""
        return self._gone or not self._unsent

    def _ready(self, events: int) -> None:
        if events & WRITE:
            self._send()
        if events & ~WRITE:
            self._receive()

    def _receive(self) -> None:
        try:
            count = self._parent.recv_into(self._buffer)
        except BlockingIOError:
            return
        except OSError:
            count = 0
        if not count:
            self._lose()
            return
        for body in self._frames.feed(bytes(self._buffer[:count])):
            self._on_message(ipc.decode_to_worker(body))

    def _send(self) -> None:
        if self._gone:
            return
        try:
            while self._unsent:
                sent = self._parent.send(bytes(self._unsent[:CHUNK_BYTES]))
                del self._unsent[:sent]
        except BlockingIOError:
            pass
        except OSError:
            self._lose()
            return
        mask = READ | (WRITE if self._unsent else 0)
        if mask != self._mask:
            self._mask = mask
            self._io.change(self._parent, mask)

    def _lose(self) -> None:
        if not self._gone:
            self._gone = True
            self._io.forget(self._parent)
            self._lost()
