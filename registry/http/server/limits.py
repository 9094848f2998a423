"""Connection limits: a cap per client address, and timeouts for stalled connections.

Beyond its cap, an address has a small reserve of connections that get one response each. So a
caller learns why it is refused, and an operator still reaches the agent.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from math import inf
from typing import Any, Final, Protocol

import structlog

from lictor.registry.http.routing.interfaces import HTTPConfig
from lictor.registry.http.routing.response import Wire
from lictor.runtime.conditions import CONNECTION_LIMIT
from lictor.runtime.descriptors import open_file_limit
from lictor.runtime.interfaces import Clock

from .over_limit import Limit, is_local, local_limit, remote_limit

log = structlog.get_logger("http")

RESERVE: Final = 16
"""Connections of one address beyond its limit."""
WARNING_INTERVAL: Final = 15.0
"""Minimum seconds between two warnings, for all addresses together."""
MIN_SWEEP_INTERVAL: Final = 0.05
"""Seconds."""


class LimitedConnection(Protocol):
    """A connection, as :class:`ConnectionLimiter` sees it."""

    @property
    def waiting(self) -> asyncio.Future[Any] | None:
        """The future on which an outstanding response waits."""

    def stalled(self, now: float, config: HTTPConfig) -> bool:
        """Whether the write, header, body or idle timeout has expired."""

    def turn_away(self, refusal: Wire) -> bool:
        """Close with ``refusal`` unless a request is being served; return whether it closed."""

    def abort(self) -> None:
        """Close at once, discarding buffered output."""

    def close(self) -> None:
        """Close after flushing buffered output."""


class ConnectionLimiter:
    """Counts connections per client address and closes stalled ones."""

    def __init__(
        self,
        clock: Clock,
        *,
        max_per_client: int,
        max_per_local_client: int,
        on_excess: Callable[[], None],
    ) -> None:
        """``on_excess`` is called for each connection beyond a limit."""
        self.clock = clock
        self.max_per_client = max_per_client
        self.max_per_local_client = max_per_local_client
        self._on_excess = on_excess
        self._next_warning = -inf
        self._reserves: dict[str, list[LimitedConnection]] = {}
        """By address, oldest first."""
        self._by_client: Counter[str] = Counter()
        self._connections: set[LimitedConnection] = set()

    def __len__(self) -> int:
        return len(self._connections)

    def admit(self, connection: LimitedConnection, address: str, own_address: str) -> Wire | None:
        """Register a connection; if it is over the limit, return the refusal instead."""
        count = self._by_client[address]
        if address and count >= min(self.max_per_client, self.max_per_local_client):
            limit = self._limit(address, own_address)
            if 0 < limit.maximum <= count:
                self._report(address, limit)
                return limit.refusal(address)
        self._by_client[address] += 1
        self._connections.add(connection)
        return None

    def admit_to_reserve(self, connection: LimitedConnection, address: str, refusal: Wire) -> bool:
        """Register a connection beyond the limit, if need be in place of the oldest idle one."""
        reserve = self._reserves.setdefault(address, [])
        if len(reserve) >= RESERVE:
            evicted = next((each for each in tuple(reserve) if each.turn_away(refusal)), None)
            if evicted is None:
                return False
            self.unregister(evicted, address)
        reserve.append(connection)
        self._connections.add(connection)
        return True

    def unregister(self, connection: LimitedConnection, address: str) -> None:
        """Unregister an admitted connection that has closed."""
        if connection not in self._connections:
            return
        self._connections.discard(connection)
        if connection in self._reserves.get(address, ()):
            self._reserves[address].remove(connection)
            if not self._reserves[address]:
                del self._reserves[address]
        else:
            self._by_client[address] -= 1
            if not self._by_client[address]:
                del self._by_client[address]

    def _limit(self, address: str, own_address: str) -> Limit:
        if not is_local(address, own_address):
            return remote_limit(self.max_per_client)
        return local_limit(
            self.max_per_client, self.max_per_local_client, open_files=open_file_limit()
        )

    def _report(self, address: str, limit: Limit) -> None:
        self._on_excess()
        if (now := self.clock.now()) >= self._next_warning:
            self._next_warning = now + WARNING_INTERVAL
            log.warning(
                CONNECTION_LIMIT,
                reason=f"{address} has reached its limit of {limit.maximum}",
                fix=f"close some of its connections, or raise {limit.name}",
            )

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
