"""The server side of watches: the query results that one connection subscribes to.

A watch is answered once, when the result differs from the caller's copy; the caller then watches
again. Updates do not queue up for a slow caller: it gets the newest result when it reads.

Invariants
    I1  A watch is in exactly one of: listening to the live result that its caller has, ``_dirty``
        because that may have changed, ``_slow`` while it is evaluated, or answered and gone.
    I2  The outcome of a fence is sent after those of all earlier watches whose results had changed
        by then. A stale fence does not wait for ``_slow`` ones, and no fence waits for those whose
        caller has no result yet.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

import msgspec

from lictor.registry.errors import Overloaded, RegistryError
from lictor.registry.limits.budget import LOOP_BUDGET, Budget, OverBudget
from lictor.registry.model.questions import Mode, Question
from lictor.registry.queries.answer_cache import Answer
from lictor.registry.queries.evaluator import Evaluator

from .codec import failed, returned
from .protocol import NO_VERSION, Fence, FenceResult, Outcome, Reading, Unwatch, Watch

MAX_WATCHES: Final = 4096
"""Of one connection."""

MAX_ALL_WATCHES: Final = 200_000
"""Of all connections together."""

WATCHES_PER_STEP: Final = 64
"""Watches examined before yielding to the event loop."""

FENCE_TIMEOUT: Final = 0.5
"""Seconds that a fence waits for long evaluations. Then their watches are ended, so that the caller
drops those copies, and its other reads go on."""

EVALUATION_TIMEOUT: Final = 5.0
"""Seconds of evaluation after which a watch is ended. The caller falls back to a plain read, which
has no time limit."""

TOO_SLOW: Final = "the query is too slow to be watched"


class Watched(Protocol):
    """The server interface that watches use."""

    all_watches: int
    """How many there are, over all connections."""

    @property
    def evaluator(self) -> Evaluator:
        """The query evaluator."""

    @property
    def applied_index(self) -> int:
        """The index of the last applied log entry."""

    @property
    def known_leader(self) -> bool:
        """Whether a leader is known."""

    @property
    def last_contact(self) -> float:
        """Seconds since the last contact with the leader."""

    def scoped_question(self, call: Watch) -> Question:
        """The query in ``call``, restricted to what its token may read."""

    async def confirm(self, mode: Mode = "default") -> None:
        """Wait until the state satisfies the consistency ``mode``, or raise NoLeader."""


class _Watch:
    __slots__ = (
        "answer",
        "as_of",
        "call_id",
        "has_copy",
        "index",
        "owner",
        "question",
        "slow_since",
    )

    def __init__(
        self, owner: Subscriber, call_id: int, question: Question, index: int, as_of: int
    ) -> None:
        self.owner = owner
        self.call_id = call_id
        self.question = question
        self.index = index
        self.has_copy = index != NO_VERSION
        self.as_of = as_of
        self.slow_since = 0.0
        """When its last long evaluation began."""
        self.answer: Answer | None = None
        """What it listens to."""

    def dropped(self) -> None:
        self.answer = None
        self.owner.examine_soon(self)


class Subscriber:
    """The watches of one connection. ``reply`` sends an outcome on it."""

    def __init__(self, watched: Watched, reply: Callable[[int, Outcome], None]) -> None:
        self._watched = watched
        self._reply = reply
        self._watches: dict[int, _Watch] = {}
        self._dirty: dict[int, _Watch] = {}
        self._slow: dict[int, asyncio.Task[None]] = {}
        self._writable = asyncio.Event()
        self._writable.set()
        self._scheduled = False
        self._closed = False
        self._invalidating: asyncio.Task[None] | None = None
        """Checks whether callers that are ahead of us have results from another cluster's log."""

    def __len__(self) -> int:
        return len(self._watches)

    def receive(self, call_id: int, call: Watch | Unwatch) -> None:
        """Begin a watch, or end some."""
        if isinstance(call, Unwatch):
            for each in call.call_ids:
                self._forget(each)
        elif call_id in self._watches:
            self._reply(call_id, failed(RegistryError("this watch already exists")))
        elif len(self._watches) >= MAX_WATCHES or self._watched.all_watches >= MAX_ALL_WATCHES:
            self._reply(call_id, failed(Overloaded("too many answers are watched")))
        else:
            watch = _Watch(
                self, call_id, self._watched.scoped_question(call), call.index, call.as_of
            )
            self._watches[call_id] = watch
            self._watched.all_watches += 1
            self.examine_soon(watch)

    async def fence(self, call: Fence) -> Outcome:
        """Wait until the state is fresh and every change is sent (I2), or raise NoLeader."""
        ahead = self._ahead()
        await self._watched.confirm(call.mode)
        as_of = self._watched.applied_index
        if call.mode != "stale":
            self._invalidate_if_ahead(ahead)
        elif ahead and self._invalidating is None:
            self._invalidating = asyncio.get_running_loop().create_task(
                self._confirm_and_invalidate()
            )
        await self._examine_all(list(self._dirty.values()))
        if self._slow and call.mode != "stale":
            await self._settle_slow()
        return returned(FenceResult(self._watched.known_leader, self._copies_age(), as_of))

    def _copies_age(self) -> float:
        """Seconds by which the caller's copies may lag: some updates are still being evaluated."""
        slow = (self._watches[call_id] for call_id in self._slow)
        since = next((watch.slow_since for watch in slow if watch.has_copy), None)  # the oldest
        evaluating = 0.0 if since is None else self._watched.evaluator.clock.now() - since
        return self._watched.last_contact + evaluating

    async def _examine_all(self, due: list[_Watch]) -> None:
        for at in range(0, len(due), WATCHES_PER_STEP):
            await self._writable.wait()
            for watch in due[at : at + WATCHES_PER_STEP]:
                if watch.call_id in self._dirty:
                    self._examine(watch)
            if at + WATCHES_PER_STEP < len(due):
                await _turn()

    async def _settle_slow(self) -> None:
        """Wait for the copies that are being evaluated, or end their watches (I2)."""
        clock = self._watched.evaluator.clock
        until = clock.now() + FENCE_TIMEOUT
        due = [watch for call_id in self._slow if (watch := self._watches[call_id]).has_copy]
        for _ in range(2):  # the first evaluation may have begun before the fence
            for watch in due:
                if (task := self._slow.get(watch.call_id)) is not None:
                    done = asyncio.Event()
                    task.add_done_callback(partial(_set, done))
                    if not await clock.wait(done, until=until) and watch.call_id in self._watches:
                        self._end(watch, failed(Overloaded(TOO_SLOW)))
            await self._examine_all(due)

    def _ahead(self) -> list[_Watch]:
        """The watches whose caller has seen a later index than we have applied."""
        applied = self._watched.applied_index
        return [watch for watch in self._dirty.values() if watch.as_of > applied]

    def _invalidate_if_ahead(self, ahead: list[_Watch]) -> None:
        """Invalidate the caller's copies if a watch of ``ahead`` is still ahead after we caught up.

        Its index then comes from the log of a previous cluster, so no copy can be trusted.
        """
        for watch in ahead:
            if watch.as_of > self._watched.applied_index and watch.call_id in self._dirty:
                watch.as_of, watch.index = 0, NO_VERSION
                self._schedule()

    async def _confirm_and_invalidate(self) -> None:
        """The same check for a caller that only makes stale reads."""
        try:
            ahead = self._ahead()
            await self._watched.confirm()
            self._invalidate_if_ahead(ahead)
        except RegistryError:
            pass  # no leader; the next fence retries
        finally:
            self._invalidating = None

    def pause(self) -> None:
        """The peer reads too slowly: send nothing."""
        self._writable.clear()

    def resume(self) -> None:
        """The peer reads again."""
        self._writable.set()
        self._schedule()

    def close(self) -> None:
        """Drop every watch; the connection is closed."""
        self._closed = True
        if self._invalidating is not None:
            self._invalidating.cancel()
        self._writable.set()
        for call_id in tuple(self._watches):
            self._forget(call_id)

    def examine_soon(self, watch: _Watch) -> None:
        """Schedule ``watch`` for re-evaluation."""
        self._dirty[watch.call_id] = watch
        self._schedule()

    def _schedule(self) -> None:
        if self._dirty and not self._scheduled and not self._closed:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._flush)

    def _flush(self) -> None:
        self._scheduled = False
        if not self._writable.is_set():
            return
        examined = 0
        lagging = 0
        for watch in tuple(self._dirty.values()):
            if watch.as_of > self._watched.applied_index:
                lagging += 1
                continue
            self._examine(watch)
            examined += 1
            if examined == WATCHES_PER_STEP:
                break
        if len(self._dirty) > lagging:
            self._schedule()

    def _examine(self, watch: _Watch) -> None:
        """Answer ``watch``, or have it listen."""
        watched = self._watched
        if watch.as_of > watched.applied_index:
            return  # the caller is ahead of us; the next fence retries
        self._dirty.pop(watch.call_id)
        try:
            answer = watched.evaluator.find(watch.question)
            if answer is not None:
                with Budget(LOOP_BUDGET):
                    packed = b"" if answer.version == watch.index else answer.packed
                self._conclude(watch, answer, packed, watched.applied_index)
                return
        except OverBudget:
            pass
        except Exception as error:  # noqa: BLE001 - the caller must not wait for a lost watch (I1)
            self._end(watch, failed(error))
            return
        watch.slow_since = watched.evaluator.clock.now()
        self._slow[watch.call_id] = asyncio.get_running_loop().create_task(self._evaluate(watch))

    async def _evaluate(self, watch: _Watch) -> None:
        """:meth:`_examine`, where evaluating or encoding the answer takes long."""
        watched, evaluator = self._watched, self._watched.evaluator
        as_of = watched.applied_index
        done = asyncio.Event()
        reading = asyncio.get_running_loop().create_task(evaluator.read(watch.question))
        reading.add_done_callback(partial(_set, done))
        try:
            if not await evaluator.clock.wait(
                done, until=evaluator.clock.now() + EVALUATION_TIMEOUT
            ):
                raise Overloaded(TOO_SLOW)
            answer = reading.result()
            packed = b"" if answer.version == watch.index else await evaluator.packed(answer)
            await self._writable.wait()
        except Exception as error:  # noqa: BLE001 - it is the caller's to see
            del self._slow[watch.call_id]
            self._end(watch, failed(error))
        else:
            del self._slow[watch.call_id]
            as_of = watched.applied_index if answer.live else max(as_of, answer.evaluated_at)
            self._conclude(watch, answer, packed, as_of)
        finally:
            reading.cancel()

    def _conclude(self, watch: _Watch, answer: Answer, packed: bytes, as_of: int) -> None:
        """Send ``answer``, current at ``as_of``; an empty ``packed`` means the caller has it."""
        if packed:
            watched, value = self._watched, msgspec.Raw(packed)
            reading = Reading(
                answer.index, watched.known_leader, self._copies_age(), value, as_of,
                answer.version, answer.filtered,
            )  # fmt: skip
            self._end(watch, returned(reading))
        elif answer.live:
            watch.answer = answer
            answer.listen(watch.dropped)
        else:
            self.examine_soon(watch)

    def _end(self, watch: _Watch, outcome: Outcome) -> None:
        self._forget(watch.call_id)
        self._reply(watch.call_id, outcome)

    def _forget(self, call_id: int) -> None:
        self._dirty.pop(call_id, None)
        if (task := self._slow.pop(call_id, None)) is not None:
            task.cancel()
        watch = self._watches.pop(call_id, None)
        if watch is None:
            return
        self._watched.all_watches -= 1
        if watch.answer is not None:
            watch.answer.ignore(watch.dropped)
            watch.answer = None


def _set(event: asyncio.Event, _: object) -> None:
    event.set()


async def _turn() -> None:
    """Yield to the event loop."""
    turned = asyncio.Event()
    asyncio.get_running_loop().call_soon(turned.set)
    await turned.wait()
