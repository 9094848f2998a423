"""Blocking queries: wait until an answer's index exceeds the one that the caller has seen.

Servers and client agents await :meth:`BlockingQueries.run`. The HTTP dispatcher takes the same
steps from callbacks, so that a waiting request costs no task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from lictor.registry.model.records import KVEntry
from lictor.runtime.interfaces import Clock, Runtime

from .answer import Answer
from .lost_permissions import GRACE_PERIOD, Read, is_confirmed_loss, looks_like_loss
from .wait_wheel import WaitWheel

DEFAULT_WAIT: Final = 300.0
MAX_WAIT: Final = 600.0
"""Seconds. Source: Consul, ``default_query_time`` and ``max_query_time``."""

JITTER: Final = 16
"""Up to ``wait / JITTER`` is added at random, so that clients do not all time out together."""


def effective_wait(wait: float) -> float:
    """The requested ``wait`` in seconds, with the default for 0 and the maximum applied."""
    return min(wait, MAX_WAIT) if wait > 0 else DEFAULT_WAIT


def deadline(wait: float, runtime: Runtime) -> float:
    """When a blocking query that starts now times out, including jitter."""
    limit = effective_wait(wait)
    return runtime.clock.now() + limit + runtime.rng.random() * limit / JITTER


def must_block(answer: Answer, index: int) -> bool:
    """Whether a caller that has seen ``index`` has already seen ``answer``. Index 0 never blocks.

    A key's own ``ModifyIndex`` blocks too, although the answer's index is higher after a restore.

    Source: Consul's KV API.
    """
    if not index or answer.index <= index:
        return index != 0
    if answer.is_large or answer.rows is not None:
        return False
    value = answer.value
    return type(value) is KVEntry and value.modify_index == index


async def is_invalidated(answer: Answer, clock: Clock, *, until: float) -> bool:
    """Watch the live ``answer``; return whether it is invalidated before the instant ``until``."""
    changed = asyncio.Event()
    answer.listen(changed.set)
    try:
        return await clock.wait(changed, until=until)
    finally:
        answer.ignore(changed.set)


class BlockingQuery:
    """A query for which :func:`must_block` holds, until its answer changes or it times out."""

    __slots__ = ("_highest", "_is_held", "_waits", "answer", "index", "until")

    def __init__(self, waits: WaitWheel, answer: Answer, *, index: int, until: float) -> None:
        self._waits = waits
        self._highest = answer.index
        self._is_held = False
        self.answer = answer
        """The latest answer."""
        self.index = index
        self.until = until

    def wait(self) -> asyncio.Future[bool]:
        """A future that is done when :attr:`answer` is invalidated or the deadline passes."""
        return self._waits.wait(self.answer, until=self.until)

    def timed_out(self, wait: asyncio.Future[bool]) -> bool:
        """Whether the finished ``wait`` ends the query with :attr:`answer` as it is."""
        # a large answer may be outdated on arrival every time, so that no wait ever expires
        return not wait.result() or (self.answer.is_large and self._waits.clock.now() >= self.until)

    def update(self, answer: Answer, *, is_loss: bool = False) -> bool:
        """Take the re-evaluated ``answer``; return whether it ends the query.

        ``is_loss``: it differs only by lost permissions, which may come back in a moment.
        """
        before, self.answer, highest = self.answer, answer, self._highest
        if answer.live and answer.index < highest:
            return True  # the servers started a new log; the awaited index may not come for long
        self._highest = max(highest, answer.index)
        if is_loss or self._is_held:
            now = self._waits.clock.now()
            self._is_held, self.until = True, min(self.until, now + GRACE_PERIOD)
            return now >= self.until or not (is_loss or answer.has_same_value(before))
        # A restored key may have the very index that was seen and yet come from another cluster,
        # so any rise during the wait ends it, as in Consul.
        if answer.index > max(highest, self.index) or not must_block(answer, self.index):
            return True
        # the down policy changes permissions without raising the index
        return answer.index == before.index and not answer.has_same_value(before)


class BlockingQueries:
    """The blocking queries of one server, client agent or HTTP server. They share one timer."""

    def __init__(
        self, runtime: Runtime, *, staggered: bool = False, read: Read | None = None
    ) -> None:
        """``staggered`` wakes many queries in batches, so that responses do not stall the loop.

        Otherwise they wake together, and share one fence or read index.
        ``read`` is needed where the answers come from a server.
        """
        self._runtime = runtime
        self._read = read
        self._waits = WaitWheel(runtime.clock, staggered=staggered)

    def begin(self, answer: Answer, index: int, wait: float) -> BlockingQuery | None:
        """Start to wait for an answer newer than ``index``; ``None`` if ``answer`` is one."""
        if not must_block(answer, index):
            return None
        return BlockingQuery(self._waits, answer, index=index, until=deadline(wait, self._runtime))

    async def run(
        self, answer: Answer, index: int, wait: float, current: Callable[[], Awaitable[Answer]]
    ) -> Answer:
        """Block from ``answer`` if need be, and return the last answer. ``current`` reads anew."""
        query = self.begin(answer, index, wait)
        if query is None:
            return answer
        while True:
            woken = query.wait()
            await woken
            if query.timed_out(woken):
                return query.answer
            answer = await current()
            is_loss = looks_like_loss(query.answer, answer) and await is_confirmed_loss(
                query.answer, answer, self._read
            )
            if query.update(answer, is_loss=is_loss):
                return answer

    async def close(self) -> None:
        """Stop the timer."""
        await self._waits.close()
