"""A client agent's subscriptions: cached copies of answers, each kept current by a server watch.

However many callers read or block, a question costs the servers one watch, and a change one
message. A list arrives as deltas, and the copies of all tokens that see the same rows share them. A
copy is dropped once its updates since it was last read outweigh it, or if it is not read for some
time.

Invariants
    I1  While attached, every copy has a watch in flight on that one connection. Only that of a
        list lasts. Any other ends with its answer, and the next starts in the same loop iteration,
        so that whole results arrive no faster than they are taken.
    I2  A copy's index never decreases, whichever server answers, except after a snapshot restore.
    I3  ``copy.answer.live`` holds for every stored copy that has an answer, and only for those.
    I4  ``_unproven`` has every copy whose watch started after the last answered fence. Its answer
        may be outdated while the update has not even been requested yet.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Final

import structlog
from msgspec.structs import replace

from lictor import phrases
from lictor.registry.compat.encoding import array_header
from lictor.registry.errors import NoLeader, Overloaded, RegistryError, Unavailable
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.kv import ListKeys, NameKeys
from lictor.registry.model.questions.wrappers import plain_question, without_token
from lictor.registry.queries.answer import Answer, RowAnswer
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.queries.materialized import ENCODED_FACTOR
from lictor.registry.queries.materializer import plan_of
from lictor.registry.queries.rows import RowList
from lictor.registry.queries.shared_rows import SharedRows
from lictor.registry.rpc.codec import answer_of, raised, result_of, subscribe_call, watch_call
from lictor.registry.rpc.connection import Caller
from lictor.registry.rpc.deltas import Diverged, applied, buckets_of, decode_delta, is_map
from lictor.registry.rpc.protocol import (
    NO_VERSION,
    Failed,
    Outcome,
    Reading,
    Returned,
    Update,
)
from lictor.registry.state.store import State
from lictor.runtime.cache_budget import CacheBudget
from lictor.runtime.interfaces import Clock

from .shared_lists import SharedLists

log = structlog.get_logger("client")

MAX_BYTES: Final = 256 * 1024 * 1024
"""Limit on the size of all copies as received. The cache budget evicts only unwatched ones."""

COPY_COST: Final = 4096
"""Estimated bytes of a copy and its waiting request, besides the encoded result."""

LARGE_COPY: Final = COPY_COST + 16 * 1024
"""The size from which sending a result again takes TCP another round trip."""

UPDATE_COST: Final = 256
"""What an update weighs besides its bytes."""

MIN_UNREAD: Final = 16 * 1024
"""Bytes of deltas that even a short list may get between two reads."""

MAX_PASSED_OVER: Final = 64
"""Copies in use that one eviction skips before it gives up."""

AWAITED_FOR: Final = 10.0
"""Seconds for which a blocking query protects its copy while it is not waiting for a change."""

IDLE_TIMEOUT: Final = 60.0
"""Seconds after which an unread copy is dropped."""

TOO_MANY: Final = f"{phrases.RPC_CALL_FAILED}too many answers are watched"


class _Copy:
    __slots__ = (
        "answer", "arriving", "as_of", "awaited_until", "begun", "call_id", "caller", "error",
        "has_moved", "kind", "known", "last_read_at", "lasts", "may_start_over", "question",
        "ready", "shared", "size", "unconfirmed", "unread_bytes", "watched_at",
    )  # fmt: skip

    def __init__(self, question: Question, now: float) -> None:
        self.question = question
        self.kind = type(plain_question(question))
        self.answer: Answer | None = None
        self.shared: SharedRows | None = None
        """The rows of the answer, if the server sent it as rows."""
        self.arriving: RowList | None = None
        """The rows after the parts of a delta that have arrived."""
        self.may_start_over = True
        self.has_moved = False
        """Whether its answer is from the previous connection, and not confirmed on this one."""
        self.lasts = False
        """Whether its watch goes on after an update."""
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
        self.size = COPY_COST
        """Without shared rows."""
        self.unread_bytes = 0
        """Of the updates since it was last read."""
        self.awaited_until = 0.0
        self.last_read_at = now
        self.ready = asyncio.Event()
        """Set when there is an answer, or an error instead."""
        self.error: RegistryError | None = None

    @property
    def is_in_use(self) -> bool:
        """Whether it was read since it arrived, or has a waiter."""
        answer = self.answer
        return answer is None or answer.was_read or answer.watchers > 0


def _has_no_keys(copy: _Copy, reading: Reading) -> bool:
    """Whether it is an empty list of keys, of which a higher index alone must wake the watchers."""
    is_empty = not copy.shared.rows if copy.shared else memoryview(reading.value) == array_header(0)
    return is_empty and copy.kind in {ListKeys, NameKeys}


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
        budget: CacheBudget,
        max_bytes: int = MAX_BYTES,
    ) -> None:
        self.owner = AnswerCache(State())
        """Accounts for the encoded sizes."""
        self.changes = 0
        """Number of updates received."""
        self.begun = 0
        """Number of watches started."""
        self.trusts_versions = True
        """Whether an answer with the same version on another connection is the same answer."""
        self._clock = clock
        self._lost = lost
        self._on_update = on_update
        self._caller: Caller | None = None
        self._copies: OrderedDict[Question, _Copy] = OrderedDict()
        self._unproven: dict[_Copy, None] = {}
        self._bytes = 0
        self._lists = SharedLists()
        self._max_bytes = max_bytes
        self._account = budget.join("subscriptions", self)

    def __len__(self) -> int:
        return len(self._copies)

    def __contains__(self, question: Question) -> bool:
        return question in self._copies

    @property
    def received_bytes(self) -> int:
        """The estimated size of all copies, before they are decoded or rendered."""
        return self._bytes + self._lists.size_bytes

    @property
    def size_bytes(self) -> int:
        """The estimated size of all copies with their JSON."""
        packed = self._bytes - COPY_COST * len(self._copies) + self._lists.packed_bytes
        return self.received_bytes + ENCODED_FACTOR * packed

    @property
    def _is_full(self) -> bool:
        return self.received_bytes + COPY_COST > self._max_bytes

    def find(self, question: Question) -> Answer | None:
        """The copy of the answer, if there is one."""
        copy = self._copies.get(question)
        if copy is None or copy.answer is None:
            return None
        copy.answer.was_read = True
        self._copies.move_to_end(question)
        return copy.answer

    async def get(self, question: Question, *, until: float, blocks: bool = False) -> Answer:
        """The copy of the answer; subscribes if there is none. The caller ``blocks`` on it next.

        Raises:
            NoLeader: no server was reached by the instant ``until``.
            Overloaded: the subscription limit is reached, or the server left the watch unanswered.
            RegistryError: the read failed.
        """
        copy = self._copies.get(question) or self._subscribe(question)
        if blocks:
            copy.awaited_until = self._clock.now() + AWAITED_FOR
        if (found := self.find(question)) is not None:
            return found
        if not await self._is_ready(copy, until) and copy.caller is not None:
            log.warning("watch not answered", query=copy.kind.__name__)
            copy.caller.unwatch((copy.call_id,))
            self._end(copy, Overloaded(f"{phrases.RPC_CALL_FAILED}the watch was not answered"))
        if copy.error is not None:
            raise copy.error.detached()
        if copy.answer is None:
            raise NoLeader(phrases.NO_LEADER)
        copy.answer.was_read = True
        return copy.answer

    def _subscribe(self, question: Question) -> _Copy:
        self._evict()
        copy = self._copies[question] = _Copy(question, self._clock.now())
        self._bytes += copy.size
        self._watch(copy)
        return copy

    async def _is_ready(self, copy: _Copy, until: float) -> bool:
        """Wait for the first answer. While a large result arrives, the time starts anew."""
        timeout, arriving = until - self._clock.now(), copy.arriving
        while not await self._clock.wait(copy.ready, until=self._clock.now() + timeout):
            if copy.arriving is arriving and not (copy.caller and copy.caller.is_receiving):
                return False
            arriving = copy.arriving
        return True

    def is_worth_a_fence(self, question: Question) -> bool:
        """Whether there is a copy that is large, or that a change does not make doubtful (I4).

        Subscribes if there is none, or raises ``Overloaded``.
        """
        copy = self._copies.get(question) or self._subscribe(question)
        return self.find(question) is not None and (copy.lasts or copy.size > LARGE_COPY)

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
            # fences overlap, and the reply to an earlier one may come last
            copy.unconfirmed = copy.begun > begun and (copy.unconfirmed or copy.as_of < as_of)
            if copy.begun <= begun:
                del self._unproven[copy]
                copy.has_moved = False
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
            copy.has_moved = True
            if not self.trusts_versions:
                copy.known = NO_VERSION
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
        self._drop(idle, Overloaded(TOO_MANY))

    def end_all(self) -> None:
        """Drop every copy, because none is known to be current."""
        self._drop(list(self._copies.values()), NoLeader(phrases.NO_LEADER))

    # -- watches -----------------------------------------------------------------------------------

    def _unwatch(self, caller: Caller | None) -> None:
        """Cancel the watches on ``caller``."""
        old = tuple(copy.call_id for copy in self._copies.values() if copy.caller is caller)
        if caller is not None and old:
            caller.unwatch(old)

    def _watch(self, copy: _Copy) -> None:
        caller = self._caller
        copy.caller = copy.arriving = None
        if caller is None:
            return  # attach() starts it
        copy.lasts = plan_of(copy.question) is not None
        make = subscribe_call if copy.lasts else watch_call
        call = make(copy.question, index=copy.known, as_of=copy.as_of)
        if copy.lasts and copy.shared is not None:
            call = replace(call, digest=copy.shared.rows.digest, buckets=buckets_of(copy.shared))
        try:
            copy.call_id = caller.watch(call, partial(self._arrived, copy, caller))
        except Unavailable:
            self._lost(caller)
            return
        except RegistryError as error:
            self._end(copy, error)
            return
        copy.caller = caller
        self.begun += 1
        copy.begun, copy.watched_at = self.begun, self._clock.now()
        self._unproven[copy] = None

    def _arrived(self, copy: _Copy, caller: Caller, outcome: Outcome | None) -> None:
        if outcome is None:
            if copy.caller is caller:
                copy.caller = None
                self._lost(caller)
            return
        call_id = copy.call_id
        if not copy.lasts:
            caller.forget(call_id)
        try:
            if not isinstance(outcome, Returned):
                assert isinstance(outcome, Failed)
                raise raised(outcome)
            if copy.lasts:
                self._update(copy, result_of(outcome, Update))
            else:
                self._take(copy, result_of(outcome, Reading), None)
        except Diverged as diverged:
            self._start_over(copy, caller, diverged)
        except ValueError as malformed:
            self._end(copy, Unavailable(f"{phrases.RPC_CALL_FAILED}{malformed}"))
        except RegistryError as failure:
            self._end(copy, failure)
        if copy.lasts and copy.caller is None:
            caller.unwatch((call_id,))

    def _update(self, copy: _Copy, update: Update) -> None:
        """Apply one message of a lasting watch."""
        if not update.is_delta:
            self._take(copy, update.reading, None)
            return
        delta, rows = decode_delta(update.reading.value), copy.arriving
        copy.unread_bytes += 0 if delta.is_last else len(update.reading.value)
        shared = (
            self._lists.find(without_token(copy.question), delta.digest) if delta.is_last else None
        )
        if shared is None:
            if rows is None:
                rows = self._lists.rows(without_token(copy.question), delta.base)
            copy.arriving = rows = applied(rows, delta, copy.kind)
            if not delta.is_last and copy.answer is None:
                self._make_room(rows)
            shared = SharedRows(rows, is_map=is_map(copy.kind))
        if delta.is_last:
            copy.arriving = None
            self._take(copy, update.reading, shared)

    def _make_room(self, arriving: RowList) -> None:
        """Evict copies for a long new list, or raise ``Overloaded``.

        One list may exceed the limit, as long as all other copies take less than half of it.
        """
        room = max(self._max_bytes - arriving.size_bytes, self._max_bytes // 2)
        if self.received_bytes > room:
            self.trim(room)
        if self.received_bytes > room:
            raise Overloaded(TOO_MANY)

    def _start_over(self, copy: _Copy, caller: Caller, reason: Diverged) -> None:
        """Ask for the whole result: a delta referred to a copy that was dropped meanwhile."""
        log.debug("watch restarted", query=copy.kind.__name__, reason=str(reason))
        if not copy.may_start_over:
            self._end(copy, Overloaded(f"{phrases.RPC_CALL_FAILED}{reason}"))
            return
        caller.unwatch((copy.call_id,))
        self._share(copy, None)
        copy.known, copy.may_start_over = NO_VERSION, False
        if copy.answer is not None:  # it is outdated, and no fence would wait for the new one
            copy.answer.drop()
            copy.answer = None
            copy.ready.clear()
        self._watch(copy)

    def _take(self, copy: _Copy, reading: Reading, shared: SharedRows | None) -> None:
        """Store the update ``reading``, whose value is ``shared`` if that is given."""
        self.changes += 1
        self._on_update(reading, copy.watched_at)
        old, in_use = copy.answer, copy.is_in_use
        if shared is None:
            answer = answer_of(copy.question, reading, self.owner)
        else:
            answer = RowAnswer(copy.question, shared, reading.index, set(), self.owner)
            answer.filtered = reading.filtered
        copy.known, copy.as_of = reading.version or reading.index, reading.as_of
        copy.unconfirmed, copy.may_start_over = False, True
        self._share(copy, shared)
        size = COPY_COST + (0 if shared else len(reading.value))
        self._bytes += size - copy.size
        copy.size = size
        has_moved, copy.has_moved = copy.has_moved, False
        # else the same result from another server, evaluated at another index
        if (
            old is None
            or reading.index == old.index
            or (reading.index > old.index and (not has_moved or _has_no_keys(copy, reading)))
            or not answer.has_same_value(old)
        ):
            answer.was_read = False
            copy.answer = answer
            copy.ready.set()
            copy.unread_bytes = (
                0 if in_use else copy.unread_bytes + len(reading.value) + UPDATE_COST
            )
            if copy.unread_bytes > (max(shared.rows.size_bytes, MIN_UNREAD) if shared else 0):
                self._forget(copy)
            if old is not None:
                old.drop()
        if not copy.lasts and copy.caller is not None:
            self._watch(copy)

    def _share(self, copy: _Copy, shared: SharedRows | None) -> None:
        self._lists.replace(without_token(copy.question), copy.shared, shared)
        copy.shared = shared

    def _end(self, copy: _Copy, error: RegistryError) -> None:
        """Drop ``copy`` and fail its waiters with ``error``."""
        copy.error = error.detached()
        self._forget(copy)
        copy.ready.set()

    def _drop(self, copies: list[_Copy], error: RegistryError) -> None:
        caller = self._caller
        watched = tuple(copy.call_id for copy in copies if copy.caller is caller)
        for copy in copies:
            self._end(copy, error)
        if caller is not None and watched:
            caller.unwatch(watched)

    def _forget(self, copy: _Copy) -> None:
        if self._copies.get(copy.question) is not copy:
            return
        del self._copies[copy.question]
        self._bytes -= copy.size
        self._share(copy, None)
        self._unproven.pop(copy, None)
        copy.caller = None
        if copy.answer is not None:
            copy.answer.drop()

    def _evict(self) -> None:
        """Make room for a copy by evicting the least recently used, or raise ``Overloaded``."""
        self.trim(self._account.limit(self.size_bytes) - COPY_COST)
        if self._is_full:
            raise Overloaded(TOO_MANY)

    def expire(self) -> None:
        """Nothing: the connection calls :meth:`sweep`."""

    def trim(self, max_bytes: int) -> None:
        """Evict the least recently used copies down to ``max_bytes``, except those with waiters."""
        now, passed_over = self._clock.now(), 0
        while self.size_bytes > max_bytes or self._is_full:
            if passed_over >= min(MAX_PASSED_OVER, len(self._copies)):
                return
            copy = next(iter(self._copies.values()))
            if copy.answer is None or copy.answer.watchers or now < copy.awaited_until:
                self._copies.move_to_end(copy.question)
                passed_over += 1
            else:
                self._drop([copy], Overloaded(TOO_MANY))
