"""The fast path for small messages: relays are read, encrypted or decrypted, and sent in batches.

Every send wakes a process that may take the CPU and evict its caches, and alternating between the
kernel and OpenSSL per message finds both cold. So all ready relays go through each step together.
Anything unusual is left to the relay, after the last step.

Invariants
    S1  Nothing but the three steps happens between the first read and the last send.
    S2  No direction has a ``load`` outside of those steps.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol, TypeAlias

from lictor.connect.proxy.io.interfaces import READ, WorkerIO

from .bulk_scheduler import BulkScheduler
from .streams import RECORD_BYTES, PlainStream, SecureStream

MAX_BATCH: Final = 16
"""Directions per batch. The next process idles until the first send: 64 cost 10% throughput."""

Deferred: TypeAlias = list[Callable[[], None]]
"""Actions deferred until after the last step."""


class Direction(Protocol):
    """One direction of a relay, into or out of the ``secured`` stream, if it has one."""

    target: PlainStream | SecureStream
    secured: SecureStream | None
    receive: Callable[[int], bytes]
    send: Callable[[bytes], int]
    mask: int
    """Has ``READ`` while nothing is pending at the target, nor ``more`` at the source."""
    load: bytes
    """The bytes passed from one step to the next."""
    bytes_read: int
    """Plaintext bytes relayed."""
    is_bulk: bool
    """Whether the last read was at least a full TLS record."""
    observer: Callable[[bytes], None] | None
    """Receives the plaintext while the connection's protocol is unknown."""

    def resume(self, error: Exception | None = None) -> None:
        """Continue on the slow path, possibly with an error."""

    def on_eof(self) -> None:
        """The source socket reached EOF."""


class BatchRelay:
    """One worker's directions that are readable in this loop iteration.

    Each adds itself to ``waiting``; the first schedules :meth:`leave` for the end of the iteration.
    """

    def __init__(self, io: WorkerIO) -> None:
        self.io = io
        self.waiting: list[Direction] = []
        self.bulk = BulkScheduler(io)
        """For bulk transfers."""

    def leave(self) -> None:
        """Relay the bytes of all waiting directions."""
        waiting = self.waiting
        while waiting:
            some = waiting[:MAX_BATCH]
            del waiting[:MAX_BATCH]
            left: Deferred = []
            _read(some, left)  # S1
            _turn(some, left)
            _send(some, left)
            if left:
                self._hand_back(left)

    def _hand_back(self, left: Deferred) -> None:
        while left:
            action = left.pop(0)  # an error's traceback references the list: avoid a cycle
            try:
                action()
            except Exception as error:  # noqa: BLE001 - it ends its own connection
                self.io.caught(action, error)


def _read(directions: list[Direction], left: Deferred) -> None:
    """Read each direction's load."""
    for one in directions:
        if one.mask & READ:  # it may have closed since it was queued
            receive = one.receive
            try:
                one.load = load = receive(RECORD_BYTES)
            except BlockingIOError:
                continue
            except Exception as error:  # noqa: BLE001 - passed to the fault handler
                left.append(partial(one.resume, error))
                continue
            if not load:
                left.append(one.on_eof)
            elif len(load) == RECORD_BYTES:
                one.is_bulk = True


def _turn(directions: list[Direction], left: Deferred) -> None:
    """Encrypt the plaintext loads and decrypt the others."""
    for one in directions:
        if load := one.load:
            secured = one.secured
            try:
                if secured is None:
                    pass
                elif one.target is secured:
                    one.load = secured.seal(load)
                else:
                    one.load = load = secured.open(load)
                    if secured.more or secured.ended:
                        left.append(one.resume)
                one.bytes_read += len(load)
                if one.observer is not None:
                    one.observer(load)
            except Exception as error:  # noqa: BLE001 - likewise
                one.load = b""
                left.append(partial(one.resume, error))


def _send(directions: list[Direction], left: Deferred) -> None:
    """Send each load; the target buffers what does not fit."""
    for one in directions:
        if load := one.load:
            one.load = b""  # S2
            send = one.send
            try:
                try:
                    sent = send(load)
                except BlockingIOError:
                    sent = 0
                if sent < len(load):
                    one.target.keep(load, sent)
                    left.append(one.resume)
            except Exception as error:  # noqa: BLE001 - likewise
                left.insert(0, partial(one.resume, error))  # before its EOF could be forwarded
