"""Shares an agent's event loop, threads and write pipeline fairly among its callers.

A computation runs on the loop if it is short, and in a thread if it is not. It may be aborted and
run again, so it must be pure. Whatever waits here raises ``Overloaded`` if its caller has too much
waiting, and is dropped if its task is cancelled.

Invariants
    I1  In one iteration of the loop, expensive work begins for one slice at most.
    I2  While work waits for the loop, no other expensive work begins before it is picked.
    I3  While work waits for the loop, or any slice is spent, the next slice is scheduled.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

from lictor.registry.errors import Overloaded, Unavailable
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import shield

from .budget import LOOP_BUDGET, Budget, OverBudget, offloaded, spent
from .callers import Callers, Usage
from .gate import Gate, Job, JobQueue, Slot
from .input_limits import KIB, MIB

CHEAP_UNITS: Final = 64
"""Work units up to which a computation runs at once, however busy the loop is."""

UNIT_SECONDS: Final = 2e-6
"""The least that a work unit is charged. A slice is as long as ``LOOP_BUDGET`` of them."""

THREADS: Final = 2
"""Evaluations that run at a time, and as many encodings. They share one core with the loop."""

WRITE_WINDOW: Final = MIB
"""The weight of the large writes in progress. A small write waits behind that much at most."""

WRITE_LEASE: Final = 1.0
"""Seconds after which a write stops counting: it waits for something else, such as a leader."""

COMMAND_WINDOW: Final = 2048
"""The records that the costly commands in progress go through. Any other waits behind them."""

CHEAP_RECORDS: Final = 32
"""Records up to which a command never waits."""

RECORD_SECONDS: Final = 10e-6
"""The estimated cost of applying a command to one record."""

SMALL_WRITE: Final = 2 * KIB
"""Bytes of records up to which a write never waits."""

RECORD_WEIGHT: Final = 4
"""The weight of a byte that is decoded into records; that of a KV value's is 1."""


def write_weight(size_bytes: int, *, is_value: bool) -> int:
    """The weight of a write of a KV value or of records; 0 if it is small.

    Four fit the window, however large they are, so that decoding and replication overlap.
    """
    weight = size_bytes if is_value else size_bytes * RECORD_WEIGHT
    return min(weight, WRITE_WINDOW // 4) if weight > SMALL_WRITE * RECORD_WEIGHT else 0


class MustQueue(OverBudget):
    """The computation is not cheap, and the loop is busy; see :meth:`Workers.in_turn`."""


class Workers:
    """The fair queues of one agent."""

    def __init__(self, runtime: Runtime, callers: Callers | None = None) -> None:
        clock = runtime.clock
        self._now = clock.now
        self._offload = runtime.offload
        self.callers = callers = callers or Callers(clock)
        self.evaluations = Gate(clock, callers, THREADS)
        self._encodings = Gate(clock, callers, THREADS)
        self._requests = Gate(clock, callers, 1)
        self.writes = Gate(clock, callers, WRITE_WINDOW, lease=WRITE_LEASE)
        self.commands = Gate(clock, callers, COMMAND_WINDOW)
        self._locks: WeakValueDictionary[Hashable, asyncio.Lock] = WeakValueDictionary()
        self._turns = JobQueue()
        self.queues = {
            "loop": self._turns,
            "evaluations": self.evaluations.queue,
            "encodings": self._encodings.queue,
            "requests": self._requests.queue,
            "writes": self.writes.queue,
            "commands": self.commands.queue,
        }
        """By their name in metrics."""
        self._spent = 0.0
        """Seconds of this slice that are used."""
        self._is_scheduled = False
        self._is_busy = False
        """Whether expensive work must wait (I1, I2)."""

    async def admit_command(self, records: int) -> Slot:
        """Wait until a command that goes through that many records may be proposed."""
        slot = await self.commands.acquire(min(records, COMMAND_WINDOW))
        slot.usage.seconds += records * RECORD_SECONDS
        return slot

    # -- the event loop ---------------------------------------------------------------------------

    def attempt[T](self, action: Callable[[], T], turn_of: Usage | None = None) -> T:
        """The result of ``action``, now. ``turn_of`` is set by :meth:`in_turn`.

        Raises:
            MustQueue: it is not cheap, and other work goes first.
            OverBudget: it is too long for the loop.
        """
        if self._is_busy and turn_of is None:
            try:
                with Budget(CHEAP_UNITS):
                    return action()
            except OverBudget:
                raise MustQueue from None
        budget, began = Budget(LOOP_BUDGET), self._now()
        try:
            with budget:
                return action()
        finally:
            if turn_of is not None or budget.spent > CHEAP_UNITS:
                least = min(budget.spent, LOOP_BUDGET) * UNIT_SECONDS
                self._charge(turn_of or self.callers.current(), max(self._now() - began, least))

    def in_turn[T](self, action: Callable[[], T], stage: str = "evaluate") -> asyncio.Future[T]:
        """The result of ``action``, in the caller's turn.

        If it raises ``OverBudget``, it has kept its progress, and goes on in the next turn.
        """
        usage = self.callers.current()
        return self._submit(usage, partial(self.attempt, action, usage), stage)

    def admit(self, units: int) -> Job | None:
        """Charge work that cannot be timed. It may begin now, or else when the job is done."""
        usage = self.callers.current()
        if self._is_busy:
            return self._submit(usage, partial(self._charge, usage, units * UNIT_SECONDS), "admit")
        self._charge(usage, units * UNIT_SECONDS)
        return None

    def timed[T](self, action: Callable[[], T], *, later_units: int = 0) -> T | Job:
        """Run ``action``, which cannot be aborted: now, or else as a job in the caller's turn.

        ``later_units`` is an estimate of the work that it leaves to a task.
        """
        usage = self.callers.current()

        def run() -> T:
            began, before = self._now(), usage.seconds
            try:
                return action()
            finally:
                uncharged = max(self._now() - began - (usage.seconds - before), 0.0)
                self._charge(usage, uncharged + later_units * UNIT_SECONDS)

        return (
            self._submit(usage, partial(copy_context().run, run), "handle")
            if self._is_busy
            else run()
        )

    def _submit(self, usage: Usage, action: Callable[[], object], stage: str) -> Job:
        self._is_busy = True
        self._schedule()
        return self._turns.submit(Job(usage, action), now=self._now(), stage=stage)

    def _charge(self, usage: Usage, seconds: float) -> None:
        usage.seconds += seconds
        self._turns.charge(usage.caller, seconds)
        self._spent += seconds
        self._is_busy |= self._spent >= LOOP_BUDGET * UNIT_SECONDS
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run_slice)

    def _run_slice(self) -> None:
        turns, length = self._turns, LOOP_BUDGET * UNIT_SECONDS
        self._is_scheduled, self._spent = False, 0.0
        while turns.length and self._spent < length:
            turns.run(next(turns.heads()))
        self._is_busy = self._spent >= length

    # -- threads ----------------------------------------------------------------------------------

    async def run[T](self, action: Callable[[], T], *, shared: Hashable = None) -> T:
        """The result of ``action``, from the loop or a thread.

        Long actions with the same ``shared`` run one at a time, so that the first can fill a cache
        for the others.
        """

        def if_short() -> list[T]:
            with suppress(OverBudget):
                return [action()]
            return []

        if self._is_busy:
            with Budget(CHEAP_UNITS):
                results = if_short()
            results = results or await self.in_turn(if_short, "encode")
        else:
            results = self.attempt(if_short)
        if results:
            return results[0]
        with await self._encodings.acquire() as slot:
            if shared is None:
                return await self.offload(slot, action)
            async with self._locks.setdefault(shared, asyncio.Lock()):
                with Budget(CHEAP_UNITS):
                    results = if_short()
                return results[0] if results else await self.offload(slot, action)

    async def run_after_write[T](self, action: Callable[[], T]) -> T:
        """:meth:`run`, for a result of a write. ``Overloaded`` would say that nothing was done."""
        try:
            return await self.run(action)
        except Overloaded as error:
            raise Unavailable(f"it was executed, but the result is lost: {error}") from None

    async def offload[T](self, slot: Slot, action: Callable[[], T]) -> T:
        """The result of ``action``, from the thread that ``slot`` stands for."""
        began, units = self._now(), 0

        def counted() -> T:
            nonlocal units
            result = action()
            units = spent()
            return result

        try:
            return await self._offload(partial(offloaded, counted))
        finally:
            slot.usage.seconds += max(self._now() - began, units * UNIT_SECONDS)

    async def run_whole[T](self, action: Callable[[], T], *, size_bytes: int) -> T:
        """The result of ``action``, which does not report its work, from a thread.

        ``size_bytes`` is what it holds while it waits.
        """
        slot = await self._requests.acquire(size_bytes=size_bytes)
        began = self._now()

        def ended(task: asyncio.Future[T]) -> None:
            slot.usage.seconds += self._now() - began
            slot.release()
            if not task.cancelled():
                task.exception()  # mark it retrieved: the caller may be gone

        # such a thread cannot be stopped, so it keeps its slot when the caller leaves
        task = asyncio.ensure_future(self._offload(lambda _: action()))
        task.add_done_callback(ended)
        return await shield(task)
