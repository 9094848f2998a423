"""The response cache: the encoded responses of repeated reads.

The key is what a read depends on: its target, the headers in ``headers.VARY``, and the caller's
authorizer. Tokens with the same permissions share entries. Where the authorizer is not known
without an RPC, as on a client agent, the token itself takes its place.

Invariants
    I1  An entry is served only while its answer is live, which ends when its data or the ACL
        records of the token that read it change.
    I2  It is served at once only if its consistency mode needs no confirmation. Otherwise it is
        looked up again, token included, after a confirmation that began after the request.
    I3  Every hit is charged to the rate limit; over the limit, nothing is served from here.
    I4  A hit has the index that an evaluation for the caller's own token would give.
"""

from __future__ import annotations

import asyncio
import re
from collections import OrderedDict
from collections.abc import Hashable
from math import inf
from typing import Final, Literal

import msgspec

from lictor.registry.agent.acl.tokens import AgentTokens
from lictor.registry.agent.cache import watch_age
from lictor.registry.agent.last_known import IDLE_TIMEOUT
from lictor.registry.backend.distance import LeaderDistance
from lictor.registry.backend.interface import LocalReader
from lictor.registry.errors import RegistryError
from lictor.registry.http.routing.message import Message
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import Wire, contact_lines
from lictor.registry.limits.rate_limits import RateLimiter
from lictor.registry.model.questions.wrappers import WithToken
from lictor.registry.queries.answer import Answer
from lictor.runtime.cache_budget import CacheBudget
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import cancel_and_wait

MAX_KEY: Final = 2048
"""The most characters of a cacheable target, token and headers together."""

MAX_ENTRIES: Final = 20_000
MAX_BYTES: Final = 64 * 1024 * 1024
"""Of keys and responses together."""

ENTRY_BYTES: Final = 600
"""Estimated bytes of an entry besides its key and response."""

CONFIRM_TIMEOUT: Final = 0.25
"""Seconds to wait for a confirmation before the request is handled as a miss."""

MEASURE_INTERVAL: Final = 1.0
"""Seconds between the confirmations that show whether the leader is still distant."""

CONTACT: Final = re.compile(rb"(?<=\n)X-Consul-Knownleader: \w+\r\nX-Consul-Lastcontact: \d+\r\n")
_INDEX: Final = re.compile(rb"(?<=\nX-Consul-Index: )\d+")

Freshness = Literal["default", "stale", "cached"]
"""An entry's consistency mode: the leader's result, any server's, or the last one received."""


class _Entry(msgspec.Struct):
    answer: Answer
    wire: Wire
    freshness: Freshness
    size: int
    expires_at: float = inf
    data_index: int = 0
    around_index: tuple[bytes, bytes] | None = None
    """The head before and after its index, if that differs between the entry's tokens."""


class ResponseCache:
    """The cached responses of one HTTP server. ``tokens`` is ``None`` if ACLs are disabled."""

    def __init__(
        self,
        servers: LocalReader,
        clock: Clock,
        *,
        tokens: AgentTokens | None = None,
        limiter: RateLimiter | None = None,
        budget: CacheBudget | None = None,
        max_entries: int = MAX_ENTRIES,
        max_bytes: int = MAX_BYTES,
    ) -> None:
        self._servers = servers
        self._clock = clock
        self._tokens = tokens
        self._limiter = limiter or RateLimiter(clock)
        self._max_entries = max_entries
        self._max_bytes = max_bytes
        self._entries: OrderedDict[tuple[Hashable, ...], _Entry] = OrderedDict()
        self.targets: dict[Hashable, int] = {}
        """The number of entries of each target, so that most misses need no :meth:`find`."""
        self._next_round: asyncio.Future[bool] | None = None
        self._confirming: asyncio.Task[None] | None = None
        self.size_bytes = 0
        self._distance = LeaderDistance()
        self.hits = 0
        self._account = (budget or CacheBudget()).join("http_responses", self)

    def __len__(self) -> int:
        return len(self._entries)

    def find(self, sent: Message) -> Wire | asyncio.Future[bool] | None:
        """The response to ``sent``, if one is cached and fresh.

        A future says whether the servers confirmed it; then call :meth:`find_confirmed`.
        """
        if sent.method != "GET":
            return None
        key, acl_index = self._key(sent)
        entry = self._live_entry(key)
        if entry is None:
            return None
        servers, mode = self._servers, entry.freshness
        if mode != "default" and (
            not servers.may_be_stale() or (mode == "cached" and watch_age(servers))
        ):
            return None
        needs_round = mode == "default" and not servers.may_answer()
        if needs_round and self._skips_round():
            return None
        if self._limiter.enabled and not self._limiter.try_admit("read"):
            return None
        return self._join_round() if needs_round else self._hit(entry, acl_index)

    def _skips_round(self) -> bool:
        """Whether a default read is faster without the cache, because the leader is far.

        A hit waits for the round under way, and needs another if its answer changes.
        """
        distance, now = self._distance, self._clock.now()
        distance.count_read(now)
        if distance.is_far and now > distance.measured_at + MEASURE_INTERVAL:
            self._join_round()
        return distance.is_far

    def find_confirmed(self, sent: Message) -> Wire | None:
        """The response to ``sent``, if it is still cached after its confirmation."""
        key, acl_index = self._key(sent)
        entry = self._live_entry(key)
        return None if entry is None else self._hit(entry, acl_index)

    def record(self, request: Request, answer: Answer, wire: Wire, freshness: Freshness) -> None:
        """Cache ``wire`` as the response to ``request`` for as long as ``answer`` is live."""
        sent, question = request.sent, answer.question
        if not answer.live or sent.method != "GET" or request.uses_token:
            return
        secret = request.sent_token or (self._tokens.default if self._tokens else "")
        if isinstance(question, WithToken) and question.secret != secret:
            return  # the agent's default token has changed meanwhile
        key, acl_index = self._key(sent)
        key_size = len(sent.target) + len(sent.head.vary) + len(sent.head.token)
        size = ENTRY_BYTES + key_size + len(wire.head) + len(wire.tail) + len(wire.body)
        limit = min(self._max_bytes, self._account.limit(self.size_bytes))
        if key_size > MAX_KEY or size > limit // 8:
            return
        self._forget(key)
        entry = self._entries[key] = _Entry(answer, wire, freshness, size)
        if freshness != "default" and not request.context.config.server:
            # only a miss tells the last known answers that they are still read
            entry.expires_at = self._clock.now() + IDLE_TIMEOUT / 2
        is_shared = acl_index and not request.query.get("token")
        if is_shared and answer.data_index is not None and (found := _INDEX.search(wire.head)):
            entry.data_index = answer.data_index
            entry.around_index = wire.head[: found.start()], wire.head[found.end() :]
        self.targets[sent.target] = self.targets.get(sent.target, 0) + 1
        self.size_bytes += size
        self.trim(limit)

    def trim(self, max_bytes: int) -> None:
        """Evict the oldest entries down to ``max_bytes``."""
        while len(self._entries) > self._max_entries or self.size_bytes > max_bytes:
            self._forget(next(iter(self._entries)))

    def expire(self) -> None:
        """Drop the invalid entries, which would keep their answers and authorizers in memory."""
        now = self._clock.now()
        for key in [
            key for key, it in self._entries.items() if not it.answer.live or it.expires_at <= now
        ]:
            self._forget(key)

    async def close(self) -> None:
        """Report a miss to every waiting request."""
        await cancel_and_wait(self._confirming)
        if self._next_round is not None:
            self._next_round.set_result(False)
            self._next_round = None

    def _key(self, sent: Message) -> tuple[tuple[Hashable, ...], int]:
        """The key, and the index of the caller's ACL records if other tokens share it, else 0.

        A ``?token`` is part of the target, and takes precedence over the caller named here.
        """
        caller: Hashable = None
        acl_index = 0
        if self._tokens is not None:
            secret = sent.head.token or self._tokens.default
            caller, acl_index = self._servers.authorizer_of(secret) or (secret, 0)
        return (sent.target, caller, sent.head.vary), acl_index

    def _live_entry(self, key: tuple[Hashable, ...]) -> _Entry | None:
        entry = self._entries.get(key)
        if entry is None or entry.answer.live:
            return entry
        self._forget(key)
        return None

    def _hit(self, entry: _Entry, acl_index: int) -> Wire:
        self.hits += 1
        entry.answer.was_read = True
        wire, around = entry.wire, entry.around_index
        if around and (index := max(entry.data_index, acl_index)) != entry.answer.index:  # I4
            head = b"%b%d%b" % (around[0], index, around[1])
            wire = Wire(head, wire.tail, wire.body, wire.status)
        if entry.freshness == "default":
            return wire
        lines = contact_lines(self._servers.known_leader, self._servers.last_contact)
        return Wire(CONTACT.sub(lines, wire.head, 1), wire.tail, wire.body, wire.status)

    def _forget(self, key: tuple[Hashable, ...]) -> None:
        entry = self._entries.pop(key, None)
        if entry is not None:
            self.size_bytes -= entry.size
            if others := self.targets.pop(key[0]) - 1:
                self.targets[key[0]] = others

    def _join_round(self) -> asyncio.Future[bool]:
        """The next confirmation, which concurrent requests share."""
        if self._next_round is None:
            loop = asyncio.get_running_loop()
            self._next_round = loop.create_future()
            if self._confirming is None:
                self._confirming = loop.create_task(self._confirm_rounds())
        return self._next_round

    async def _confirm_rounds(self) -> None:
        try:
            while (current := self._next_round) is not None:
                self._next_round, confirmed = None, False
                try:
                    confirmed = await self._is_confirmed()
                finally:
                    current.set_result(confirmed)
        finally:
            self._confirming = None

    async def _is_confirmed(self) -> bool:
        """Whether live answers are confirmed fresh within the timeout."""
        done = asyncio.Event()

        async def confirm() -> bool:
            try:
                await self._servers.confirm()
            except RegistryError:
                return False  # each request then reads for itself, and reports the error
            finally:
                done.set()
            return True

        task = asyncio.get_running_loop().create_task(confirm())
        began = self._clock.now()
        try:
            is_done = await self._clock.wait(done, until=began + CONFIRM_TIMEOUT)
            if not is_done or task.result():  # an error says nothing about the distance
                self._distance.record(began=began, now=self._clock.now())
            return is_done and task.result()
        finally:
            task.cancel()
