"""Fair time slices for the work that peers cause, so that no peer stalls the event loop.

One read can deliver thousands of requests, and a listener has many peers. Each listener therefore
shares one slice per iteration of the loop among them. Work runs at once while the slice lasts, and
after that in later iterations, round-robin by source. In virtual time a slice never ends.

Invariants
    Q1  Between two iterations of the loop, steps begin for at most ``SLICE`` seconds.
    Q2  While work waits, an iteration is scheduled that goes on with it.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Generator, Hashable
from types import coroutine
from typing import Any, Final

type Steps[T] = Generator[None, None, T]
"""Work that yields wherever it may be interrupted. Each step takes milliseconds at most."""

SLICE: Final = 0.02
"""Seconds."""

MAX_BACKLOG: Final = 4 * 1024 * 1024
"""Bytes of datagrams that wait. Up to twice as many, a source with no backlog is still admitted."""

DATAGRAM_OVERHEAD: Final = 1024
"""Bytes counted for a waiting datagram besides its own."""

RESUMED_AT_ONCE: Final = 256
"""Waiting tasks that are woken in one iteration, unless more sources are waiting."""

_DONE: Final = object()


def finish[T](steps: Steps[T]) -> T:
    """Run ``steps`` to their end without interruption."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: T = end.value
        return result


class WorkQueue:
    """Runs :data:`Steps`. Sources take turns, and so do the jobs of one source."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._jobs: OrderedDict[Hashable, deque[tuple[Steps[None], int]]] = OrderedDict()
        self._backlog_bytes = 0
        self._last: Hashable = None
        """The source that ran last. Sources that arrived during its step go before it."""
        self._spent = 0.0
        self._is_scheduled = False

    def submit(self, source: Hashable, steps: Steps[None], size_bytes: int = 0) -> None:
        """Run ``steps``: now as far as the slice allows, and the rest later."""
        if not self._jobs:
            while self._spent < SLICE:
                if self._step(steps):
                    return
        self._jobs.setdefault(source, deque()).append((steps, size_bytes))
        self._backlog_bytes += size_bytes
        self._schedule()

    def offer(self, source: Hashable, steps: Steps[None], size_bytes: int) -> bool:
        """:meth:`submit` for a datagram, whose sender cannot be paused; false if it is dropped."""
        if self._backlog_bytes >= (MAX_BACKLOG if source in self._jobs else 2 * MAX_BACKLOG):
            return False
        self.submit(source, steps, size_bytes + DATAGRAM_OVERHEAD)
        return True

    async def result[T](self, source: Hashable, steps: Steps[T]) -> T:
        """:meth:`submit`, and wait for what ``steps`` return or raise. Cancelling ends them."""
        done: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        def job() -> Steps[None]:
            try:
                while not done.cancelled():
                    next(steps)
                    yield
            except StopIteration as end:
                done.set_result(end.value)
            except Exception as error:  # noqa: BLE001 - it is raised in the task that waits
                done.set_exception(error)

        self.submit(source, job())
        return await done

    def _step(self, steps: Steps[None]) -> bool:
        """Run one step; whether it was the last."""
        began = self._now()
        try:
            return next(steps, _DONE) is _DONE
        finally:
            self._spent += self._now() - began

    def _schedule(self) -> None:
        if self._jobs and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run_slice)

    def _run_slice(self) -> None:
        self._is_scheduled = False
        self._spent = 0.0
        if self._last in self._jobs:
            self._jobs.move_to_end(self._last)
        try:
            while self._jobs and self._spent < SLICE:
                source, jobs = next(iter(self._jobs.items()))
                self._last = source
                self._jobs.move_to_end(source)
                if not self._step(jobs[0][0]):  # one that raised is done at its next turn
                    jobs.rotate(-1)
                    continue
                self._backlog_bytes -= jobs.popleft()[1]
                if not jobs:
                    del self._jobs[source]
        finally:
            self._schedule()  # Q2


class TaskThrottle:
    """The same for tasks: what a coroutine does between two awaits is one step."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._waiting: OrderedDict[Hashable, deque[asyncio.Future[None]]] = OrderedDict()
        """The least recently run source first."""
        self._spent = 0.0
        self._is_scheduled = False

    @coroutine
    def run[T](self, source: Hashable, work: Awaitable[T]) -> Generator[Any, None, T]:
        """Await ``work``, which is only resumed while the slice lasts."""
        steps = work.__await__()
        error: BaseException | None = None
        while True:
            try:
                while error is None and self._spent >= SLICE:
                    yield from self._next_slice(source)
            except BaseException as interruption:  # noqa: BLE001 - it is thrown into the work
                error = interruption
            if source in self._waiting:
                self._waiting.move_to_end(source)
            began = self._now()
            try:
                awaited = steps.send(None) if error is None else steps.throw(error)
            except StopIteration as end:
                result: T = end.value
                return result
            finally:
                error = None
                self._spent += self._now() - began
            try:
                yield awaited
            except BaseException as interruption:  # noqa: BLE001 - likewise
                error = interruption

    def _next_slice(self, source: Hashable) -> asyncio.Future[None]:
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.setdefault(source, deque()).append(waiter)
        self._schedule()
        return waiter

    def _schedule(self) -> None:
        if self._waiting and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._begin_slice)

    def _begin_slice(self) -> None:
        """Wake some of each source. Those that find the slice used up keep their source's place."""
        self._is_scheduled = False
        self._spent = 0.0
        share = max(1, RESUMED_AT_ONCE // len(self._waiting))
        for source, waiters in tuple(self._waiting.items()):
            if not waiters:
                del self._waiting[source]
            for _ in range(min(share, len(waiters))):
                if not (waiter := waiters.popleft()).done():
                    waiter.set_result(None)
        self._schedule()  # Q2
