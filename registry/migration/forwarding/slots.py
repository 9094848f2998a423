"""Divides the connections that Consul allows from one address among the kinds of request.

Each kind has its own, so that no number of watches delays a write, and no write a renewal.
Within a kind, callers are told apart by accessor ID. That of every unknown token is empty.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from lictor.registry.errors import Overloaded
from lictor.runtime.interfaces import Clock

DEFAULT_LIMIT: Final = 200
"""Consul's default for ``limits.http_max_conns_per_client``."""
MAX_LIMIT: Final = 2048
RESERVED: Final = 48
"""Connections for the mirror, the replicator, the cutover and the probes."""
MAX_QUEUE_TIME: Final = 30.0


class Slots:
    """A bound on concurrent requests. The tokens that wait take turns."""

    def __init__(self, clock: Clock, count: int) -> None:
        self.count = self._free = max(count, 1)
        self._clock = clock
        self._queues: OrderedDict[str, OrderedDict[asyncio.Event, None]] = OrderedDict()
        """By accessor ID, in the order of their turns. None is empty."""

    @asynccontextmanager
    async def take(self, accessor: str) -> AsyncIterator[None]:
        """Wait for a slot. Raises ``Overloaded`` when the caller has probably given up."""
        turn = asyncio.Event()
        self._queues.setdefault(accessor, OrderedDict())[turn] = None
        self._grant()
        try:
            if not turn.is_set():
                await self._clock.wait(turn, until=self._clock.now() + MAX_QUEUE_TIME)
            if not turn.is_set():
                raise Overloaded("too many requests are waiting for Consul")
            yield
        finally:
            if turn.is_set():
                self._free += 1
                self._grant()
            else:
                self._dequeue(accessor, turn)

    def _grant(self) -> None:
        if self._free and self._queues:
            accessor, queue = next(iter(self._queues.items()))
            turn = next(iter(queue))
            self._queues.move_to_end(accessor)
            self._dequeue(accessor, turn)
            self._free -= 1
            turn.set()

    def _dequeue(self, accessor: str, turn: asyncio.Event) -> None:
        del self._queues[accessor][turn]
        if not self._queues[accessor]:
            del self._queues[accessor]


class Shares:
    """The slots of each kind of request. A ``limit`` of 0 means that Consul has none."""

    def __init__(self, clock: Clock, limit: int) -> None:
        spare = (limit if 0 < limit < MAX_LIMIT else MAX_LIMIT) - RESERVED
        self.writes = Slots(clock, min(spare // 5, 64))
        self.reads = Slots(clock, min(spare // 8, 32))
        self.renewals = Slots(clock, min(spare // 16, 16))
        self.polls = Slots(clock, min(spare // 16, 16))
        taken = sum(each.count for each in (self.writes, self.reads, self.renewals, self.polls))
        self.max_watches = max(spare - taken, 0)
