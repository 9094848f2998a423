"""Connection limits: a cap per client address, and timeouts for stalled connections."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any, Final, Protocol

from lictor.registry.http.routing.interfaces import HTTPConfig
from lictor.runtime.interfaces import Clock

MIN_SWEEP_INTERVAL: Final = 0.05
"""Seconds."""


class LimitedConnection(Protocol):
    """A connection, as :class:`ConnectionLimiter` sees it."""

    @property
    def waiting(self) -> asyncio.Future[Any] | None:
        """The future on which an outstanding response waits."""

    def stalled(self, now: float, config: HTTPConfig) -> bool:
        """Whether the write, header, body or idle timeout has expired."""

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

    def unregister(self, connection: LimitedConnection, address: str) -> None:
        """Unregister an admitted connection that has closed."""
        if connection in self._connections:
            self._connections.discard(connection)
            self._by_client[address] -= 1
            if not self._by_client[address]:
                del self._by_client[address]

    async def end_stalled(self, config: HTTPConfig) -> None:
        """Close stalled connections periodically, until cancelled."""
        shortest = min(
            config.head_timeout, config.body_timeout, config.write_timeout, config.idle_timeout
        )
        while True:
            await self.clock.sleep(max(shortest / 2, MIN_SWEEP_INTERVAL))
            now = self.clock.now()
            for connection in tuple(self._connections):
                if connection.stalled(now, config):
                    connection.abort()

    async def close(self, grace: float) -> None:
        """Close every connection; requests in progress get ``grace`` seconds to finish."""
        loop = asyncio.get_running_loop()
        over: asyncio.Future[None] = loop.create_future()
        timer = loop.call_later(grace, over.set_result, None)
        for connection in tuple(self._connections):
            while connection.waiting is not None and not over.done():
                await asyncio.wait((connection.waiting, over), return_when=asyncio.FIRST_COMPLETED)
        timer.cancel()
        for connection in tuple(self._connections):
            connection.close()
