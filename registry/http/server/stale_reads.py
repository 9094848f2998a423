"""``?stale`` on a client agent: while no server answers, the last known answer does.

Only a blocking or repeated read creates a copy. It has a subscription anyway, which the copy
shares. A one-off read stays one RPC.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, override

from lictor.registry.agent.cache import MAX_LAG, WATCH_INDEX
from lictor.registry.agent.last_known import Key
from lictor.registry.backend.token_scoped import TokenScopedBackend
from lictor.registry.errors import NoLeader, PermissionDenied, Unavailable
from lictor.registry.http.routing.request import Request
from lictor.registry.model.questions import catalog, kv, mesh, prepared_queries, sessions
from lictor.registry.model.questions.base import Mode, Question
from lictor.registry.model.questions.wrappers import At, plain_question
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.blocking import effective_wait, must_block

from .last_known import OF_ANY_DATACENTER, KeepingBackend, handled_by
from .work import Work

POLL_INTERVAL: Final = 1.0
"""Seconds after which a request that waits on a copy looks for the servers again."""

MIN_WAIT: Final = 0.001
"""The wait in seconds of a blocking query at its deadline, since 0 would mean the default."""

KINDS: Final = frozenset(
    kind
    for module in (catalog, kv, prepared_queries, sessions)
    for kind in vars(module).values()
    if isinstance(kind, type) and issubclass(kind, Question)
) | {
    mesh.CompileChain,
    mesh.ListConfigEntries,
    mesh.ListGatewayServices,
    mesh.ListMeshAddresses,
    mesh.NameExported,
    mesh.ReadCARoots,
    mesh.ReadConfigEntry,
}
"""Without intentions and ACL records: a program that enforces them needs errors to fail closed."""

READ_BY_HANDLER: Final = frozenset(
    {
        "/v1/catalog/datacenters",
        "/v1/connect/ca/roots",
        "/v1/exported-services",
        "/v1/lictor/health/connect/{service}",
        "/v1/lictor/health/service/{service}",
        "/v1/query/{query}/execute",
    }
)
"""The routes whose handlers read those kinds themselves, instead of returning the question."""


def handled(request: Request, handle: Callable[[Request], Work]) -> Work:
    """``handle`` a request for a route in :data:`READ_BY_HANDLER`."""
    query = request.query
    if request.config.server or "stale" not in query or query.any("cached", "max_stale"):
        return handle(request)
    return handled_by(StaleBackend(request), request, handle)


class StaleBackend(KeepingBackend):
    """The backend of one request, which takes copies up to ``max_stale`` seconds old (0: any)."""

    def __init__(self, request: Request, max_stale: float = 0.0) -> None:
        server = request.server  # it has the token of the reads; the agent's default may change
        secret = server.secret if isinstance(server, TokenScopedBackend) else ""
        super().__init__(request, secret, may_use_copy=True)
        self._is_local = not request.context.is_remote
        self._max_stale = max_stale

    @override
    def try_read(
        self, question: Question, mode: Mode = "default"
    ) -> Answer | asyncio.Future[Answer | None] | None:
        return self._backend.try_read(question, mode)

    @override
    async def read(
        self, question: Question, *, mode: Mode = "default", index: int = 0, wait: float = 0.0
    ) -> Answer:
        backend, clock = self._backend, self._clock
        key = Key(self._datacenter, question)
        until = clock.now() + (effective_wait(wait) if index > 0 else 0.0)
        if mode != "stale" or not self._is_kept(question):
            return await backend.read(question, mode=mode, index=index, wait=wait)
        while True:
            # the copy's own watch reconnects, so the request need not wait for that
            found = self._find(key) if backend.disconnected_for > MAX_LAG else None
            try:
                if found is None:
                    return await self._from_servers(key, index, until)
            except PermissionDenied:
                self._copies.discard(self._secret, key)
                raise
            except NoLeader, Unavailable:
                if (found := self._find(key)) is None:
                    raise
            answer, age = found
            if clock.now() + MIN_WAIT >= until or not must_block(answer, index):
                self.age = max(self.age or 0.0, age)
                return answer
            await clock.sleep(min(POLL_INTERVAL, until - clock.now()))

    async def _from_servers(self, key: Key, index: int, until: float) -> Answer:
        has_copy = self._copies.extend(self._secret, key, until=until)
        if index > 0 and not has_copy:  # the outage may begin during this very wait
            first = WATCH_INDEX if self._is_local else 0
            answer = await self._backend.read(key.question, mode="stale", index=first)
            self._keep(key, answer, is_repeated=True)
            if not must_block(answer, index):
                return answer
            has_copy = self._copies.extend(self._secret, key, until=until)
        left = max(until - self._clock.now(), MIN_WAIT)
        answer = await self._backend.read(key.question, mode="stale", index=index, wait=left)
        self._keep(key, answer, is_repeated=has_copy)
        return answer

    def _is_kept(self, question: Question) -> bool:
        kinds = KINDS if self._is_local else OF_ANY_DATACENTER
        return type(plain_question(question)) in kinds and type(question) is not At

    def _keep(self, key: Key, answer: Answer, *, is_repeated: bool) -> None:
        copies = self._copies
        if (answer.live and not copies.is_outage) if self._is_local else is_repeated:
            confirmed_at = self._clock.now() - self._backend.last_contact
            copies.keep(self._secret, key, answer, confirmed_at=confirmed_at, is_implicit=True)

    def _find(self, key: Key) -> tuple[Answer, float] | None:
        found = self._copies.find(self._secret, key)
        return None if found is None or 0 < self._max_stale < found[1] else found
