"""The slow path: queries that wait for a server, another datacenter or a recursor."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final

from lictor.registry.errors import NoLeader, RegistryError
from lictor.registry.model.questions.base import Question
from lictor.registry.queries.answer import Answer
from lictor.runtime.interfaces import Clock
from lictor.runtime.tasks import shield

from .backend import DNSBackend
from .codec.names import Name
from .codec.records import Record
from .codec.wire import SERVFAIL, Query
from .context import Context
from .errors import NeedsAnswer, NeedsDatacenters, NeedsFetch
from .recursors import Recursors
from .reply import Reply
from .resolver import Resolver
from .trace import NO_TRACE, Trace

MAX_CHASED_NAMES: Final = 32
"""Questions about out-of-zone CNAME targets that one query sends to recursors."""

MAX_ROUNDS: Final = 32
"""Resolution attempts per query; each fetches one more missing input."""


class AsyncQuery:
    """Resolves one query repeatedly, fetching the missing input between attempts."""

    def __init__(
        self,
        resolver: Resolver,
        source: DNSBackend,
        recursors: Recursors,
        clock: Clock,
        *,
        chases: bool = True,
    ) -> None:
        """With ``chases``, out-of-zone CNAME targets are resolved through the recursors."""
        self._chases = chases
        self._resolver = resolver
        self._source = source
        self._recursors = recursors
        self._clock = clock
        self._until = clock.now() + source.options.hold_timeout
        self._known: dict[tuple[Question, str], Answer | RegistryError | None] = {}
        self._datacenters: Sequence[str] | None = None
        self._outside: dict[tuple[Name, int], Sequence[Record]] = {}

    async def reply(
        self,
        query: Query,
        *,
        order: Callable[[Sequence[Any]], Sequence[Any]],
        enough: int,
        client: str = "",
        trace: Trace = NO_TRACE,
        needs: NeedsFetch | None = None,
    ) -> Reply:
        """The reply to ``query``, before truncation. The other arguments go into its context.

        ``needs`` is what an earlier attempt found missing.

        Raises:
            RegistryError: the registry cannot answer.
        """
        reply = Reply(rcode=SERVFAIL)
        if needs is not None:
            await self._read(needs)
        for _ in range(MAX_ROUNDS):
            wall = self._clock.wall()
            context = Context(
                self._ask,
                self._ask_remote,
                self._known_datacenters,
                order,
                wall,
                enough,
                self._outside,
                client,
                trace,
            )
            try:
                reply = self._resolver.resolve(query, context)
            except NeedsFetch as unread:
                await self._read(unread)
                continue
            if not (self._chases and self._recursors and reply.missing):
                break
            await self._chase(sorted(reply.missing))
        return reply

    # -- for the context ---------------------------------------------------------------------------

    def _ask(self, question: Question) -> Answer:
        answer = self._ask_remote(question, "")
        assert answer is not None, "only a remote datacenter can lack a route"
        return answer

    def _ask_remote(self, question: Question, datacenter: str) -> Answer | None:
        if (question, datacenter) not in self._known:
            raise NeedsAnswer(question, datacenter)
        found = self._known[question, datacenter]
        if isinstance(found, RegistryError):
            raise found.detached()
        return found

    def _known_datacenters(self) -> Sequence[str]:
        if self._datacenters is None:
            raise NeedsDatacenters
        return self._datacenters

    # -- fetching ----------------------------------------------------------------------------------

    async def _read(self, unread: NeedsFetch) -> None:
        if not isinstance(unread, NeedsAnswer):
            self._datacenters = await self._source.read_datacenters()
            return
        question, datacenter = unread.question, unread.datacenter
        try:
            found = None
            if unread.sent is not None:
                with suppress(NoLeader):  # the read below waits for one
                    found = await shield(unread.sent)
                if self._source.is_too_stale():
                    found = None
            found = found or await self._source.read(question, datacenter, until=self._until)
        except RegistryError as error:
            self._known[question, datacenter] = error.detached()
        else:
            self._known[question, datacenter] = found

    async def _chase(self, missing: Sequence[tuple[Name, int]]) -> None:
        self._outside.update(dict.fromkeys(missing, ()))
        chased = missing[:MAX_CHASED_NAMES]
        found = await asyncio.gather(*(self._recursors.chase(*each) for each in chased))
        self._outside.update(zip(chased, found, strict=True))
