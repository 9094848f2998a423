"""Decodes and validates large requests off the event loop, one request at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

from lictor.registry.errors import Overloaded
from lictor.registry.limits.input_limits import KIB, QUEUED_BODIES
from lictor.runtime.interfaces import Runtime

T = TypeVar("T")

LARGE_BODY: Final = 16 * KIB
"""Bytes above which a body is not decoded on the loop. The worst of this size takes 40 ms."""


class OffloadQueue:
    """Runs pure functions in a thread, in order: more threads would only starve the loop."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._queued_bytes = 0

    async def run(self, runtime: Runtime, action: Callable[[], T], *, size_bytes: int) -> T:
        """The result of ``action``, which holds on to ``size_bytes`` while it waits.

        Raises:
            Overloaded: too much is waiting already.
        """
        if self._queued_bytes and self._queued_bytes + size_bytes > QUEUED_BODIES.maximum:
            raise Overloaded(QUEUED_BODIES.exceeded())
        self._queued_bytes += size_bytes
        # a thread cannot be cancelled, so it holds its slot when the client disconnects
        task = asyncio.ensure_future(self._in_turn(runtime, action, size_bytes))
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        return await asyncio.shield(task)

    async def _in_turn(self, runtime: Runtime, action: Callable[[], T], size_bytes: int) -> T:
        try:
            async with self._lock:
                return await runtime.offload(lambda _: action())
        finally:
            self._queued_bytes -= size_bytes
