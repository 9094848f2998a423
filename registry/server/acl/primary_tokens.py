"""Resolves, on every server of a secondary datacenter, the tokens that only the primary knows.

Invariants
    I1  Whenever a cached token changes, gets stale or is evicted, its topic is touched. So no
        answer outlives the token that it was evaluated for.
    I2  A secret has at most one lookup in progress.
    I3  Only a primary that does not answer is down. A caller cannot bring about the down policy
        with a secret that cannot be sent, or by exceeding a limit.
    I4  A changed token is used only after the change has an index in the local log, unless that
        cannot be written.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from math import inf
from typing import Final
from weakref import WeakValueDictionary
from zlib import crc32

import structlog

from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.compat.encoding import pack
from lictor.registry.errors import Overloaded, RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.limits.callers import SOURCE
from lictor.registry.model.acl import ANONYMOUS_SECRET, ResolvedToken, secret_digest
from lictor.registry.model.commands.acl import DeleteToken, SetToken
from lictor.registry.model.commands.federation import SetTokenVersion
from lictor.registry.model.operator.tokens import LogOut
from lictor.registry.model.questions.acl import ResolveToken
from lictor.registry.model.questions.base import Question
from lictor.registry.model.replication import TokenVersion
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.token_lookup import accessor_of, remote_tokens
from lictor.registry.rpc.codec import can_ask
from lictor.registry.rpc.protocol import AuthenticatableCall, Operate, Write
from lictor.registry.rpc.timeouts import within
from lictor.registry.server.federation.primary import Primary
from lictor.registry.state.remote_tokens import OUTAGE, RemoteToken, RemoteTokens, topic_of
from lictor.runtime.backoff import backoff_delay
from lictor.runtime.cache_budget import CacheBudget
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import TaskSet, cancel_and_wait, shield

log = structlog.get_logger("acl")

MAX_TOKENS: Final = 16_384
"""Cached tokens, besides those that a watch depends on."""

TOKEN_BYTES: Final = 1500
"""Estimated bytes of a cached token and its timers, beyond its encoded size."""

MAX_LOOKUPS: Final = 32
"""In progress for one client address, and in the background. Further ones wait for their turn."""

MAX_SECRET: Final = 4096
"""Characters. A longer secret is unknown without a lookup."""

MIN_TTL: Final = 1.0
"""Seconds for which any answer is used; also the TTL of an unknown secret."""

REFRESH_AT: Final = 0.8
"""The part of its TTL after which a token in use is looked up again, so that nobody has to wait."""

LOOKUP_TIMEOUT: Final = 4.0
"""Seconds: longer than an election in the primary, shorter than a watch may take to evaluate."""

RECORD_TIMEOUT: Final = 1.0
"""Seconds that a lookup waits for its token's version to be written. The next one tries again."""

PROBE_INTERVALS: Final = (0.05, 1.0)
"""The least and most seconds between two attempts to reach a primary that is down."""

BACKGROUND: Final = "background"
"""In place of a client address."""


class PrimaryTokens:
    """Fills the state's :class:`RemoteTokens`, and ends their TTLs."""

    def __init__(
        self,
        machine: FSM,
        clock: Clock,
        primary: Primary,
        *,
        budget: CacheBudget,
        ttl: float,
        down_policy: str,
        record: Callable[[SetTokenVersion, str], Awaitable[None]],
    ) -> None:
        """``record`` has the version of a secret written, and applied on this server."""
        self._record = record
        self._machine = machine
        self._clock = clock
        self.primary = primary
        self._ttl = max(ttl, MIN_TTL)
        self._cache = RemoteTokens(primary.datacenter, down_policy, clock.now)
        self._lookups: dict[str, asyncio.Task[Overloaded | None]] = {}
        self._turns: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._timers: dict[str, list[asyncio.TimerHandle]] = {}
        self._tasks = TaskSet()
        self.size_bytes = 0
        self._account = budget.join("primary_tokens", self)
        machine.use_remote_tokens(self._cache)

    async def close(self) -> None:
        """End the lookups and the timers."""
        await cancel_and_wait(*self._tasks, *self._lookups.values())
        for digest in list(self._timers):
            self._cancel_timers(digest)

    async def retire(self) -> None:
        """Close once the requests that wait for the former primary have their answers."""
        self._cache.is_down = True  # no further lookup begins
        try:
            await self._clock.sleep(2 * LOOKUP_TIMEOUT)
        finally:
            await self.close()

    async def resolve(self, secret: str) -> None:
        """Return when a query for ``secret`` can be evaluated, if need be by the down policy.

        Raises:
            Overloaded: the primary or the connection to it is.
        """
        cached = self._cache.known.get(secret_digest(secret))
        is_async = self._cache.down_policy == "async-cache"
        if is_async and cached is not None and cached.resolved.token and not cached.is_fresh:
            cached.is_fresh = True
            self._tasks.start(self._refresh(secret, cached, is_due=True))
        else:
            await self._look_up(secret, SOURCE.get()[1])

    async def renew(self, secret: str) -> None:
        """Ask the primary now, unless it is down; raises as :meth:`resolve`."""
        await self._look_up(secret, SOURCE.get()[1], again=True)

    async def identify(self, secrets: Iterable[str]) -> None:
        """Try to learn the accessor IDs of ``secrets``."""
        state = self._machine.state
        if remote_tokens(state) is None:
            return

        async def attempt(secret: str) -> None:
            with suppress(Overloaded):  # it counts as unknown
                await self._look_up(secret, SOURCE.get()[1])

        new = [each for each in dict.fromkeys(secrets) if each and not accessor_of(state, each)]
        await asyncio.gather(*map(attempt, new))

    def note_written(self, call: AuthenticatableCall) -> None:
        """Forget the token that ``call`` has just changed in the primary."""
        command = call.command if isinstance(call, Write) else None
        if isinstance(call, Operate) and isinstance(call.order, LogOut):
            accessor = accessor_of(self._machine.state, call.order.secret)
        elif isinstance(command, DeleteToken):
            accessor = command.accessor
        elif isinstance(command, SetToken) and command.exists:
            accessor = command.token.accessor_id
        else:
            return
        for digest, cached in list(self._cache.known.items()):
            if (token := cached.resolved.token) and token.accessor_id == accessor:
                self._forget(digest)

    # -- lookups -----------------------------------------------------------------------------------

    async def _look_up(self, secret: str, address: str, *, again: bool = False) -> None:
        digest = secret_digest(secret)
        if digest not in self._lookups:
            turns = self._turns.setdefault(address, asyncio.Semaphore(MAX_LOOKUPS))
            await turns.acquire()
            if digest in self._lookups or self._cache.is_down or (not again and self._has(digest)):
                turns.release()
            else:  # it keeps its turn even if the caller gives up
                task = asyncio.get_running_loop().create_task(self._fetch(secret, digest))
                task.add_done_callback(lambda _: turns.release())
                self._lookups[digest] = task
        if digest in self._lookups and (error := await shield(self._lookups[digest])):
            raise Overloaded(str(error))

    def _has(self, digest: str) -> bool:
        cached = self._cache.known.get(digest)
        versions = self._machine.state.token_versions
        return cached.is_current(versions) if cached else self._cache.is_unknown(digest)

    async def _fetch(self, secret: str, digest: str) -> Overloaded | None:
        try:
            asked_at = self._machine.state.index
            resolved, index = await self._ask(secret)
            await self._record_change(secret, resolved, index)
            self._store(secret, digest, resolved)
            if cached := self._cache.known.get(digest):
                cached.asked_at, cached.primary_index = asked_at, index
        except Overloaded as error:  # I3
            return error
        except RegistryError as error:
            self._begin_outage(error)
        finally:
            del self._lookups[digest]
        return None

    async def _record_change(self, secret: str, resolved: ResolvedToken, index: int) -> None:
        """Write the version of a token that has changed in a way that is not replicated (I4)."""
        state, token = self._machine.state, resolved.token
        if token is None:
            return
        cursor = state.cursors.rows.get("acl")
        if cursor and cursor.identity == resolved.identity and index <= cursor.index:
            index = max(token.modify_index, cursor.restored_at)
        version = TokenVersion(accessor=token.accessor_id, identity=resolved.identity, index=index)
        if index > token.create_index and not self._is_recorded(version):
            try:
                await within(self._clock, RECORD_TIMEOUT, self._write_version(version, secret))
            except RegistryError as error:  # the change applies all the same
                log.debug("token version not recorded", accessor=version.accessor, error=str(error))

    async def _write_version(self, version: TokenVersion, secret: str) -> None:
        await self._record(SetTokenVersion(version), secret)
        if not self._is_recorded(version):  # the leader's lookup had begun before the change
            await self._record(SetTokenVersion(version), secret)

    def _is_recorded(self, version: TokenVersion) -> bool:
        return not version.supersedes(self._machine.state.token_versions.rows.get(version.accessor))

    async def _ask(self, secret: str) -> tuple[ResolvedToken, int]:
        """The primary's answer, and its index there."""
        cursor = self._machine.state.cursors.rows.get("acl")
        identity, index = (cursor.identity, cursor.index) if cursor else ("", 0)
        question = ResolveToken(secret, identity, index)
        if len(secret) > MAX_SECRET or not can_ask(question):  # I3
            return ResolvedToken(identity=identity), 0
        answer = await self._read(question)
        return answer.value, answer.index

    async def _read(self, question: Question) -> Answer:
        reading = self.primary.servers().read_once(question)
        return await within(self._clock, LOOKUP_TIMEOUT, reading)

    # -- outages -----------------------------------------------------------------------------------

    def _begin_outage(self, error: RegistryError) -> None:
        cache = self._cache
        if not cache.is_down:
            cache.is_down = True
            log.warning(
                "acl tokens cannot be resolved in the primary datacenter",
                datacenter=cache.primary,
                down_policy=cache.down_policy,
                error=str(error),
            )
            self._tasks.start(self._await_primary())

    async def _await_primary(self) -> None:
        attempts = 0
        while self._cache.is_down:
            await self._clock.sleep(backoff_delay(attempts, *PROBE_INTERVALS))
            attempts += 1
            with suppress(RegistryError):  # still down
                with suppress(Overloaded):  # I3
                    await self._ask(ANONYMOUS_SECRET)
                self._cache.is_down = False
        log.info("acl tokens are resolved in the primary datacenter again")
        self._machine.answers.touch({OUTAGE})

    # -- the cache ---------------------------------------------------------------------------------

    def _store(self, secret: str, digest: str, resolved: ResolvedToken) -> None:
        old = self._cache.known.get(digest)
        if resolved.token is None and old is None:
            self._cache.unknown_until.put(digest, self._clock.now() + MIN_TTL)
            return
        if old is not None and self._is_lost(old.resolved, resolved):
            resolved = old.resolved
        if self._seconds_left(resolved) <= 0:
            resolved = ResolvedToken(identity=resolved.identity)
        cached = self._put(digest, resolved)
        cached.is_fresh, cached.was_used = True, False
        later = asyncio.get_running_loop().call_later
        ttl = self._ttl if resolved.token else MIN_TTL
        timers = self._timers[digest] = [later(ttl, self._make_stale, cached)]
        if resolved.token is not None:
            timers.append(later(REFRESH_AT * ttl, self._refresh_if_used, secret, cached))
            if resolved.token.expires_at:
                gone = ResolvedToken(identity=resolved.identity)
                timers.append(later(self._seconds_left(resolved), self._put, digest, gone))
        self.trim(self._account.limit(self.size_bytes))

    def _is_lost(self, old: ResolvedToken, new: ResolvedToken) -> bool:
        """Whether only a primary with another identity denies a token that is to be extended."""
        cursor = self._machine.state.cursors.rows.get("acl")
        is_replaced = cursor is not None and old.identity == cursor.identity != new.identity
        return is_replaced and new.token is None and self._cache.extends

    def _seconds_left(self, resolved: ResolvedToken) -> float:
        end = resolved.token.expires_at if resolved.token else 0
        return end / NANOSECONDS - self._clock.wall() if end else inf

    def _put(self, digest: str, resolved: ResolvedToken) -> RemoteToken:
        """Make ``resolved`` the newest entry, without timers. A new one is stale."""
        known = self._cache.known
        self._cancel_timers(digest)
        cached = known.get(digest)
        if cached is None or cached.resolved != resolved:
            packed = pack(resolved)
            size = TOKEN_BYTES + len(packed)
            self.size_bytes += size - (cached.size_bytes if cached else 0)
            cached = known[digest] = RemoteToken(digest, resolved, crc32(packed), size_bytes=size)
            self._touch(digest)
        known.move_to_end(digest)
        return cached

    def _make_stale(self, cached: RemoteToken) -> None:
        cached.is_fresh = False
        self._touch(cached.digest)

    def _refresh_if_used(self, secret: str, cached: RemoteToken) -> None:
        if not self._cache.is_down and (cached.was_used or self._is_watched(cached.digest)):
            self._tasks.start(self._refresh(secret, cached))

    async def _refresh(self, secret: str, cached: RemoteToken, *, is_due: bool = False) -> None:
        """Look a token up in the background. One that ``is_due`` gets stale if that fails."""
        timers = self._timers.get(cached.digest)
        try:
            await self._look_up(secret, BACKGROUND, again=True)
        except Overloaded:
            await self._clock.sleep(MIN_TTL)
        if is_due and self._timers.get(cached.digest) is timers:  # no answer has renewed them
            self._make_stale(cached)

    def expire(self) -> None:
        """Nothing: a stale token is kept for an outage of the primary."""

    def trim(self, max_bytes: int) -> None:
        """Restore the bounds. A watched token stays: it would be looked up again at once."""
        known = self._cache.known
        for _ in range(min(len(known) - 1, MAX_LOOKUPS)):
            if len(known) <= MAX_TOKENS and self.size_bytes <= max_bytes:
                return
            digest = next(iter(known))
            if self._is_watched(digest):
                known.move_to_end(digest)
            else:
                self._forget(digest)

    def _forget(self, digest: str) -> None:
        self.size_bytes -= self._cache.known.pop(digest).size_bytes
        self._cancel_timers(digest)
        self._touch(digest)

    def _is_watched(self, digest: str) -> bool:
        return self._machine.answers.has_watchers(topic_of(digest))

    def _touch(self, digest: str) -> None:
        self._machine.answers.touch({topic_of(digest)})

    def _cancel_timers(self, digest: str) -> None:
        for timer in self._timers.pop(digest, ()):
            timer.cancel()
