"""The last known answers: what a token has recently read, for its use during an outage.

A copy is the very answer that a subscription or the local state has, and shares its watch. Unlike
an entry of :mod:`.cache`, it can decide who gets access, so it has stricter rules.

Invariants
    I1  Only a token's own successful read creates a copy, and only that token gets it. The CA
        roots are public, so all callers share one copy of them, which is never idle.
    I2  A copy from this datacenter follows every change, also while nobody reads it, or is dropped.
    I3  It goes back to a lower index only if a leader confirms that: a server can lag.
    I4  A copy is of use only while the record of its token (:mod:`.acl.cache`) is valid.
    I5  Serving a copy does not lower its age.
    I6  An implicit copy, which only stale reads have used, never takes the place of another kind.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush
from math import inf
from typing import Final, NamedTuple

import structlog

from lictor.registry.backend.interface import Backend
from lictor.registry.errors import (
    NoLeader,
    Overloaded,
    RegistryError,
    Unavailable,
)
from lictor.registry.model.questions.base import Mode, Question, length_of
from lictor.registry.model.questions.mesh import ReadCARoots
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.blocking import MAX_WAIT, is_invalidated
from lictor.registry.rpc.protocol import Area
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .acl.cache import ACLCache
from .cache import (
    ENTRY_BYTES,
    MAX_EVICTION_SKIPS,
    RETRY_INTERVAL,
    TTL,
    WATCH_INDEX,
    is_outage,
    watch_age,
)
from .cached_results import CachedResults, size_of

log = structlog.get_logger("cache")

IDLE_TIMEOUT: Final = 300.0
"""Seconds after which an unread copy is dropped. During an outage it stays for ``TTL``."""

MAX_BYTES: Final = 48 * 1024 * 1024
"""With the agent cache, less than a client agent allows for the subscriptions that both hold."""


class Key(NamedTuple):
    """What a copy answers."""

    datacenter: str
    question: Question
    """Without its token."""


@dataclass(slots=True)
class _Copy:
    answer: Answer
    confirmed_at: float
    """When it was certainly current."""
    used_at: float
    unwatched_since: float = -inf
    """Since when it may have missed changes; infinite while its watch works."""
    task: asyncio.Task[None] | None = None


@dataclass(slots=True)
class _Token:
    copies: OrderedDict[Key, _Copy] = field(default_factory=OrderedDict)
    """The least recently used first."""
    implicit: dict[Key, None] = field(default_factory=dict)
    """The keys of the implicit copies, oldest first."""


class LastKnown:
    """The copies of one agent. Without ACLs, ``acls`` is ``None`` and every secret is empty."""

    def __init__(
        self, servers: Backend, runtime: Runtime, *, datacenter: str, acls: ACLCache | None
    ) -> None:
        self._servers = servers
        self._clock = runtime.clock
        self._rng = runtime.rng
        self._datacenter = datacenter
        self._acls = acls
        self._roots = Key(datacenter, ReadCARoots())
        self._reading_roots: asyncio.Task[None] | None = None
        self._tokens: dict[str, _Token] = {}
        self._largest = _Token()
        """About the one with the most implicit copies."""
        self._results = CachedResults()
        self._entry_bytes = 0
        self._tasks = TaskSet()
        self._recovered = asyncio.Event()
        self._account = runtime.caches.join("last_known", self)
        self.areas: Sequence[Area] = ()
        """The datacenters, which every caller may list."""
        if acls is not None:
            acls.on_change = self._token_changed

    @property
    def size_bytes(self) -> int:
        """The estimated size of the copies."""
        return self._entry_bytes + self._results.size_bytes

    @property
    def is_outage(self) -> bool:
        """See :func:`is_outage`."""
        return is_outage(self._servers)

    async def close(self) -> None:
        """End the watches."""
        await cancel_and_wait(*self._tasks)

    def keep(
        self,
        secret: str,
        key: Key,
        answer: Answer,
        *,
        confirmed_at: float,
        is_implicit: bool = False,
    ) -> None:
        """Note that the token ``secret`` was given ``answer``, as of ``confirmed_at`` or later."""
        secret = "" if key == self._roots else secret
        now, is_local = self._clock.now(), key.datacenter == self._datacenter
        token = self._tokens.get(secret)
        copy = None if token is None else token.copies.get(key)
        if copy is None and is_implicit and not self._admits(token, key, answer):
            return
        token = token or self._tokens.setdefault(secret, _Token())
        if self._acls is not None and key != self._roots:
            self._acls.follow(secret)
        if not is_implicit:
            token.implicit.pop(key, None)
        if copy is None:
            if is_implicit:
                token.implicit[key] = None
                self._largest = max(self._largest, token, key=lambda it: len(it.implicit))
            copy = token.copies[key] = _Copy(answer, confirmed_at, now)
            self._entry_bytes += ENTRY_BYTES + length_of(key.question)
            self._results.replace(None, answer)
            if is_local:
                copy.task = self._tasks.start(self._follow_copy(secret, key, copy))
            limit = self._limit()
            (self._trim_implicit if is_implicit else self.trim)(limit)
            if self.size_bytes > limit:  # requests wait on the copies that would have made room
                self.discard(secret, key)
            return
        if answer.index > copy.answer.index or not is_local:
            self._replace(copy, answer)
        copy.confirmed_at = max(copy.confirmed_at, confirmed_at)
        copy.used_at = max(copy.used_at, now)
        token.copies.move_to_end(key)
        if is_local and not is_implicit and copy.unwatched_since < now:
            self._recovered.set()
            self._recovered = asyncio.Event()

    def extend(self, secret: str, key: Key, *, until: float) -> bool:
        """Whether a copy exists. If so, it outlasts a wait up to ``until`` and a pause after it."""
        token = self._tokens.get("" if key == self._roots else secret)
        if token is None or (copy := token.copies.get(key)) is None:
            return False
        copy.used_at = max(copy.used_at, self._clock.now(), until - IDLE_TIMEOUT / 2)
        return True

    def find(self, secret: str, key: Key) -> tuple[Answer, float] | None:
        """The copy that the token ``secret`` may have now, and its age in seconds."""
        is_public = key == self._roots
        token, now = self._tokens.get("" if is_public else secret), self._clock.now()
        if token is None or (copy := token.copies.get(key)) is None:
            return None
        acls = None if is_public else self._acls
        if acls is not None and (acls.denies_in_outage or not acls.is_valid(secret)):
            return None
        copy.used_at = max(copy.used_at, now)
        unwatched_for = max(now - copy.unwatched_since, watch_age(self._servers))
        return copy.answer, min(now - copy.confirmed_at, unwatched_for)

    def discard(self, secret: str, key: Key) -> None:
        """Drop a copy, if it exists."""
        token = self._tokens.get(secret)
        if token is None or (copy := token.copies.pop(key, None)) is None:
            return
        self._entry_bytes -= ENTRY_BYTES + length_of(key.question)
        self._results.replace(copy.answer, None)
        if copy.task is not None:
            copy.task.cancel()
        token.implicit.pop(key, None)
        if not token.copies:
            del self._tokens[secret]

    def expire(self) -> None:
        """Drop the copies that are no longer read."""
        oldest = self._clock.now() - (TTL if self.is_outage else IDLE_TIMEOUT)
        for secret, token in list(self._tokens.items()):
            for key, copy in list(token.copies.items()):
                is_idle = copy.used_at < oldest and key != self._roots
                if is_idle and (key in token.implicit or not _is_awaited(copy)):
                    self.discard(secret, key)

    def trim(self, max_bytes: int) -> None:
        """Evict from the token with the most copies, except those on which a request waits."""
        self._trim_implicit(max_bytes)
        skips = MAX_EVICTION_SKIPS
        while self.size_bytes > max_bytes and self._entry_bytes and skips:
            secret, token = max(self._tokens.items(), key=lambda each: len(each[1].copies))
            key, copy = next(iter(token.copies.items()))
            if _is_awaited(copy):
                token.copies.move_to_end(key)
                skips -= 1
            else:
                self.discard(secret, key)

    def _trim_implicit(self, max_bytes: int) -> None:
        """Evict the newest of the tokens with the most, so that lasting watchers keep theirs."""
        if self.size_bytes <= max_bytes:
            return
        holders = [
            (-len(it.implicit), secret) for secret, it in self._tokens.items() if it.implicit
        ]
        heapify(holders)
        while holders and self.size_bytes > max_bytes:
            _, secret = heappop(holders)
            implicit = self._tokens[secret].implicit
            self.discard(secret, next(reversed(implicit)))
            if implicit:
                heappush(holders, (-len(implicit), secret))
        if holders:
            self._largest = self._tokens[holders[0][1]]

    def _admits(self, token: _Token | None, key: Key, answer: Answer) -> bool:
        """Whether a new implicit copy fits, or may displace those of a token that has more."""
        size, limit = ENTRY_BYTES + length_of(key.question) + size_of(answer), self._limit()
        if self.size_bytes + size <= limit:
            return True
        own = 0 if token is None else len(token.implicit)
        return size <= limit // 2 and own + 1 < len(self._largest.implicit)

    def _limit(self) -> int:
        return min(MAX_BYTES, self._account.limit(self.size_bytes))

    def _replace(self, copy: _Copy, answer: Answer) -> None:
        self._results.replace(copy.answer, answer)
        copy.answer = answer

    def _token_changed(self, secret: str) -> None:
        """Drop its copies from other datacenters, which no watch filters again; all if it ended."""
        has_ended = self._acls is not None and secret in self._acls.ended
        for key in list(self._tokens[secret].copies) if secret in self._tokens else ():
            if has_ended or key.datacenter != self._datacenter:
                self.discard(secret, key)

    # -- watches -----------------------------------------------------------------------------------

    def follow_roots(self) -> None:
        """Get a copy of the CA roots in the background, if there is none."""
        is_reading = self._reading_roots is not None and not self._reading_roots.done()
        if not is_reading and self.find("", self._roots) is None:
            self._reading_roots = self._tasks.start(self._read_roots())

    async def _read_roots(self) -> None:
        began = self._clock.now()
        try:
            answer = await self._servers.with_token("").read(self._roots.question)
        except RegistryError as error:
            log.debug("ca roots not read", error=str(error))
        else:
            self.keep("", self._roots, answer, confirmed_at=began)

    async def _follow_copy(self, secret: str, key: Key, copy: _Copy) -> None:
        servers = self._servers.with_token(secret)
        try:
            await self._follow(servers, key.question, copy)
        except RegistryError as error:
            log.debug("last known answer dropped", error=str(error))
        finally:
            copy.task = None
            if (token := self._tokens.get(secret)) and token.copies.get(key) is copy:
                self.discard(secret, key)

    async def _follow(self, servers: Backend, question: Question, copy: _Copy) -> None:
        """Keep ``copy`` current. Raises what is not an outage."""
        clock, index = self._clock, WATCH_INDEX
        mode: Mode = "default"  # at first, because a follower may not have a new token yet
        while True:
            try:
                answer = await servers.read(question, mode=mode, index=index, wait=MAX_WAIT)
            except (NoLeader, Unavailable, Overloaded) as error:
                age = watch_age(servers)
                if isinstance(error, Overloaded) and not age:
                    raise
                copy.unwatched_since = min(copy.unwatched_since, clock.now() - age)
                pause = RETRY_INTERVAL * self._rng.uniform(0.5, 1.0)
                await clock.wait(self._recovered, until=clock.now() + pause)
                mode, index = "stale", WATCH_INDEX
                continue
            if mode == "stale" and answer.index < copy.answer.index:  # I3
                mode, index = "default", WATCH_INDEX
                continue
            self._replace(copy, answer)
            copy.unwatched_since, mode = inf, "stale"
            index = WATCH_INDEX if answer.live else max(answer.index, 1)
            if answer.live:
                await is_invalidated(answer, clock, until=clock.now() + MAX_WAIT)


def _is_awaited(copy: _Copy) -> bool:
    return copy.answer.watchers > 1  # one is its own watch
