"""An agent's one record of each token, for all that the agent authorizes or caches itself.

While no server is reachable, ``down_policy`` applies to the tokens that are still valid.

Invariants
    I1  A record follows its token, also while that is not used.
    I2  Only a leader can vouch for a token that was not found, or that has expired by this agent's
        clock. So neither a lagging server nor an outage prolongs a token, and a wrong clock ends
        none while there is a leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Final, TypeAlias, override

import structlog

from lictor import phrases
from lictor.registry.acl.authorizer import MANAGEMENT, Authorizer, Grant, compile_rights
from lictor.registry.acl.permissions import DENIED
from lictor.registry.acl.token_cache import TokenCache
from lictor.registry.agent.cache import ENTRY_BYTES, RETRY_INTERVAL, TTL, WATCH_INDEX, is_outage
from lictor.registry.errors import NoLeader, NoToken, PermissionDenied, RegistryError
from lictor.registry.model.questions.acl import ReadRights
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.blocking import MAX_WAIT, is_invalidated
from lictor.registry.queries.token_lookup import NOT_FOUND
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import TaskSet, cancel_and_wait

if TYPE_CHECKING:
    from lictor.registry.backend.interface import Backend

    from .tokens import AgentTokens


log = structlog.get_logger("acl")

RESOLVE_TIMEOUT: Final = 1.0
"""Seconds to wait for a server to resolve a token that is already cached."""

OUTAGE_BACKOFF: Final = 5.0
"""Seconds for which the servers are skipped after a failure."""

RETRY_GAP: Final = 0.1
"""Seconds between the retries of any two watches, while no server is reachable."""

MAX_ENDED: Final = 4096
ENDED_TIMEOUT: Final = 300.0
"""How many deleted or expired tokens are remembered, and for how many seconds with a leader."""

REMOTE_TIMEOUT: Final = 3600.0
"""Seconds after which an unused record for another datacenter goes, and so its watch."""

DENY_ALL: Final = compile_rights((), "deny")

_Key: TypeAlias = tuple[str, str]
"""The datacenter and the secret."""


@dataclass(slots=True)
class _Record:
    authorizer: Authorizer
    index: int
    expires_at: float
    """By the wall clock."""
    used_at: float


class ACLCache(TokenCache[_Key, _Record]):
    """Resolves and follows the tokens of one agent, which is in ``datacenter``."""

    entry_bytes = TokenCache.entry_bytes + ENTRY_BYTES  # with its watch

    def __init__(
        self,
        tokens: AgentTokens,
        servers: Backend,
        runtime: Runtime,
        *,
        node: str,
        datacenter: str,
        down_policy: str,
    ) -> None:
        super().__init__("agent_tokens", runtime.caches)
        self._tokens = tokens
        self._servers = servers
        self._clock = runtime.clock
        self._rng = runtime.rng
        self._datacenter = datacenter
        self._down_policy = down_policy
        rules = f'agent "{node}" {{ policy = "write" }}\nnode_prefix "" {{ policy = "read" }}'
        self._recovery = compile_rights((Grant("agent recovery", rules),), "deny")
        # No server knows root's secret, so these rules reach only what is registered here.
        rules += f'\nnode "{node}" {{ policy = "write" }}\nservice_prefix "" {{ policy = "write" }}'
        self._root = compile_rights((Grant("root of this host", rules),), "deny")
        self._tasks = TaskSet()
        self._is_closed = False
        self._watches: dict[_Key, asyncio.Task[None]] = {}
        self._retry_turn = asyncio.Lock()
        self._timers: dict[_Key, asyncio.Task[None]] = {}
        self._requests: dict[str, dict[asyncio.Timeout, None]] = {}
        self._retry_at: dict[str, float] = {}
        """By datacenter: until when cached tokens are not resolved again, after a failure."""
        self.ended: dict[str, float] = {}
        """Since when each secret is deleted or expired. Only these fail :meth:`refuse_ended`."""
        self.denies_in_outage = down_policy == "deny"
        self.on_change: Callable[[str], None] = lambda _: None
        """Called with a secret whose record has other permissions, or is gone."""
        self.response_caches: list[Callable[[], None]] = []
        """Each clears a cache. They are called if a token ends while no leader can announce it."""

    async def close(self) -> None:
        """End the watches, and start no more."""
        self._is_closed = True
        await cancel_and_wait(*self._tasks)

    # -- decisions ---------------------------------------------------------------------------------

    async def authorizer(self, secret: str, datacenter: str) -> Authorizer:
        """The authorizer for ``secret`` in ``datacenter``.

        Raises:
            NoToken: the token does not exist, or has expired.
            PermissionDenied: no server responds, and the token is not cached.
        """
        if secret and self._tokens.is_recovery(secret):
            return self._recovery
        if self._tokens.root and self._tokens.is_root(secret):
            return self._root
        self.refuse_ended(secret)
        key = (datacenter, secret)
        is_known = self._use(key)
        is_skipped = is_known and self._clock.now() < self._retry_at.get(datacenter, 0.0)
        if is_skipped and not self._needs_leader(key):
            return self._apply_down_policy(key)
        try:
            answer = await (self._resolve_quickly if is_known else self._resolve)(key)
        except NoToken as error:
            raise error.reworded(NOT_FOUND) from error  # without the prefix of an RPC error
        except RegistryError as error:
            log.debug("acl token resolution failed", error=str(error))
            if key in self.entries:  # callers can name any datacenter: bound the map
                self._retry_at[datacenter] = self._clock.now() + OUTAGE_BACKOFF
            return self._apply_down_policy(key)
        found: Authorizer = answer.value.authorizer
        return found

    def is_valid(self, secret: str) -> bool:
        """Whether the token has a record, by which it may get cached results."""
        key = (self._datacenter, secret)
        return self._use(key) and not self._needs_leader(key)

    async def require_valid(self, secret: str) -> None:
        """Ask the servers unless :meth:`is_valid`; raise RegistryError if none vouches for it."""
        if secret and not self.is_valid(secret):
            self.refuse_ended(secret)
            await self._resolve((self._datacenter, secret))

    def refuse_ended(self, secret: str) -> None:
        """Raise NoToken for a deleted or expired token, if there is no leader to do that."""
        if secret in self.ended and self._has_no_leader():
            self.follow(secret)  # a leader may be back, with a new token of this secret
            raise NoToken(NOT_FOUND)

    async def while_valid[T](self, secret: str, wait: Callable[[], Awaitable[T]]) -> T:
        """The result of ``wait()``. It is cancelled with NoToken when the token ends."""
        requests, scope = self._requests.setdefault(secret, {}), self._clock.timeout(TTL)
        requests[scope] = None
        try:
            async with scope:
                return await wait()
        except TimeoutError:
            if scope.expired():
                raise NoToken(NOT_FOUND) from None
            raise
        finally:
            del requests[scope], scope  # it refers to the task, whose error refers to this frame
            if not requests:
                del self._requests[secret]

    def _has_no_leader(self) -> bool:
        """Silence is not enough: a client agent that watches nothing hears from no server."""
        servers = self._servers
        return is_outage(servers) and (servers.disconnected_for > 0 or not servers.known_leader)

    def _needs_leader(self, key: _Key) -> bool:
        """I2."""
        record = self.entries.get(key)
        return key[1] in self.ended or bool(record and record.expires_at <= self._clock.wall())

    def _apply_down_policy(self, key: _Key) -> Authorizer:
        if self._needs_leader(key):
            raise NoToken(NOT_FOUND)
        if self._down_policy == "allow":
            return MANAGEMENT
        if self._down_policy == "deny":
            return DENY_ALL
        if key not in self.entries:
            raise PermissionDenied(DENIED)
        return self.entries[key].authorizer

    # -- records -----------------------------------------------------------------------------------

    def follow(self, secret: str) -> None:
        """Create the token's record in the background, if it has none."""
        if not self._use(key := (self._datacenter, secret)):
            self._start_watch(key)

    @override
    def expire(self) -> None:
        """Forget ended tokens, and unused records for other datacenters."""
        if self._has_no_leader():
            if self.ended:  # nothing else may be watched, and so notice the leader's return
                self.follow(next(iter(self.ended)))
            return
        now = self._clock.now()
        for secret in [it for it, since in self.ended.items() if since + ENDED_TIMEOUT < now]:
            del self.ended[secret]
        for key, record in list(self.entries.items()):
            if key[0] != self._datacenter and record.used_at + REMOTE_TIMEOUT < now:
                self.discard(key)

    @override
    def discard(self, key: _Key) -> None:
        if key in self.entries:
            super().discard(key)
            for tasks in (self._watches, self._timers):
                if (task := tasks.pop(key, None)) is not None:
                    task.cancel()
            self.on_change(key[1])

    def _use(self, key: _Key) -> bool:
        """Whether there is a record. If so, it is the last to be evicted."""
        if (record := self.entries.get(key)) is not None:
            record.used_at = self._clock.now()
            self.entries.move_to_end(key)
        return record is not None

    def _remember(self, key: _Key, answer: Answer, expires_at: float) -> None:
        old = self.entries.get(key)
        used_at = old.used_at if old else self._clock.now()
        if old and old.expires_at != expires_at:  # another token has taken its secret
            self.discard(key)
        self.put(key, _Record(answer.value.authorizer, answer.index, expires_at, used_at))
        self._start_watch(key)
        if expires_at < inf and key not in self._timers and not self._is_closed:
            self._timers[key] = self._tasks.start(self._end_at(key, expires_at))

    def _note_ended(self, key: _Key) -> None:
        if key in self.entries and key[0] == self._datacenter:
            self.ended[key[1]] = self._clock.now()
            if len(self.ended) > MAX_ENDED:
                del self.ended[next(iter(self.ended))]

    def _end(self, key: _Key) -> None:
        """Drop the record of a token that is deleted or expired, and all that rests on it."""
        if key in self.entries and key[0] == self._datacenter:
            for scope in self._requests.get(key[1], ()):
                if not scope.expired():
                    scope.reschedule(0)
            for clear in self.response_caches if is_outage(self._servers) else ():
                clear()
        self._note_ended(key)
        self.discard(key)

    async def _end_at(self, key: _Key, expires_at: float) -> None:
        clock = self._clock
        while (left := expires_at - clock.wall()) > 0 or not is_outage(self._servers):
            # the wall clock can jump
            await clock.sleep(min(left + 0.001, 60.0) if left > 0 else RESOLVE_TIMEOUT)
        self._end(key)

    def _start_watch(self, key: _Key) -> None:
        if key not in self._watches and not self._is_closed:
            self._watches[key] = self._tasks.start(self._watch(key))

    async def _watch(self, key: _Key) -> None:
        """I1. A change of permissions cancels it, and starts another."""
        clock, index = self._clock, WATCH_INDEX
        while self._watches.get(key) is asyncio.current_task():
            answer = None
            try:
                answer = await self._resolve(key, index)
            except RegistryError as error:
                log.debug("acl token resolution failed", error=str(error))
            index = max(answer.index, 1) if answer and not answer.live else WATCH_INDEX
            if key not in self.entries:
                self._watches.pop(key, None)
            elif answer is None:
                await clock.sleep(RETRY_INTERVAL * self._rng.uniform(0.5, 1.0))
                async with self._retry_turn:
                    if self._servers.disconnected_for:
                        await clock.sleep(RETRY_GAP)
            elif answer.live:
                await is_invalidated(answer, clock, until=clock.now() + MAX_WAIT)

    # -- reads -------------------------------------------------------------------------------------

    async def _resolve_quickly(self, key: _Key) -> Answer:
        try:
            async with self._clock.timeout(RESOLVE_TIMEOUT):
                return await self._resolve(key)
        except TimeoutError:
            raise NoLeader(phrases.NO_LEADER) from None

    async def _resolve(self, key: _Key, index: int = 0) -> Answer:
        """Read the token's permissions once they are past ``index``, and update its record."""
        here = self._servers.with_token(key[1])
        servers = here if key[0] == self._datacenter else here.for_datacenter(key[0])
        if servers is None:
            raise NoLeader(phrases.NO_PATH)
        try:
            answer = await servers.read(ReadRights(), mode="stale", index=index, wait=MAX_WAIT)
        except NoToken:  # it may have just been created
            self._note_ended(key)
            answer = None
        if answer is not None and key[1] not in self.ended and not self._is_older(key, answer):
            self._take(key, answer)
            if not self._needs_leader(key):
                return answer
        try:
            answer = await servers.read(ReadRights())
        except NoToken:
            self._end(key)
            raise
        except RegistryError as error:
            if not self._needs_leader(key):
                raise
            self._end(key)
            raise NoToken(NOT_FOUND) from error
        if servers is here:
            self.ended.pop(key[1], None)
        self._take(key, answer)
        return answer

    def _is_older(self, key: _Key, answer: Answer) -> bool:
        """A lagging server must not bring permissions back; other policies grant all or none."""
        record = self.entries.get(key)
        extends = self._down_policy not in {"allow", "deny"}
        return record is not None and answer.index < record.index and extends

    def _take(self, key: _Key, answer: Answer) -> None:
        """Record ``answer`` until its token expires."""
        end = answer.value.expires_at if key[1] else 0
        self._remember(key, answer, end / 1e9 or inf)
