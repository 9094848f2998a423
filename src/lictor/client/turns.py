"""Queues within one process, for threads and tasks alike: first come, first served."""

from __future__ import annotations

import os
import threading
from collections import OrderedDict
from collections.abc import Callable
from itertools import islice


class Ticket:
    """A place in the queue ``name``. Who waits sets ``wake``, and then reads ``is_granted``."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_granted = False
        self.wake: Callable[[], object] | None = None
        """Called from any thread, after ``is_granted`` is set."""


class Turns:
    """A queue for each name, whose first ``capacity`` tickets are granted.

    A forked child starts with empty queues.
    """

    def __init__(self, capacity: int = 1) -> None:
        self._capacity = capacity
        self._reset()

    def join(self, name: str = "") -> Ticket:
        """A ticket at the end of the queue, which the caller must pass to :meth:`leave`."""
        if self._pid != os.getpid():
            self._reset()
        ticket = Ticket(name)
        with self._lock:
            queue = self._queues.setdefault(name, OrderedDict())
            queue[ticket] = None
            ticket.is_granted = len(queue) <= self._capacity
        return ticket

    def leave(self, ticket: Ticket) -> None:
        """End the turn of ``ticket``, or its wait."""
        if self._pid != os.getpid():
            return
        with self._lock:
            queue = self._queues.get(ticket.name)
            if queue is None or ticket not in queue:  # it is from before a fork
                return
            del queue[ticket]
            if not queue:
                del self._queues[ticket.name]
            successor = next(islice(queue, self._capacity - 1, None), None)
            if successor is None or successor.is_granted:
                return
            successor.is_granted = True
        if successor.wake is not None:
            successor.wake()

    def _reset(self) -> None:
        self._lock = threading.RLock()  # a signal handler may use the client
        self._queues: dict[str, OrderedDict[Ticket, None]] = {}
        self._pid = os.getpid()
