"""A timer wheel for blocking queries: a wait costs one future, and no task or timer of its own.

Invariants
    I1  A pending wait is either in exactly one slot and listening to its answer, or in the queue
        of waits that finish in one of the next loop iterations.
    I2  ``_due`` has the number of every slot, even an empty one, once.
"""

from __future__ import annotations

import asyncio
from collections import deque
from heapq import heappop, heappush
from math import ceil, inf
from typing import Any, Final, override

from lictor.runtime.interfaces import Clock

from .answer import Answer

SLOTS_PER_SECOND: Final = 20
"""Resolution of the wheel: a wait lasts up to one slot longer than requested."""

WAKE_AT_ONCE: Final = 256
"""Most waits finished per loop iteration; each has a response sent in the next."""


class Wait(asyncio.Future[bool]):
    """Resolves to true when its answer is invalidated, false at the deadline. May be cancelled."""

    __slots__ = ("_answer", "_slot", "_waits")

    def __init__(self, answer: Answer, slot: set[Wait], waits: WaitWheel) -> None:
        super().__init__()
        self._answer = answer
        self._slot = slot
        self._waits = waits

    def __call__(self) -> None:
        """The answer was invalidated."""
        self._slot.discard(self)
        self._waits.end(self, is_changed=True)

    def expire(self) -> None:
        """The deadline has passed."""
        self._answer.ignore(self)
        self._waits.end(self, is_changed=False)

    @override
    def cancel(self, msg: Any | None = None) -> bool:
        self._slot.discard(self)
        self._answer.ignore(self)
        return super().cancel(msg)


class WaitWheel:
    """The timer wheel. Its one task runs while any slot is pending."""

    def __init__(self, clock: Clock, *, staggered: bool = True) -> None:
        self._wake_at_once = WAKE_AT_ONCE if staggered else inf
        self.clock = clock
        self._slots: dict[int, set[Wait]] = {}
        self._due: list[int] = []
        self._sooner = asyncio.Event()
        self._timer: asyncio.Task[None] | None = None
        self._ended = 0
        """Waits finished in this loop iteration."""
        self._queue: deque[tuple[Wait, bool]] = deque()

    def wait(self, answer: Answer, *, until: float) -> Wait:
        """Wait until ``answer`` is invalidated, at the latest until the instant ``until``."""
        if not answer.live:
            wait = Wait(answer, set(), self)
            wait()
            return wait
        if self._timer is None or self._timer.done():
            self._timer = asyncio.get_running_loop().create_task(self._run())
        number = ceil(until * SLOTS_PER_SECOND)
        slot = self._slots.get(number)
        if slot is None:
            slot = self._slots[number] = set()
            heappush(self._due, number)
            if self._due[0] == number:
                self._sooner.set()
        wait = Wait(answer, slot, self)
        slot.add(wait)
        answer.listen(wait)
        return wait

    def end(self, wait: Wait, *, is_changed: bool) -> None:
        """Resolve ``wait``: now, or after those that are queued."""
        if self._ended == self._wake_at_once:
            self._queue.append((wait, is_changed))
        elif not wait.done():
            if not self._ended:
                wait.get_loop().call_soon(self._resume_waiters)
            self._ended += 1
            wait.set_result(is_changed)

    def _resume_waiters(self) -> None:
        self._ended = 0
        while self._queue and self._ended < self._wake_at_once:
            wait, is_changed = self._queue.popleft()
            self.end(wait, is_changed=is_changed)

    async def close(self) -> None:
        """Stop the timer task."""
        if self._timer is not None:
            self._timer.cancel()
            await asyncio.wait((self._timer,))

    async def _run(self) -> None:
        while self._due:
            self._sooner.clear()
            await self.clock.wait(self._sooner, until=self._due[0] / SLOTS_PER_SECOND)
            now = self.clock.now()
            while self._due and self._due[0] / SLOTS_PER_SECOND <= now:
                slot = self._slots.pop(heappop(self._due))
                while slot:  # emptied, since each wait refers back to it
                    slot.pop().expire()
