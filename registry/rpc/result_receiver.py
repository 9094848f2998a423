"""Receives the results that arrive in parts; ``result_sender.py`` has the exchange.

A result is kept once, in a memory mapping of its own, which returns to the system with its last
reader. Its caller sees nothing of it before the last byte, so another server can still be asked.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable
from mmap import ACCESS_COPY, mmap
from typing import Final

from msgspec import Raw

from lictor.registry.errors import Unavailable

from .codec import MalformedFrame, failed
from .protocol import Failed, Returned

MAX_BYTES: Final = 128 * 1024 * 1024
"""Of the results that are in memory at a time. One that is larger is received alone."""

MEDIUM_BYTES: Final = 8 * 1024 * 1024
MAX_MEDIUM_BYTES: Final = 32 * 1024 * 1024
"""Results up to the first size have the second for themselves, and never wait for a larger one."""

LEASE: Final = 30.0
"""Seconds after which a result stops counting. Then a cache or a slow HTTP client holds it, which
have limits of their own and must not keep others from reading."""

POLL_INTERVAL: Final = 0.02
"""Seconds between two looks for room. The last reader may let go in any thread."""


class ResultMemory:
    """Admits the large results of all connections of a pool, in the order of their offers."""

    def __init__(self) -> None:
        self._medium = _Share(MAX_MEDIUM_BYTES)
        self._large = _Share(MAX_BYTES)

    async def allocate(self, size_bytes: int) -> mmap:
        """A buffer, once there is room for it. Raises OSError if the system has none."""
        share = self._medium if size_bytes <= MEDIUM_BYTES else self._large
        return await share.allocate(size_bytes)


class _Share:
    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._held: list[tuple[weakref.ref[mmap], int, float]] = []
        """Each buffer with its size and the end of its lease."""
        self._queue = asyncio.Lock()

    async def allocate(self, size_bytes: int) -> mmap:
        loop = asyncio.get_running_loop()
        async with self._queue:
            while (held := self._held_bytes(loop.time())) and held + size_bytes > self._max_bytes:
                due = asyncio.Event()
                loop.call_later(POLL_INTERVAL, due.set)
                await due.wait()
            buffer = mmap(-1, size_bytes, access=ACCESS_COPY)
            self._held.append((weakref.ref(buffer), size_bytes, loop.time() + LEASE))
            return buffer

    def _held_bytes(self, now: float) -> int:
        self._held = [
            (buffer, size, until)
            for buffer, size, until in self._held
            if buffer() is not None and now < until
        ]
        return sum(size for _, size, _ in self._held)


class IncomingResult:
    """One result of ``size_bytes`` that a server has offered.

    ``accept`` is called when there is room for it, and ``fail`` if there can be none.
    """

    def __init__(
        self,
        size_bytes: int,
        memory: ResultMemory,
        accept: Callable[[], None],
        fail: Callable[[Failed], None],
    ) -> None:
        if size_bytes <= 0:
            raise MalformedFrame(f"a result of {size_bytes} bytes")
        self._buffer: mmap | None = None

        async def allocate() -> None:
            try:
                self._buffer = await memory.allocate(size_bytes)
            except OSError, OverflowError:
                fail(failed(Unavailable(f"this agent has no memory for {size_bytes} bytes")))
            else:
                accept()

        self._allocating = asyncio.get_running_loop().create_task(allocate())

    def add(self, part: bytes) -> Returned | None:
        """The result, if ``part`` completes it. Raises MalformedFrame if it has no place."""
        buffer = self._buffer
        if buffer is None or buffer.tell() + len(part) > len(buffer):
            raise MalformedFrame("a part that was not asked for")
        buffer.write(part)
        return Returned(Raw(buffer)) if buffer.tell() == len(buffer) else None

    def close(self) -> None:
        """Let go of the buffer, or stop waiting for one."""
        self._allocating.cancel()
        self._buffer = None
