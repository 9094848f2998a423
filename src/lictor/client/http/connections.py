"""The sockets of the blocking transport: those that are idle, and ending a wait on the others."""

from __future__ import annotations

import os
import select
import socket
import threading
import weakref
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from time import monotonic  # noqa: TID251 - a driver, and the runtime's clock loads slowly
from typing import Final

from lictor.client.turns import Ticket

MAX_IDLE_TIME: Final = 30.0
"""Seconds. Load balancers drop an idle connection after a minute or more, some without a word."""


class Cancelled(BaseException):
    """The work was cancelled. It is no ``Exception``, so that no retry loop catches it."""


def is_green(kind: type[socket.socket]) -> bool:
    """Whether sockets of this class come from a library of green threads."""
    return kind.__module__.startswith(("gevent.", "eventlet."))


def _owner(kind: type[socket.socket]) -> object:
    """Who may use such a socket.

    A green one belongs to its native thread, and a plain one from before monkey-patching would
    block all green threads.
    """
    return os.getpid(), is_green(kind) and threading.get_native_id()


class IdleConnections:
    """At most ``limit`` keep-alive connections. It has no lock that a ``fork`` could leave held."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._idle: deque[tuple[socket.socket, object, float]] = deque()
        """Each with its owner, and since when it is idle."""
        weakref.finalize(self, _close_all, self._idle)

    def take(self, context: object = None) -> socket.socket | None:
        """A connection that is this process's own, and that the agent has not closed.

        It was made with the TLS ``context``: one from before a rotation has the old certificates.
        """
        with suppress(IndexError):
            while True:
                connection, owner, since = self._idle.pop()
                is_usable = owner == _owner(socket.socket) and monotonic() - since < MAX_IDLE_TIME
                is_current = getattr(connection, "context", None) is context
                if is_usable and is_current and not _is_readable(connection):
                    return connection
                connection.close()  # sends nothing while a parent process has it open
        return None

    def put(self, connection: socket.socket) -> None:
        """Keep ``connection``, or close it if there are enough."""
        if len(self._idle) < self._limit:
            self._idle.append((connection, _owner(type(connection)), monotonic()))
        else:
            connection.close()

    def close(self) -> None:
        """Close all, and keep no more."""
        self._limit = 0
        _close_all(self._idle)


def _close_all(idle: deque[tuple[socket.socket, object, float]]) -> None:
    with suppress(IndexError):
        while True:
            idle.pop()[0].close()


def _is_readable(connection: socket.socket) -> bool:
    if not hasattr(select, "poll"):  # Windows
        return bool(select.select([connection], [], [], 0)[0])
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return bool(poll.poll(0))


def _shut_down(connection: socket.socket) -> None:
    """Not by the method of a TLS socket, which its reader's thread is using."""
    kinds: tuple[type[socket.socket], ...] = type(connection).__mro__
    plain = next(kind for kind in kinds if not hasattr(kind, "context"))
    with suppress(OSError):  # it has just broken
        if plain is type(connection):  # under eventlet, only the instance has the method
            connection.shutdown(socket.SHUT_RDWR)
        else:
            plain.shutdown(connection, socket.SHUT_RDWR)


class Cancellation:
    """Lets one thread end the requests and pauses of others.

    In a forked child it is cancelled from the start, because green threads survive a fork.
    """

    def __init__(self) -> None:
        self._cancelled = threading.Event()
        self._lock = threading.RLock()  # a signal handler may cancel
        self._connections: set[socket.socket] = set()
        self._waiters: set[threading.Event] = set()
        self._pid = os.getpid()

    @property
    def is_cancelled(self) -> bool:
        """Whether :meth:`cancel` was called, or this is a forked child."""
        return self._cancelled.is_set() or self._pid != os.getpid()

    def cancel(self) -> None:
        """Make every request and pause raise Cancelled, now and later."""
        with self._lock:
            self._cancelled.set()
            for connection in self._connections:
                _shut_down(connection)
            for waiter in self._waiters.copy():
                waiter.set()

    def after_fork(self) -> None:
        """Close the child's copies of the sockets, or a green thread could read a response."""
        self._lock = threading.RLock()
        for connection in self._connections.copy():
            with suppress(OSError):  # the child has closed all its descriptors
                connection.close()

    def sleep(self, seconds: float) -> None:
        """Pause. Raises Cancelled."""
        if seconds > 0 and not self.is_cancelled:
            self._cancelled.wait(min(seconds, threading.TIMEOUT_MAX))
        if self.is_cancelled:
            raise Cancelled

    def wait(self, ticket: Ticket, seconds: float) -> float:
        """Wait up to ``seconds`` for ``ticket``; return how many are left. Raises Cancelled."""
        until = monotonic() + seconds
        self._waiters.add(woken := threading.Event())
        ticket.wake = woken.set
        try:
            if not (ticket.is_granted or self.is_cancelled):
                woken.wait(seconds if seconds < threading.TIMEOUT_MAX else None)
        finally:
            self._waiters.discard(woken)
        self.sleep(0)
        return until - monotonic()

    @contextmanager
    def interrupting(self, connection: socket.socket) -> Iterator[None]:
        """Break ``connection`` if the block is cancelled. Raises Cancelled."""
        with self._lock:
            self._connections.add(connection)
        try:
            self.sleep(0)
            yield
        except OSError, EOFError:  # eventlet raises the second for a closed socket
            self.sleep(0)
            raise
        finally:
            with self._lock:
                self._connections.discard(connection)
