"""The agent cache (``?cached``): returns results of any age, together with their age.

As in Consul, there are two kinds of entry. Queries that support blocking are refreshed in the
background from their first use, and still served while the servers are unreachable. Other results
are fetched on demand and reused until they are older than the caller accepts.

Source: observed on Consul 1.8.7.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable
from typing import Any, Final

import msgspec
import structlog

from lictor import phrases
from lictor.registry.backend.interface import StatusReader
from lictor.registry.errors import NoLeader, PermissionDenied, RegistryError, Unavailable
from lictor.registry.limits.budget import BATCH
from lictor.registry.model.questions.base import Question, length_of
from lictor.registry.model.questions.catalog import ServiceHealth
from lictor.registry.model.questions.wrappers import Filtered, WithToken
from lictor.registry.queries.answer import Answer, RowAnswer
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.queries.blocking import DEFAULT_WAIT, MAX_WAIT, is_invalidated
from lictor.registry.queries.lost_permissions import (
    GRACE_PERIOD,
    is_confirmed_loss,
    looks_like_loss,
)
from lictor.registry.queries.rows import RowList
from lictor.registry.state.store import State
from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Runtime
from lictor.runtime.lru import SizedLRU
from lictor.runtime.tasks import cancel_and_wait

from .cached_results import CachedResults, PassingRows, is_empty, is_passing

log = structlog.get_logger("cache")

TTL: Final = 3 * 24 * 3600.0
"""Seconds after which an unused entry expires. Source: Consul."""

EMPTY_TTL: Final = 300.0
"""The same for an empty result: its service may be gone for good, and it holds a watch."""

MAX_BYTES: Final = 192 * 1024 * 1024
"""The estimated size of the refreshed entries, beyond which the least recently used one without
waiters is evicted. It is less than a client agent allows for its subscriptions, which they hold."""

ENTRY_BYTES: Final = 4096
"""Estimated bytes of such an entry and its task, besides the question and the result."""

MAX_FETCHED_BYTES: Final = 32 * 1024 * 1024
"""Of the values that are fetched on demand."""

MAX_EVICTION_SKIPS: Final = 32
"""Entries with waiters that eviction skips before it lets the cache grow instead."""

WATCH_INDEX: Final = -1
"""An index below every result's: the read returns at once, and starts a server watch."""

FIRST_RETRY: Final = 1.0
MAX_RETRY: Final = 8.0
"""Bounds of the exponential backoff after a failed refresh, in seconds."""

RETRY_INTERVAL: Final = 3.0
"""The most seconds between two attempts to watch a token or a last known answer again."""

MAX_LAG: Final = 2.0
"""Seconds of ``last_contact`` up to which a watched result counts as current: pings take one."""


def watch_age(servers: StatusReader) -> float:
    """Seconds for which watched results may have missed changes; 0 while they are current."""
    contact = servers.last_contact
    return max(servers.disconnected_for, contact if contact > MAX_LAG else 0.0)


def is_outage(servers: StatusReader) -> bool:
    """Whether the agent has had no contact with a leader for longer than a failover takes."""
    return watch_age(servers) > MAX_LAG


class Cached(msgspec.Struct, frozen=True):
    """The result of a cache lookup."""

    answer: Answer
    rests_on: Answer
    """The source result; this one is outdated once that is no longer live."""

    hit: bool
    """Whether it was a cache hit."""

    age: float
    """Seconds since it was last known to be current."""

    known_leader: bool
    last_contact: float

    @property
    def repeats(self) -> bool:
        """Whether the next lookup would return the same."""
        return self.hit and not self.age


class Fetched(msgspec.Struct, frozen=True):
    """A value that is fetched on demand."""

    value: Any
    hit: bool
    age: float


class CacheControl(msgspec.Struct, frozen=True):
    """The ``Cache-Control`` directives of a request. Durations are in seconds."""

    max_age: float | None = None
    must_revalidate: bool = False
    stale_if_error: float = 0.0


class _Entry:
    def __init__(self, now: float, size_bytes: int) -> None:
        self.size_bytes = size_bytes
        """Without its result."""
        self.answer: Answer | None = None
        self.passing: Answer | None = None
        """``answer`` filtered to passing instances; computed on demand."""
        self.passing_rows: PassingRows | None = None
        """The last that were computed, from which the next are derived."""
        self.error: RegistryError | None = None
        """Why the last refresh failed."""
        self.failing_since: float | None = None
        self.used_at = now
        self.changed = asyncio.Event()
        self.waiting = 0
        """Requests blocked on this entry."""
        self.retry_now = asyncio.Event()
        """Set by a request that finds it failing, to cut the backoff short."""
        self.task: asyncio.Task[None] | None = None

    def retry_or_raise(self) -> None:
        """Raise the last refresh's error, unless the result can be served through an outage."""
        if self.error is None:
            return
        if self.answer is None or not isinstance(self.error, NoLeader | Unavailable):
            raise self.error.detached()
        self.retry_now.set()

    def notify(self) -> None:
        """Wake the requests blocked on this entry."""
        changed, self.changed = self.changed, asyncio.Event()
        changed.set()


class Cache:
    """The cache of one agent."""

    def __init__(
        self, servers: StatusReader, runtime: Runtime, *, max_bytes: int = MAX_BYTES
    ) -> None:
        self._servers = servers
        self._clock = runtime.clock
        self._rng = runtime.rng
        self._max_bytes = max_bytes
        self._entry_bytes = 0
        self._results = CachedResults()
        self._entries: OrderedDict[tuple[Question, str], _Entry] = OrderedDict()
        self._fetched: SizedLRU[tuple[float, Any, int]] = SizedLRU(MAX_FETCHED_BYTES, max_age=TTL)
        """When each value was fetched, the value, and its size."""
        self._fetched.within(runtime.caches, "fetched_results")
        self._account = runtime.caches.join("cached_results", self)
        self._owner = AnswerCache(State())
        self.hits = 0
        self.misses = 0

    def __len__(self) -> int:
        return len(self._entries)

    @property
    def size_bytes(self) -> int:
        """The estimated size of the refreshed entries."""
        return self._entry_bytes + self._results.size_bytes

    async def close(self) -> None:
        """Stop all background refreshes."""
        tasks = [entry.task for entry in self._entries.values()]
        for key in tuple(self._entries):
            self._remove(key)
        await cancel_and_wait(*tasks)

    # -- refreshed in the background --------------------------------------------------------------

    async def get(
        self, question: Question, *, token: str = "", index: int = 0, wait: float = 0.0
    ) -> Cached:
        """The cached result of ``question`` for ``token``.

        With an ``index`` it blocks until the result's index exceeds it, for at most ``wait``
        seconds (0: five minutes; capped at ten). An index that goes backwards also ends the wait:
        the servers' state was reset. An outage does not end it.

        Raises:
            RegistryError: nothing is cached, and the read failed.
        """
        whole, only_passing = _unfiltered(question)
        entry = self._entry(whole, token)
        if entry.error is not None:
            entry.retry_now.set()
        waited = is_held = False
        last: Answer | None = None
        until = self._clock.now() + (min(wait, MAX_WAIT) if wait > 0 else DEFAULT_WAIT)
        while entry.answer is None or (index and entry.answer.index <= index):
            entry.retry_or_raise()
            if entry.answer is not None:
                if last and entry.answer.index < last.index:
                    break
                if (
                    last
                    and entry.answer.index == last.index
                    and not entry.answer.has_same_value(last)
                ):
                    break  # the token's permissions have changed
                last = entry.answer
            waited = True
            entry.waiting += 1
            try:
                if not await self._clock.wait(entry.changed, until=until):
                    break
                if last and (new := entry.answer) and new is not last:
                    is_held = (is_held and new.has_same_value(last)) or await self._is_loss(
                        last, new
                    )
                    if is_held:
                        index, until = new.index, min(until, self._clock.now() + GRACE_PERIOD)
            finally:
                entry.waiting -= 1
                entry.used_at = self._clock.now()
        return await self._result(entry, question, only_passing=only_passing, waited=waited)

    async def _result(
        self, entry: _Entry, question: Question, *, only_passing: bool, waited: bool
    ) -> Cached:
        if only_passing and entry.passing is None:
            await self._decode(entry)
        if entry.answer is None:
            raise Unavailable(f"{phrases.RPC_CALL_FAILED}no answer came in time")
        self.misses += waited
        self.hits += not waited
        age = self._age(entry)
        return Cached(
            answer=self._passing(entry, question) if only_passing else entry.answer,
            rests_on=entry.answer,
            hit=not waited,
            age=age,
            known_leader=self._servers.known_leader,
            last_contact=max(age, self._servers.last_contact),
        )

    async def _is_loss(self, before: Answer, after: Answer) -> bool:
        read = self._servers.read
        return looks_like_loss(before, after) and await is_confirmed_loss(before, after, read)

    def _entry(self, question: Question, token: str) -> _Entry:
        key = (question, token)
        now = self._clock.now()
        entry = self._entries.get(key)
        if entry is None:
            entry = self._entries[key] = _Entry(now, ENTRY_BYTES + length_of(question) + len(token))
            self._entry_bytes += entry.size_bytes
            self._evict(keep=entry)
            refreshing = self._refresh(key, entry)
            entry.task = asyncio.get_running_loop().create_task(refreshing)
        entry.used_at = now
        self._entries.move_to_end(key)
        return entry

    def _age(self, entry: _Entry) -> float:
        failing = entry.failing_since
        own = 0.0 if failing is None else self._clock.now() - failing
        return max(own, watch_age(self._servers))

    async def _decode(self, entry: _Entry) -> None:
        """Decode the changed rows in batches, so that filtering them does not stall the loop."""
        rows = entry.answer.rows if entry.answer is not None else None
        seen = entry.passing_rows.source if entry.passing_rows else RowList()
        changes = rows.changes_since(seen) if rows else {}
        for count, row in enumerate(filter(None, changes.values()), 1):
            row.value  # noqa: B018 - the row keeps it
            if count % BATCH == 0:
                await self._clock.sleep(0)
        if entry.answer is None:  # the token was denied meanwhile
            entry.retry_or_raise()

    def _passing(self, entry: _Entry, question: Question) -> Answer:
        """The entry's result filtered to passing instances; Consul's agent also filters locally."""
        whole = entry.answer
        assert whole is not None
        if entry.passing is None:
            if whole.rows is None:
                picked = list(filter(is_passing, whole.value))
                entry.passing = Answer(question, picked, whole.index, set(), self._owner)
                entry.passing.weight = whole.weight
            else:
                entry.passing_rows = self._results.passing(whole, whole.rows, entry.passing_rows)
                shared = entry.passing_rows.shared
                entry.passing = RowAnswer(question, shared, whole.index, set(), self._owner)
            entry.passing.filtered = whole.filtered
            entry.passing.live = False  # nothing would invalidate it
        return entry.passing

    async def _refresh(self, key: tuple[Question, str], entry: _Entry) -> None:
        """Refresh one entry until it has been unused for ``TTL``."""
        index, backoff = WATCH_INDEX, Backoff(FIRST_RETRY, MAX_RETRY)
        clock, servers = self._clock, self._servers
        while True:
            try:
                answer = await servers.read(key[0], mode="stale", index=index, wait=MAX_WAIT)
            except Exception as error:  # noqa: BLE001 - a dead task would leave the entry frozen
                # a copy: the traceback refers to this frame, and so to the entry
                entry.error = (
                    error.detached()
                    if isinstance(error, RegistryError)
                    else Unavailable(repr(error))
                )
                # a denied token gets no stale results either
                if entry.answer is None or isinstance(error, PermissionDenied):
                    self._remove(key)
                    entry.answer = entry.passing = None
                    entry.notify()
                    return
                if entry.failing_since is None:
                    entry.failing_since = clock.now() - watch_age(servers)
                    log.warning("cache refresh failed", error=str(error))
                entry.notify()
                await self._back_off(entry, backoff.next())
                index = WATCH_INDEX
                continue
            backoff.reset()
            entry.error = entry.failing_since = None
            if answer is not entry.answer:
                self._results.replace(entry.answer, answer)
                entry.answer, entry.passing = answer, None
                entry.notify()
                self._evict(keep=entry)
            index = max(answer.index, 1)
            if answer.live:
                answer.was_read = False
                await is_invalidated(answer, clock, until=clock.now() + MAX_WAIT)
                index = WATCH_INDEX
                if answer.was_read:  # also used by the fast path
                    entry.used_at = clock.now()
                    answer.was_read = False
            if _has_expired(entry, answer, now=clock.now()):
                self._remove(key)
                return

    async def _back_off(self, entry: _Entry, delay: float) -> None:
        """Wait about ``delay`` seconds, or only the first retry's if a request wants the entry."""
        jitter = self._rng.uniform(0.75, 1.25)
        until = self._clock.now() + delay * jitter
        entry.retry_now.clear()
        await self._clock.sleep(FIRST_RETRY * jitter)
        await self._clock.wait(entry.retry_now, until=until)

    def _evict(self, keep: _Entry) -> None:
        self.trim(min(self._max_bytes, self._account.limit(self.size_bytes)), keep)

    def expire(self) -> None:
        """Nothing: the task of each entry ends it."""

    def trim(self, max_bytes: int, keep: _Entry | None = None) -> None:
        """Evict the least recently used entries over the limit, except those with waiters."""
        skips = min(MAX_EVICTION_SKIPS, len(self._entries))
        while self.size_bytes > max_bytes and skips:
            key, oldest = next(iter(self._entries.items()))
            if oldest.waiting or oldest is keep:
                self._entries.move_to_end(key)
                skips -= 1
                continue
            self._remove(key)
            if oldest.task is not None:
                oldest.task.cancel()

    def _remove(self, key: tuple[Question, str]) -> None:
        entry = self._entries.pop(key)
        self._entry_bytes -= entry.size_bytes
        self._results.replace(entry.answer, None)

    # -- fetched when it is too old ---------------------------------------------------------------

    async def fetch(
        self,
        key: Hashable,
        fetch: Callable[[], Awaitable[Any]],
        terms: CacheControl,
        size_of: Callable[[Any], int] = lambda _: 0,
    ) -> Fetched:
        """The value for ``key``; fetched again if the cached one is older than ``terms`` allow.

        ``size_of`` estimates the bytes of a value that can be large.

        Raises:
            RegistryError: the fetch failed, and ``terms`` do not allow the stale value.
        """
        now = self._clock.now()
        known = self._fetched.get(key)
        if known is not None and now - known[0] > TTL:
            known = None
        if known is not None:
            age = now - known[0]
            self._fetched.put(key, known, known[2])
            limit = 0.0 if terms.must_revalidate else terms.max_age
            if limit is None or (limit > 0 and age <= limit):
                self.hits += 1
                return Fetched(known[1], hit=True, age=age)
        self.misses += 1
        try:
            value = await fetch()
        except RegistryError:
            if known is None or now - known[0] > terms.stale_if_error:
                raise
            return Fetched(known[1], hit=False, age=now - known[0])
        size = ENTRY_BYTES + length_of(key) + size_of(value)
        self._fetched.put(key, (now, value, size), size)
        return Fetched(value, hit=False, age=0.0)


def _has_expired(entry: _Entry, answer: Answer, *, now: float) -> bool:
    idle = now - entry.used_at
    return not entry.waiting and idle > EMPTY_TTL and (idle > TTL or is_empty(answer))


def _unfiltered(question: Question) -> tuple[Question, bool]:
    """The query to cache for ``question``, and whether only passing instances are wanted."""
    if isinstance(question, WithToken):
        inner, only_passing = _unfiltered(question.question)
        return msgspec.structs.replace(question, question=inner), only_passing
    if isinstance(question, ServiceHealth) and question.passing:
        return msgspec.structs.replace(question, passing=False), True
    if isinstance(question, Filtered):
        inner, only_passing = _unfiltered(question.question)
        return (Filtered(inner, question.expression), True) if only_passing else (question, False)
    return question, False
