"""A clock that a test advances, and a runtime that uses it."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from lictor.runtime.interfaces import Runtime
from lictor.runtime.system import system_runtime


class ManualClock:
    """Time that a test moves."""

    def __init__(self) -> None:
        self.time = 1000.0
        self._moved = asyncio.Event()

    def now(self) -> float:
        return self.time

    def wall(self) -> float:
        return 1_700_000_000.0 + self.time

    def advance(self, duration: float) -> None:
        self.time += duration
        moved, self._moved = self._moved, asyncio.Event()
        moved.set()

    async def sleep(self, duration: float) -> None:
        until = self.time + duration
        while self.time < until:
            await self._moved.wait()

    async def wait(self, event: asyncio.Event, *, until: float | None) -> bool:
        while not event.is_set() and (until is None or self.time < until):
            waits = [asyncio.ensure_future(e.wait()) for e in (event, self._moved)]
            try:
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for each in waits:
                    each.cancel()
        return event.is_set()


@pytest.fixture
def clock():
    return ManualClock()


@pytest.fixture
def runtime(clock):
    real = system_runtime()
    return Runtime(clock=clock, rng=Random(1), disk=real.disk, network=real.network)
