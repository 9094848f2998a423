"""The gate at which forwarded writes wait while a migration switches their owner."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


class WriteGate:
    """Admits any number of writes, or one hold. A hold goes before the writes that arrive later."""

    def __init__(self) -> None:
        self._holder = asyncio.Lock()
        self._in_flight = 0
        self._open = asyncio.Event()
        self._drained = asyncio.Event()
        self._open.set()
        self._drained.set()

    @asynccontextmanager
    async def write(self) -> AsyncIterator[None]:
        """Wait for the end of a hold, and keep the next one waiting while in the context."""
        while not self._open.is_set():
            await self._open.wait()
        self._in_flight += 1
        self._drained.clear()
        try:
            yield
        finally:
            self._in_flight -= 1
            if not self._in_flight:
                self._drained.set()

    @asynccontextmanager
    async def hold(self) -> AsyncIterator[None]:
        """Stop new writes, and enter the context when those in flight have ended."""
        async with self._holder:
            self._open.clear()
            try:
                await self._drained.wait()
                yield
            finally:
                self._open.set()
