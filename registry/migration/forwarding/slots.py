"""Divides the connections that Consul allows from one address among the kinds of request.

Each kind has its own, so that no number of watches delays a write, and no write a renewal.
"""

from __future__ import annotations

import asyncio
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
    """A bound on concurrent requests."""

    def __init__(self, clock: Clock, count: int) -> None:
        self.count = max(count, 1)
        self._clock = clock
        self._free = asyncio.Semaphore(self.count)

    @asynccontextmanager
    async def take(self) -> AsyncIterator[None]:
        """Wait for a slot. Raises ``Overloaded`` if the caller has probably given up by then."""
        began = self._clock.now()
        async with self._free:
            if self._clock.now() - began > MAX_QUEUE_TIME:
                raise Overloaded("too many requests are waiting for Consul")
            yield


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
