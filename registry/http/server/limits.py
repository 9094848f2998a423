"""Connection limits: a cap per client address, and timeouts for stalled connections."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from typing import Any, Protocol

from lictor.runtime.interfaces import Clock


class LimitedConnection(Protocol):
    """A connection, as :class:`ConnectionLimiter` sees it."""

    @property
    def waiting(self) -> asyncio.Future[Any] | None:
        """The future on which an outstanding response waits."""

    def stalled(
        self, now: float, *, head_timeout: float, body_timeout: float, idle_timeout: float
    ) -> bool:
        """Whether the header, body or idle timeout has expired."""

    def abort(self) -> None:
        """Close at once, discarding buffered output."""

    def close(self) -> None:
        """Close after flushing buffered output."""


class ConnectionLimiter:
    """Counts connections per client address and closes stalled ones."""

    def __init__(self, clock: Clock, *, max_per_client: int) -> None:
        self.clock = clock
        self.max_per_client = max_per_client
        self._by_client: Counter[str] = Counter()
        self._connections: set[LimitedConnection] = set()

    def __len__(self) -> int:
        return len(self._connections)

    def admit(self, connection: LimitedConnection, address: str) -> bool:
        """Register a connection; return false if it is over the limit.

        It is then closed without a response. Source: observed on Consul 1.8.
        """
        if address and 0 < self.max_per_client <= self._by_client[address]:
            return False
        self._by_client[address] += 1
        self._connections.add(connection)
        return True

    def dismiss(self, connection: LimitedConnection, address: str) -> None:
        """Unregister an admitted connection that has closed."""
        if connection in self._connections:
            self._connections.discard(connection)
            self._by_client[address] -= 1
            if not self._by_client[address]:
                del self._by_client[address]

    async def end_stalled(
        self, *, head_timeout: float, body_timeout: float, idle_timeout: float
    ) -> None:
        """Close stalled connections periodically, until cancelled."""
        while True:
            await self.clock.sleep(head_timeout / 2)
            now = self.clock.now()
            for connection in tuple(self._connections):
                if connection.stalled(
                    now,
                    head_timeout=head_timeout,
                    body_timeout=body_timeout,
                    idle_timeout=idle_timeout,
                ):
                    connection.abort()

    async def close(self, grace: float) -> None:
        """Close every connection; requests in progress get ``grace`` seconds to finish."""
        with suppress(TimeoutError):
            async with asyncio.timeout(grace):
                while busy := {each.waiting for each in self._connections if each.waiting}:
                    await asyncio.wait(busy)
        for connection in tuple(self._connections):
            connection.close()
