"""The server side of watches: the query results that one connection subscribes to.

A ``Watch`` gets the whole result once, when it differs from the caller's copy, and is then sent
again. A ``Subscribe`` gets an update for every change: for a list of rows, a delta. Updates do not
queue up for a slow caller: when it reads again, it gets one to the newest result.

Invariants
    I1  A watch is in exactly one of: listening to the live result that its caller has, ``_dirty``
        because that may have changed, ``_slow`` while it is evaluated, or ended.
    I2  The outcome of a fence is sent after those of all earlier watches whose results had changed
        by then. A stale fence does not wait for ``_slow`` ones, and no fence waits for those whose
        caller has no result yet. A ping that is answered as pending promises nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Final, Protocol

import msgspec

from lictor import phrases
from lictor.registry.errors import NoLeader, NoToken, Overloaded, RegistryError
from lictor.registry.limits.budget import OverBudget
from lictor.registry.limits.callers import SOURCE
from lictor.registry.model.questions.base import Mode, Question, length_of
from lictor.registry.model.questions.wrappers import without_token
from lictor.registry.queries import large
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.evaluator import Evaluator

from .callers_rows import CallersRows, Copy
from .codec import failed, returned
from .deltas import Parts
from .protocol import (
    NO_VERSION,
    Fence,
    FenceResult,
    Outcome,
    Reading,
    Subscribe,
    Unwatch,
    Update,
    Watch,
)
from .watch_table import WATCH_COST, WatchTable

WATCHES_PER_TURN: Final = 16
"""Watches examined before another connection has its turn."""

FENCE_TIMEOUT: Final = 0.5
"""Seconds that a fence waits for long evaluations. Then their watches are ended, so that the caller
drops those copies, and its other reads go on."""

EVALUATION_TIMEOUT: Final = 5.0
"""Seconds of evaluation after which a watch is ended. The caller falls back to a plain read, which
has no time limit."""

TOO_SLOW: Final = "the query is too slow to be watched"


class Watched(Protocol):
    """The server interface that watches use."""

    watches: WatchTable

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

    def may_answer(self) -> bool:
        """Whether the state satisfies the default mode now."""

    def may_be_stale(self) -> bool:
        """Whether it satisfies the stale mode now."""

    async def confirm(self, mode: Mode = "default") -> None:
        """Wait until the state satisfies the consistency ``mode``, or raise NoLeader."""


class _Watch:
    __slots__ = (
        "answer", "as_of", "call_id", "checked_at", "copy", "has_copy", "index", "lasts", "owner",
        "question", "size", "source",
    )  # fmt: skip

    def __init__(self, owner: Subscriber, call_id: int, question: Question, call: Watch) -> None:
        self.owner = owner
        self.call_id = call_id
        self.question = question
        self.source = SOURCE.get()
        """Whose share its evaluations take."""
        self.size = WATCH_COST + length_of(question)
        self.index = call.index
        self.has_copy = call.index != NO_VERSION
        self.as_of = call.as_of
        self.lasts = isinstance(call, Subscribe)
        digest, buckets = (
            (call.digest, call.buckets) if isinstance(call, Subscribe) else (None, b"")
        )
        self.copy = Copy(without_token(question), digest, buckets)
        self.size += len(buckets)
        self.checked_at = -1
        """The applied index at which the caller's copy was last known to be current."""
        self.answer: Answer | None = None
        """What it listens to."""

    def dropped(self) -> None:
        self.answer = None
        self.owner.examine_soon(self)


class Subscriber:
    """The watches of one connection. ``reply`` sends an outcome on it."""

    def __init__(self, watched: Watched, reply: Callable[[int, Outcome], None]) -> None:
        self._watched = watched
        self._table = watched.watches
        self._reply = reply
        self._watches: dict[int, _Watch] = {}
        self._bytes = 0
        self._dirty: dict[int, _Watch] = {}
        self._slow: dict[int, asyncio.Task[None]] = {}
        self._slow_since: dict[_Watch, float] = {}
        """For those of ``_slow`` whose caller has a copy, oldest first."""
        self._rows = CallersRows(self._table.deltas)
        self._transfer = asyncio.Lock()
        """Held while a long update is made and sent, so that the next can refer to it."""
        self._writable = asyncio.Event()
        self._writable.set()
        self._invalidating: asyncio.Task[None] | None = None
        """Checks whether callers that are ahead of us have results from another cluster's log."""

    def __len__(self) -> int:
        return len(self._watches)

    @property
    def writable(self) -> asyncio.Event:
        """Set while the connection takes more."""
        return self._writable

    def receive(self, call_id: int, call: Watch | Unwatch) -> None:
        """Begin a watch, or end some."""
        if isinstance(call, Unwatch):
            for each in call.call_ids:
                self._forget(each)
            return
        watch = _Watch(self, call_id, self._watched.scoped_question(call), call)
        if call_id in self._watches:
            self._reply(call_id, failed(RegistryError("this watch already exists")))
        elif self._table.admit(watch.size, held_bytes=self._bytes):
            self._watches[call_id] = watch
            self._bytes += watch.size
            self.examine_soon(watch)
        else:
            self._reply(call_id, failed(Overloaded("too many answers are watched")))

    def fence_now(self, call: Fence) -> Outcome | None:
        """:meth:`fence` without a task; ``None`` if it must wait.

        A ping never waits for watches. When thousands of agents reconnect, each would otherwise
        take the server for failed, and bring its watches to the next.
        """
        watched, is_stale = self._watched, call.mode == "stale"
        if is_stale:
            is_fresh = watched.known_leader and watched.may_be_stale()
        else:
            is_fresh = call.mode == "default" and not self._slow and watched.may_answer()
        if not is_fresh or (self._dirty and self._ahead()):
            return None
        if self._dirty and not self._table.is_behind:
            self._flush()
        is_pending = any(watch.has_copy for watch in self._dirty.values())
        if (is_pending and not call.is_ping) or (not is_stale and (is_pending or self._slow)):
            return None
        age, as_of = self._copies_age(), watched.applied_index
        return returned(FenceResult(watched.known_leader, age, as_of, is_pending))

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
        if call.mode != "stale":
            await self._settle(as_of)
        return returned(FenceResult(self._watched.known_leader, self._copies_age(), as_of))

    def _copies_age(self) -> float:
        """Seconds by which the caller's copies may lag: some updates are still being evaluated."""
        since = next(iter(self._slow_since.values()), None)
        evaluating = 0.0 if since is None else self._watched.evaluator.clock.now() - since
        return self._watched.last_contact + evaluating

    async def _examine_all(self, due: list[_Watch]) -> None:
        for watch in due:
            await self._writable.wait()
            if watch.call_id in self._dirty:
                await self._table.turn()
            if watch.call_id in self._dirty:
                self._examine(watch)

    async def _settle(self, as_of: int) -> None:
        """Wait until every copy is current at ``as_of``, or its watch has ended (I2).

        An update that was under way may be older, so this looks again after every wait.
        """
        clock = self._watched.evaluator.clock
        until = clock.now() + FENCE_TIMEOUT
        while due := [
            watch
            for watch in (*self._slow_since, *self._dirty.values())
            if watch.has_copy and watch.checked_at < as_of
            if watch.as_of <= self._watched.applied_index
        ]:
            await self._examine_all(due)
            for watch in due:
                if (task := self._slow.get(watch.call_id)) is not None:
                    done = asyncio.Event()
                    task.add_done_callback(partial(_set, done))
                    if not await clock.wait(done, until=until) and watch.call_id in self._slow:
                        self._end(watch, failed(Overloaded(TOO_SLOW)))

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
        if self._dirty:
            self._table.enqueue(self._flush)

    def _flush(self) -> None:
        applied = self._watched.applied_index
        ready = (watch for watch in self._dirty.values() if watch.as_of <= applied)
        for count, watch in enumerate(list(islice(ready, WATCHES_PER_TURN + 1))):
            if not self._writable.is_set():
                return
            if count == WATCHES_PER_TURN or not self._table.has_time:
                self._schedule()
                return
            self._examine(watch)

    def _examine(self, watch: _Watch) -> None:
        """Update the caller's copy if it is outdated, and have ``watch`` listen."""
        watched = self._watched
        if watch.as_of > watched.applied_index:
            return  # the caller is ahead of us; the next fence retries
        self._dirty.pop(watch.call_id)
        self._table.charge()
        SOURCE.set(watch.source)
        try:
            waits = not watch.as_of and self._is_catching_up()
            answer = None if waits else watched.evaluator.find(watch.question)
            if answer is not None:
                parts = watched.evaluator.workers.attempt(partial(self._encode, watch, answer))
                if len(parts) < 2:
                    self._conclude(watch, answer, parts, watched.applied_index)
                    return
        except OverBudget:
            pass
        except Exception as error:  # noqa: BLE001 - the caller must not wait for a lost watch (I1)
            self._fail(watch, error)
            return
        if watch.has_copy:
            self._slow_since[watch] = watched.evaluator.clock.now()
        self._slow[watch.call_id] = asyncio.get_running_loop().create_task(self._evaluate(watch))

    def _encode(self, watch: _Watch, answer: Answer) -> Parts:
        """What the caller lacks of ``answer``; also from a worker thread."""
        is_same_version, copy, rows = answer.version == watch.index, watch.copy, answer.rows
        if rows is None or not watch.lasts:
            return () if is_same_version else (_whole(answer),)
        digest = rows.digest
        return (
            ()
            if is_same_version and copy.digest in {digest, None}
            else self._rows.delta(copy, rows)
        )

    async def _evaluate(self, watch: _Watch) -> None:
        """:meth:`_examine`, where evaluating, encoding or sending the answer takes long."""
        watched, evaluator = self._watched, self._watched.evaluator
        as_of = watched.applied_index
        done = asyncio.Event()
        reading = asyncio.get_running_loop().create_task(self._read(watch))
        reading.add_done_callback(partial(_set, done))
        try:
            if not await evaluator.clock.wait(
                done, until=evaluator.clock.now() + EVALUATION_TIMEOUT
            ):
                raise Overloaded(TOO_SLOW)
            await self._send_long(watch, reading.result(), as_of)
        except Exception as error:  # noqa: BLE001 - it is the caller's to see
            self._leave_slow(watch)
            self._fail(watch, error)
        finally:
            reading.cancel()

    def _fail(self, watch: _Watch, error: Exception) -> None:
        """End ``watch``. An incomplete state must not make an agent take a token for deleted."""
        if isinstance(error, NoToken) and not self._watched.may_be_stale():
            error = NoLeader(phrases.NO_LEADER)
        self._end(watch, failed(error))

    def _is_catching_up(self) -> bool:
        """Whether the state may lack what a leader is about to send, as on a new server."""
        return not self._watched.may_be_stale() and self._watched.known_leader

    async def _read(self, watch: _Watch) -> Answer:
        if not watch.as_of and self._is_catching_up():
            await self._watched.confirm("stale")
        return await self._watched.evaluator.read(watch.question)

    async def _send_long(self, watch: _Watch, answer: Answer, as_of: int) -> None:
        watched = self._watched
        answer.watchers += 1  # so that it is not evicted meanwhile
        try:
            async with self._transfer:
                await self._turn_to_send()
                encode = partial(self._encode, watch, answer)
                parts = await watched.evaluator.workers.run(encode, shared=answer.encodings)
                for number in range(len(parts) - 1):
                    self._send(watch, answer, parts[number], as_of)
                    await self._turn_to_send()
                self._leave_slow(watch)
                as_of = watched.applied_index if answer.live else max(as_of, answer.evaluated_at)
                self._conclude(watch, answer, (parts[-1],) if parts else (), as_of)
        finally:
            answer.watchers -= 1

    def _leave_slow(self, watch: _Watch) -> asyncio.Task[None] | None:
        self._slow_since.pop(watch, None)
        return self._slow.pop(watch.call_id, None)

    async def _turn_to_send(self) -> None:
        await self._writable.wait()
        await self._table.turn()

    def _conclude(self, watch: _Watch, answer: Answer, last: Parts, as_of: int) -> None:
        """Send the ``last`` part of ``answer``, current at ``as_of``, unless the caller has it."""
        if last:
            self._send(watch, answer, last[0], as_of)
            if not watch.lasts:
                self._forget(watch.call_id)
            if watch.call_id not in self._watches:
                return
            watch.index, watch.as_of, watch.has_copy = answer.version, as_of, True
        watch.checked_at = as_of
        if last or (watch.copy.digest is not None and answer.rows is not None):
            self._rows.hold(watch.copy, answer.rows)
        if answer.live:
            watch.answer = answer
            answer.listen(watch.dropped)
        else:
            self.examine_soon(watch)

    def _send(self, watch: _Watch, answer: Answer, packed: bytes, as_of: int) -> None:
        reading = Reading(
            answer.index,
            self._watched.known_leader,
            self._copies_age(),
            msgspec.Raw(packed),
            as_of,
            answer.version,
            answer.filtered,
        )
        self._table.charge(len(packed))
        is_delta = answer.rows is not None
        self._reply(watch.call_id, returned(Update(reading, is_delta) if watch.lasts else reading))

    def _end(self, watch: _Watch, outcome: Outcome) -> None:
        self._forget(watch.call_id)
        self._reply(watch.call_id, outcome)

    def _forget(self, call_id: int) -> None:
        self._dirty.pop(call_id, None)
        watch = self._watches.pop(call_id, None)
        if watch is None:
            return
        if (task := self._leave_slow(watch)) is not None:
            task.cancel()
        self._table.release(watch.size)
        self._bytes -= watch.size
        self._rows.hold(watch.copy, None)
        if watch.answer is not None:
            watch.answer.ignore(watch.dropped)
            watch.answer = None


def _whole(answer: Answer) -> bytes:
    """``answer`` for one message. ``Overloaded`` makes the caller fall back to a plain read."""
    if large.is_streamed(answer) or len(answer.packed) > large.MAX_WHOLE_RECORDS:
        raise Overloaded("the result is too large to be watched")
    return answer.packed


def _set(event: asyncio.Event, _: object) -> None:
    event.set()
