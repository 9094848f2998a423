"""``?last-known``: a request whose reads the agent keeps, and may repeat during an outage."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, cast

from msgspec import structs

from lictor.registry.agent.cache import watch_age
from lictor.registry.agent.last_known import Key, LastKnown
from lictor.registry.backend.interface import Backend
from lictor.registry.client.client import MAX_CACHED_LENGTH
from lictor.registry.errors import NoLeader, PermissionDenied, Unavailable
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import Wire, contact_lines
from lictor.registry.model.questions import acl, catalog, kv, mesh, prepared_queries
from lictor.registry.model.questions.base import Mode, Question, length_of
from lictor.registry.model.questions.wrappers import plain_question
from lictor.registry.queries.answer import Answer
from lictor.registry.rpc.protocol import Area
from lictor.runtime.tasks import cancel_and_wait

from .encode import Streamed
from .response_cache import CONTACT
from .work import Work, finished

PARAMETER: Final = "last-known"
EXCLUDED: Final = ("consistent", "max_stale", "cached", "at")

READ_TIME: Final = 0.25
"""Seconds that the servers get even in an outage: an agent that lags may still reach the leader."""

OF_ANY_DATACENTER: Final = frozenset({catalog.ServiceHealth, catalog.NameServices})
"""Copies from another datacenter are not watched, so they are limited to addresses and names."""

OF_OWN_DATACENTER: Final = OF_ANY_DATACENTER | {
    acl.ReadOwnToken,
    catalog.FindAddress,
    kv.ListKeys,
    kv.ReadKey,
    mesh.CompileChain,
    mesh.ListConfigEntries,
    mesh.ListGatewayServices,
    mesh.MatchIntentions,
    mesh.ReadCARoots,
    mesh.ReadConfigEntry,
    mesh.ReadTopology,
    prepared_queries.ExecuteQuery,
}


def handled(request: Request, handle: Callable[[Request], Work]) -> Work:
    """``handle`` a request that has the parameter. Raises a 400 if it cannot have it."""
    query = request.query
    if query.get(PARAMETER) not in {"keep", "allow"}:
        raise bad_request(f"?{PARAMETER} is neither keep nor allow")
    if request.method != "GET" and not request.route.read_only:
        raise bad_request(f"?{PARAMETER} is only for reads")
    for name in EXCLUDED:
        if name in query:
            raise bad_request(f"?{PARAMETER} and ?{name} exclude each other; remove one")
    secret = "" if request.context.tokens is None else request.secret
    backend = KeepingBackend(request, secret, may_use_copy=query.get(PARAMETER) == "allow")
    request.uses_token = True  # a hit in the response cache would keep nothing
    return handled_by(backend, request, handle)


def handled_by_default(request: Request, handle: Callable[[Request], Work]) -> Work:
    """``handle`` a request for public data as with ``allow``, unless its options say otherwise."""
    if request.query.any("consistent", "max_stale", "index"):
        return handle(request)
    return handled_by(KeepingBackend(request, "", may_use_copy=True), request, handle)


def handled_by(
    backend: KeepingBackend, request: Request, handle: Callable[[Request], Work]
) -> Work:
    """``handle`` a request whose reads all go through ``backend``."""
    request.used_copy = lambda: backend.age is not None
    request.context = replace(request.context, server=cast(Backend, backend))
    return with_age(handle(request), backend)


async def with_age(work: Work, backend: KeepingBackend) -> Wire | Streamed:
    """The response of ``work``, with the age of the copies that ``backend`` has used for it."""
    response = await finished(work)
    if backend.age is None:
        return response
    head = CONTACT.sub(contact_lines(known_leader=False, last_contact=backend.age), response.head)
    head += b"X-Lictor-Last-Known: %d\r\n" % round(backend.age * 1000)
    if isinstance(response, Wire):
        return structs.replace(response, head=head)
    return response._replace(head=head)


class KeepingBackend:
    """The backend of one request, with every read going through :meth:`read`."""

    def __init__(self, request: Request, secret: str, *, may_use_copy: bool) -> None:
        context = request.context
        self._backend = context.server
        self._copies: LastKnown = context.last_known
        self._clock = context.runtime.clock
        self._secret = secret
        self._datacenter = context.config.datacenter
        self._kinds = OF_ANY_DATACENTER if context.is_remote else OF_OWN_DATACENTER
        self._may_use_copy = may_use_copy
        self.age: float | None = None
        """Seconds, of the oldest copy that was used."""

    def __getattr__(self, name: str) -> Any:
        return getattr(self._backend, name)

    def may_answer(self) -> bool:
        """Never, so that callers use :meth:`read`."""
        return False

    def try_read(
        self, question: Question, mode: Mode = "default"
    ) -> Answer | asyncio.Future[Answer | None] | None:
        """Nothing, for the same reason."""
        return None

    async def read(
        self, question: Question, *, mode: Mode = "default", index: int = 0, wait: float = 0.0
    ) -> Answer:
        """Read from the servers and keep the answer, or return its copy."""
        is_kept = type(plain_question(question)) in self._kinds
        if not is_kept or length_of(question) > MAX_CACHED_LENGTH:
            return await self._backend.read(question, mode=mode, index=index, wait=wait)
        key = Key(self._datacenter, question)
        reading = self._read_and_keep(key, mode, index, wait)
        if index > 0:
            return await reading
        return await self._or_copy(reading, partial(self._copies.find, self._secret, key))

    async def areas(self) -> Sequence[Area]:
        """The datacenters, or the last known ones."""
        copies = self._copies
        copies.areas = await self._or_copy(
            self._backend.areas(),
            lambda: (copies.areas, watch_age(self._backend)) if copies.areas else None,
        )
        return copies.areas

    async def _read_and_keep(self, key: Key, mode: Mode, index: int, wait: float) -> Answer:
        began = self._clock.now()
        try:
            answer = await self._backend.read(key.question, mode=mode, index=index, wait=wait)
        except PermissionDenied:
            self._copies.discard(self._secret, key)
            raise
        lag = self._backend.last_contact if mode == "stale" else 0.0
        if mode != "stale" or not self._copies.is_outage:
            self._copies.keep(self._secret, key, answer, confirmed_at=began - lag)
        return answer

    async def _or_copy[T](
        self, reading: Coroutine[object, None, T], find: Callable[[], tuple[T, float] | None]
    ) -> T:
        """The result of ``reading``, or a copy if an outage fails or delays it."""
        if not self._may_use_copy:
            return await reading
        task, done = asyncio.ensure_future(reading), asyncio.Event()
        task.add_done_callback(lambda _: done.set())
        try:
            while True:
                await self._clock.wait(done, until=self._clock.now() + READ_TIME)
                if task.done() and not isinstance(task.exception(), NoLeader | Unavailable):
                    return task.result()
                if (task.done() or self._copies.is_outage) and (found := find()):
                    self.age = max(self.age or 0.0, found[1])
                    return found[0]
                if task.done():
                    return task.result()
        finally:
            await cancel_and_wait(task)
            del task  # its error's traceback refers to this frame
