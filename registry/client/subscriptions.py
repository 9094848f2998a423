"""A client agent's subscriptions: cached copies of answers, each kept current by a server watch.

However many callers read or block, a question costs the servers one watch, and a change one
message. A copy is dropped if it is not read between two changes, or for some time.

Invariants
    I1  While attached, every copy has a watch in flight on that one connection, started no later
        than the loop iteration in which its answer arrived.
    I2  A copy's index never decreases, whichever server answers, except after a snapshot restore.
    I3  ``copy.answer.live`` holds for every stored copy that has an answer, and only for those.
    I4  ``_unproven`` has every copy whose watch started after the last answered fence. Its answer
        may be outdated while the update has not even been requested yet.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

import structlog

from lictor.registry.errors import NoLeader, Overloaded, RegistryError, Unavailable
from lictor.registry.model.questions import Question, plain_question
from lictor.registry.queries.answer_cache import Answer, AnswerCache
from lictor.registry.rpc.codec import answer_of, raised, result_of, watch_call
from lictor.registry.rpc.connection import Caller
from lictor.registry.rpc.protocol import NO_VERSION, Failed, Outcome, Reading, Returned
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Clock

log = structlog.get_logger("client")

MAX_COPIES: Final = 2048
MAX_BYTES: Final = 64 * 1024 * 1024
"""Limit on the encoded size of all copies."""

IDLE_TIMEOUT: Final = 60.0
"""Seconds after which an unread copy is dropped."""


class _Copy:
    __slots__ = (
        "answer",
        "as_of",
        "begun",
        "call_id",
        "caller",
        "error",
        "known",
        "last_read_at",
        "question",
        "ready",
        "size",
        "unconfirmed",
        "watched_at",
    )  # fmt: skip

    def __init__(self, question: Question, now: float) -> None:
        self.question = question
        self.answer: Answer | None = None
        self.known = NO_VERSION
        """The answer's version on the current server."""
        self.as_of = 0
        self.caller: Caller | None = None
        self.call_id = 0
        self.begun = 0
        """The sequence number of its watch."""
        self.watched_at = now
        """When that watch was sent. Its update is no older, however late it is read."""
        self.unconfirmed = False
        """Whether the last fence failed to confirm the answer."""
        self.size = 0
        self.last_read_at = now
        self.ready = asyncio.Event()
        """Set when there is an answer, or an error instead."""
        self.error: RegistryError | None = None

    @property
    def is_in_use(self) -> bool:
        """Whether it was read since it arrived, or has a waiter."""
        answer = self.answer
        return answer is None or answer.was_read or answer.watchers > 0


def _is_same(one: Answer, other: Answer) -> bool:
    if one.filtered != other.filtered:
        return False
    if one.is_large or other.is_large:
        return one.is_large and other.is_large and one.packed == other.packed
    return bool(one.value == other.value)


class Subscriptions:
    """The copies of one agent.

    ``lost`` is called when the connection ends, ``on_update`` with every update and the time at
    which its watch was sent.
    """

    def __init__(
        self,
        clock: Clock,
        lost: Callable[[Caller], None],
        on_update: Callable[[Reading, float], None],
        *,
        max_copies: int = MAX_COPIES,
        max_bytes: int = MAX_BYTES,
    ) -> None:
        self.owner = AnswerCache(State())
        """Accounts for the encoded sizes."""
        self.changes = 0
        """Number of updates received."""
        self.begun = 0
        """Number of watches started."""
        self._clock = clock
        self._lost = lost
        self._on_update = on_update
        self._caller: Caller | None = None
        self._copies: OrderedDict[Question, _Copy] = OrderedDict()
        self._unproven: dict[_Copy, None] = {}
        self._bytes = 0
        self._max_copies = max_copies
        self._max_bytes = max_bytes

    def __len__(self) -> int:
        return len(self._copies)

    def __contains__(self, question: Question) -> bool:
        return question in self._copies

    @property
    def size_bytes(self) -> int:
        """The encoded size of all copies."""
        return self._bytes

    def find(self, question: Question) -> Answer | None:
        """The copy of the answer, if there is one."""
        copy = self._copies.get(question)
        if copy is None or copy.answer is None:
            return None
        copy.answer.was_read = True
        self._copies.move_to_end(question)
        return copy.answer

    async def get(self, question: Question, *, until: float) -> Answer:
        """The copy of the answer; subscribes if there is none.

        Raises:
            NoLeader: no server was reached by the instant ``until``.
            Overloaded: the subscription limit is reached, or the server left the watch unanswered.
            RegistryError: the read failed.
        """
        found = self.find(question)
        if found is not None:
            return found
        copy = self._copies.get(question)
        if copy is None:
            self._evict()
            copy = self._copies[question] = _Copy(question, self._clock.now())
            self._watch(copy)
        if not await self._clock.wait(copy.ready, until=until) and copy.caller is not None:
            # an older server loses a watch that arrives while it starts
            log.warning("watch not answered", query=type(plain_question(question)).__name__)
            copy.caller.unwatch((copy.call_id,))
            self._end(copy, Overloaded("rpc error making call: the watch was not answered"))
        if copy.error is not None:
            raise type(copy.error)(str(copy.error))
        if copy.answer is None:
            raise NoLeader("No cluster leader")
        copy.answer.was_read = True
        return copy.answer

    def is_unconfirmed(self, question: Question) -> bool:
        """Whether the copy may be older than the last fence guarantees."""
        copy = self._copies.get(question)
        return copy is not None and copy.unconfirmed

    def prove(self, begun: int, as_of: int) -> None:
        """Apply the reply to a fence that was sent after watch number ``begun``.

        The server had applied the log up to ``as_of``. A copy with a later watch and an older state
        is doubtful: it may have changed before that watch arrived. Its answer is invalidated.
        """
        for copy in tuple(self._unproven):
            copy.unconfirmed = copy.begun > begun and copy.as_of < as_of
            if copy.begun <= begun:
                del self._unproven[copy]
            elif copy.unconfirmed and copy.answer is not None:
                old = copy.answer
                copy.answer = old.renewed()
                old.drop()

    def attach(self, caller: Caller) -> None:
        """Move every watch to ``caller``."""
        before, self._caller = self._caller, caller
        if before is caller:
            return
        self._unwatch(before)
        for copy in tuple(self._copies.values()):
            self._watch(copy)

    def detach(self) -> None:
        """Cancel the watches on the current connection; the copies stay."""
        before, self._caller = self._caller, None
        self._unwatch(before)

    def sweep(self) -> None:
        """Drop the copies that have not been read for a while."""
        now = self._clock.now()
        idle: list[_Copy] = []
        for copy in self._copies.values():
            if copy.is_in_use:
                copy.last_read_at = now
                if copy.answer is not None:
                    copy.answer.was_read = False
            elif now - copy.last_read_at >= IDLE_TIMEOUT:
                idle.append(copy)
        self._drop(idle)

    def end_all(self) -> None:
        """Drop every copy, because none is known to be current."""
        self._drop(list(self._copies.values()))

    # -- watches -----------------------------------------------------------------------------------

    def _unwatch(self, caller: Caller | None) -> None:
        """Cancel the watches on ``caller``."""
        old = tuple(copy.call_id for copy in self._copies.values() if copy.caller is caller)
        if caller is not None and old:
            caller.unwatch(old)

    def _watch(self, copy: _Copy) -> None:
        caller = self._caller
        copy.caller = None
        if caller is None:
            return  # attach() starts it
        call = watch_call(copy.question, index=copy.known, as_of=copy.as_of)
        try:
            call_id, outcome = caller.begin(call)
        except Unavailable:
            self._lost(caller)
            return
        except RegistryError as error:
            self._end(copy, error)
            return
        copy.caller, copy.call_id = caller, call_id
        self.begun += 1
        copy.begun, copy.watched_at = self.begun, self._clock.now()
        self._unproven[copy] = None
        # a callback, so that it runs before any task that awaits a later response
        outcome.add_done_callback(lambda done: self._arrived(copy, caller, call_id, done))

    def _arrived(
        self, copy: _Copy, caller: Caller, call_id: int, done: asyncio.Future[Outcome]
    ) -> None:
        if done.cancelled():
            return
        error = done.exception()
        if copy.caller is not caller or copy.call_id != call_id:
            return  # from an abandoned connection
        if error is not None:
            copy.caller = None
            self._lost(caller)
            return
        outcome = done.result()
        try:
            if isinstance(outcome, Failed):
                raise raised(outcome)
            assert isinstance(outcome, Returned)
            reading: Reading = result_of(outcome, Reading)
            self._take(copy, reading)
        except ValueError as malformed:
            self._end(copy, Unavailable(f"rpc error making call: {malformed}"))
        except RegistryError as failure:
            self._end(copy, failure)

    def _take(self, copy: _Copy, reading: Reading) -> None:
        """Store the update ``reading``."""
        self.changes += 1
        self._on_update(reading, copy.watched_at)
        old = copy.answer
        in_use = copy.is_in_use
        answer = answer_of(copy.question, reading, self.owner)
        copy.known, copy.as_of, copy.unconfirmed = (
            reading.version or reading.index,
            reading.as_of,
            False,
        )
        if old is not None and reading.index != old.index and _is_same(answer, old):
            # the same empty result from another server, evaluated at another index
            self._watch(copy)
            return
        answer.was_read = False
        copy.answer = answer
        self._bytes += len(reading.value) - copy.size
        copy.size = len(reading.value)
        copy.ready.set()
        if in_use:
            self._watch(copy)
        else:
            self._forget(copy)
        if old is not None:
            old.drop()

    def _end(self, copy: _Copy, error: RegistryError) -> None:
        """Drop ``copy`` and fail its waiters with ``error``."""
        copy.error = error
        self._forget(copy)
        copy.ready.set()

    def _drop(self, copies: list[_Copy]) -> None:
        caller = self._caller
        watched = tuple(copy.call_id for copy in copies if copy.caller is caller)
        for copy in copies:
            self._end(copy, NoLeader("No cluster leader"))
        if caller is not None and watched:
            caller.unwatch(watched)

    def _forget(self, copy: _Copy) -> None:
        if self._copies.get(copy.question) is not copy:
            return
        del self._copies[copy.question]
        self._bytes -= copy.size
        self._unproven.pop(copy, None)
        copy.caller = None
        if copy.answer is not None:
            copy.answer.drop()

    def _evict(self) -> None:
        """Evict the least recently used copies without a waiter, or raise ``Overloaded``."""
        surplus: list[_Copy] = []
        size = self._bytes
        for copy in self._copies.values():
            full = len(self._copies) - len(surplus) >= self._max_copies or size > self._max_bytes
            if not full:
                break
            if copy.answer is not None and not copy.answer.watchers:
                surplus.append(copy)
                size -= copy.size
        else:
            if len(self._copies) - len(surplus) >= self._max_copies:
                raise Overloaded("rpc error making call: too many answers are watched")
        self._drop(surplus)
