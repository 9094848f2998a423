"""Drivers of a :class:`~.fair_queue.FairQueue`: jobs that wait in one, and a fair semaphore."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, Final, cast, override

from lictor.registry.errors import Overloaded
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import Abandonable

from .budget import OverBudget
from .callers import SOURCE, Callers, Usage
from .fair_queue import Entry, FairQueue

JOB_BYTES: Final = 4096
"""The memory that a waiting request holds besides its body, estimated."""

RESERVE: Final = 4
"""Up to so many times its capacity, a gate admits callers that hold nothing yet."""

REFUSAL: Final = "too many expensive requests of this caller are waiting"


class Job(Abandonable[Any]):
    """The result of an ``action`` that waits for its turn. Cancelling it drops the action."""

    def __init__(self, usage: Usage, action: Callable[[], Any], weight: int = 0) -> None:
        super().__init__()
        self.usage = usage
        self.action = action
        self.weight = weight
        self.place: tuple[JobQueue, Entry[Job]] | None = None
        """Where it waits."""

    @override
    def cancel(self, msg: object = None) -> bool:
        if self.place is not None:
            (queue, entry), self.place = self.place, None
            queue.discard(entry)
        return super().cancel(msg)

    @override
    def abandon(self) -> None:
        """Cancel it, or release the slot that it has got."""
        if not self.cancel() and not self.cancelled() and self.exception() is None:
            result = self.result()
            if isinstance(result, Slot):
                result.release()


class JobQueue(FairQueue[Job]):
    """Jobs that wait for their turn.

    Each source is a flow. So the routes and addresses of a token take turns within its share, and
    so do the tokens that a client agent still counts for their address.
    """

    rejected = 0
    """How many jobs it has refused."""

    def submit(self, job: Job, *, now: float, size_bytes: int = 0, stage: str = "") -> Job:
        """Add ``job``. It fails with ``Overloaded`` if its caller has too much waiting.

        Each ``stage`` is a flow too, so that a begun request does not queue behind all new ones.
        """
        entry = Entry(job.usage.caller, (SOURCE.get(), stage), job, JOB_BYTES + size_bytes, now)
        job.place = (self, entry)
        job.usage.queued += 1
        for refused in self.push(entry):
            self.rejected += 1
            refused.value.usage.rejected += 1
            refused.value.place = None
            refused.value.set_exception(Overloaded(REFUSAL))
        return job

    def run(self, entry: Entry[Job]) -> None:
        """Run the job of ``entry``, one of :meth:`heads`. Over budget, it keeps its place."""
        job = entry.value
        job.place = None
        self.take(entry)
        try:
            job.set_result(job.action())
        except OverBudget:
            job.place = (self, entry)
            self.resume(entry)
        except Exception as error:  # noqa: BLE001 - it is raised where the job is awaited
            job.set_exception(error)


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

    def request(self, weight: int = 1, *, size_bytes: int = 0) -> Slot | Job:
        """A slot for the current caller, or a job that yields one and holds ``size_bytes``."""
        usage = self._callers.current()
        if not self.queue.length and self._fits(usage.caller, weight):
            return self._grant(usage, weight)
        if usage.caller not in self._held:
            asyncio.get_running_loop().call_soon(self._admit)
        job = Job(usage, partial(self._grant, usage, weight), weight)
        return self.queue.submit(job, now=self._clock.now(), size_bytes=size_bytes)

    async def acquire(self, weight: int = 1, *, size_bytes: int = 0) -> Slot:
        """Wait for the slot of a :meth:`request`.

        Raises:
            Overloaded: the caller has too much waiting.
        """
        job = self.request(weight, size_bytes=size_bytes)
        try:
            return job if isinstance(job, Slot) else cast(Slot, await job)
        except asyncio.CancelledError:
            cast(Job, job).abandon()
            raise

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
