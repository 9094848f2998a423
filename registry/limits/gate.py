"""Drivers of a :class:`~.fair_queue.FairQueue`: tasks that wait in one, and a fair semaphore."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final, NamedTuple, TypeVar

from lictor.registry.errors import Overloaded
from lictor.runtime.interfaces import Clock

from .callers import SOURCE, Callers, Usage
from .fair_queue import Entry, FairQueue

T = TypeVar("T")

JOB_BYTES: Final = 4096
"""The memory that a waiting request holds besides its body, estimated."""

RESERVE: Final = 4
"""Up to so many times its capacity, a gate admits callers that hold nothing yet."""

REFUSAL: Final = "too many expensive requests of this caller are waiting"


class Job(NamedTuple):
    """What a waiting task wants done when its turn comes."""

    usage: Usage
    action: Callable[[], Any]
    done: asyncio.Future[Any]
    weight: int = 0


class JobQueue(FairQueue[Job]):
    """Tasks that wait for their turn. The job of one that is cancelled is dropped.

    Each source is a flow. So the routes and addresses of a token take turns within its share, and
    so do the tokens that a client agent still counts for their address.
    """

    rejected = 0
    """How many jobs it has refused."""

    async def wait(self, job: Job, *, now: float, size_bytes: int = 0) -> Any:
        """The result of ``job``, once it is :meth:`run`.

        Raises:
            Overloaded: its caller has too much waiting.
        """
        usage = job.usage
        entry = Entry(usage.caller, SOURCE.get(), job, JOB_BYTES + size_bytes, now)
        usage.queued += 1
        for refused in self.push(entry):
            if not refused.value.done.done():
                self.rejected += 1
                refused.value.usage.rejected += 1
                refused.value.done.set_exception(Overloaded(REFUSAL))
        try:
            return await job.done
        except asyncio.CancelledError:
            self.discard(entry)
            raise

    def run(self, entry: Entry[Job]) -> None:
        """Run the job of ``entry``, one of :meth:`heads`."""
        job = entry.value
        self.take(entry)
        if not job.done.cancelled():
            try:
                job.done.set_result(job.action())
            except Exception as error:  # noqa: BLE001 - it is raised in the task that waits
                job.done.set_exception(error)


class Gate:
    """Bounds the weight of work in progress, and admits waiting work fairly.

    Callers are charged weight times duration. One that holds nothing need not wait for the long
    work of another: see :data:`RESERVE`.
    """

    def __init__(
        self, clock: Clock, callers: Callers, capacity: int, *, lease: float | None = None
    ) -> None:
        """After ``lease`` seconds, a slot is released even if its work goes on."""
        self._clock = clock
        self._callers = callers
        self._capacity = capacity
        self._lease = lease
        self.queue = JobQueue()
        self._held: dict[str, int] = {}
        self._total = 0

    async def acquire(self, weight: int = 1, *, size_bytes: int = 0) -> Slot:
        """A slot for the current caller, whose request holds ``size_bytes`` while it waits.

        Raises:
            Overloaded: the caller has too much waiting.
        """
        usage = self._callers.current()
        if not self.queue.length and self._fits(usage.caller, weight):
            return self._grant(usage, weight)
        loop = asyncio.get_running_loop()
        done: asyncio.Future[Slot] = loop.create_future()
        job = Job(usage, lambda: self._grant(usage, weight), done, weight)
        if usage.caller not in self._held:
            loop.call_soon(self._admit)
        try:
            await self.queue.wait(job, now=self._clock.now(), size_bytes=size_bytes)
        except asyncio.CancelledError:
            if done.done() and not done.cancelled() and done.exception() is None:
                done.result().release()
            raise
        return done.result()

    def _fits(self, caller: str, weight: int) -> bool:
        return self._total + weight <= self._capacity * (1 if caller in self._held else RESERVE)

    def _grant(self, usage: Usage, weight: int) -> Slot:
        caller, began = usage.caller, self._clock.now()
        self._held[caller] = self._held.get(caller, 0) + weight
        self._total += weight

        def release() -> None:
            self._total -= weight
            if rest := self._held.pop(caller) - weight:
                self._held[caller] = rest
            self.queue.charge(caller, weight * (self._clock.now() - began))
            self._admit()

        return Slot(usage, release, self._lease)

    def _admit(self) -> None:
        while self.queue.length and (entry := self._next()) is not None:
            self.queue.run(entry)

    def _next(self) -> Entry[Job] | None:
        for entry in self.queue.heads():
            if self._fits(entry.caller, entry.value.weight):
                return entry
            if entry.caller not in self._held:
                break  # lighter work must not overtake it forever
        return None


class Slot:
    """Room in a :class:`Gate`. As a context, it is released at the end."""

    def __init__(self, usage: Usage, release: Callable[[], None], lease: float | None) -> None:
        self.usage = usage
        self._release: Callable[[], None] | None = release
        loop = asyncio.get_running_loop()
        self._timer = None if lease is None else loop.call_later(lease, self.release)

    def release(self, *_: object) -> None:
        """Give the room back, once. It also serves as a future's callback."""
        release, self._release = self._release, None
        if self._timer is not None:
            self._timer.cancel()
        if release is not None:
            release()

    def __enter__(self) -> Slot:
        return self

    __exit__ = release
