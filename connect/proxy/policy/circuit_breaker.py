"""Circuit breakers: concurrency limits per upstream, across all workers of a proxy.

Pure. Work over a limit fails fast instead of queueing.
"""

from __future__ import annotations

from dataclasses import dataclass

from lictor.connect.proxy.io.shared_memory import Row, SharedMemory


@dataclass(frozen=True, slots=True)
class Refusal:
    """An overflow: a limit was reached."""

    limit: str
    """The metric label: ``connections``, ``pending`` or ``requests``."""
    at: int

    @property
    def reason(self) -> str:
        """The decision in words."""
        return f"overflow: the limit of {self.at} {_WORDS[self.limit]} is reached"


_WORDS = {
    "connections": "connections",
    "pending": "pending requests",
    "requests": "concurrent requests",
}


@dataclass(slots=True)
class Meter:
    """The usage and limit of one resource."""

    limit: str
    maximum: int = 0
    """0 is unlimited. Applies to all workers together if there is a ``row``."""
    used: int = 0
    """By this worker."""
    row: Row | None = None
    waiting: int = 0
    """Waiters in this worker."""
    waiters: Row | None = None
    """Waiters in each worker."""

    def take(self, *, guaranteed: int = 0) -> Refusal | None:
        """Acquire one unit, or return the refusal. A worker may always hold ``guaranteed``."""
        self._add(1)
        if self.maximum and self.used > guaranteed and (self.total > self.maximum or self.is_owed):
            self._add(-1)
            return Refusal(self.limit, self.maximum)
        return None

    def give(self) -> None:
        """Release one unit."""
        assert self.used > 0, f"more {self.limit} released than acquired"
        self._add(-1)

    def wait(self, by: int) -> None:
        """Add ``by`` to the number of waiters."""
        self.waiting += by
        if self.waiters is not None:
            self.waiters.add(by)

    @property
    def remote_waiters(self) -> int:
        """The number of waiters in other workers."""
        return 0 if self.waiters is None else sum(self.waiters.others)

    @property
    def is_owed(self) -> bool:
        """Whether a worker with waiters holds at least two fewer, so this one should yield one."""
        if self.row is None or self.waiters is None:
            return False
        others = zip(self.waiters.others, self.row.others, strict=True)
        return any(waiting and used + 1 < self.used for waiting, used in others)

    def update(self, maximum: int, shared: SharedMemory | None, name: str) -> None:
        """Set the limit, shared under ``name`` with the other workers if there are any."""
        self.maximum = maximum
        if maximum and shared is not None and self.row is None:
            self.row = shared.row(f"{name} {self.limit}")
            if self.row is not None:
                self.row.add(self.used)
        if maximum and shared is not None and self.waiters is None:
            self.waiters = shared.row(f"{name} {self.limit} waiters")
            if self.waiters is not None:
                self.waiters.add(self.waiting)

    @property
    def total(self) -> int:
        """The usage by all workers."""
        return self.used if self.row is None else self.row.total

    def _add(self, by: int) -> None:
        self.used += by
        if self.row is not None:
            self.row.add(by)


class CircuitBreaker:
    """The limits of one upstream. Lowering a limit does not affect work in flight."""

    def __init__(self, shared: SharedMemory | None = None, name: str = "") -> None:
        self._shared = shared
        self._name = name
        self.connections = Meter("connections")
        self.pending = Meter("pending")
        self.requests = Meter("requests")

    def update(self, *, connections: int = 0, pending: int = 0, requests: int = 0) -> None:
        """Set the limits."""
        for meter, maximum in (
            (self.connections, connections),
            (self.pending, pending),
            (self.requests, requests),
        ):
            meter.update(maximum, self._shared, self._name)
