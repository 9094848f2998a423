"""Registry reads for DNS, local or remote, with their consistency and staleness rules."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol

from lictor.registry.backend.interface import Datacenters, LocalReader
from lictor.registry.errors import NoLeader, NoServers, Refused
from lictor.registry.model.questions.base import Question
from lictor.registry.model.questions.catalog import ReadNode, ReadVirtualAddress, ServiceHealth
from lictor.registry.model.questions.prepared_queries import ExecuteQuery
from lictor.registry.queries.answer import Answer
from lictor.runtime.interfaces import Runtime

from .errors import NeedsAnswer, NeedsDatacenters
from .options import DNSOptions

RETRY_INTERVAL: Final = 0.1
"""Seconds between attempts; jitter makes it up to twice as long."""


class Registry(LocalReader, Datacenters, Protocol):
    """What DNS needs of the registry."""

    def with_token(self, secret: str) -> Registry:
        """A view of this registry that reads with the token ``secret``."""


CACHEABLE: Final = frozenset({ServiceHealth, ReadNode, ExecuteQuery, ReadVirtualAddress})
"""The reads to which ``use_cache`` applies."""

STALE_THRESHOLD: Final = 5.0
"""Seconds without a leader past which an answer is counted as stale. Source: Consul."""

Cached = Callable[[Question], Awaitable[tuple[Answer, float]]]
"""Returns the answer from the agent cache and its age in seconds."""


class DNSBackend:
    """Reads the registry according to ``allow_stale``, ``max_stale`` and ``use_cache``."""

    def __init__(
        self,
        registry: Registry,
        runtime: Runtime,
        options: DNSOptions,
        cached: Cached | None = None,
    ) -> None:
        self._registry = registry
        self._cached = cached
        self._runtime = runtime
        self.options = options
        self.stale = 0
        """Answers served after more than ``STALE_THRESHOLD`` seconds without leader contact."""

    def may_repeat(self) -> bool:
        """Whether a cached answer that is still live may be served."""
        registry = self._registry
        return registry.may_answer() or (registry.may_be_stale() and self._may_be_stale())

    def ask(self, question: Question) -> Answer:
        """The answer from the local state.

        Raises:
            NeedsFetch: it takes time.
            RegistryError: the registry refuses.
        """
        registry = self._registry
        if registry.may_answer():
            found = registry.try_read(question)
        elif self.options.use_cache:
            found = None
        else:
            stale = self._may_be_stale()
            found = registry.try_read(question, "stale" if stale else "default")
            self.stale += stale and found is not None and registry.last_contact > STALE_THRESHOLD
        if isinstance(found, Answer):
            return found
        if found is not None:  # nobody awaits it if the query is shed
            found.add_done_callback(lambda done: done.cancelled() or done.exception())
        raise NeedsAnswer(question, sent=found)

    async def read(
        self, question: Question, datacenter: str = "", *, until: float
    ) -> Answer | None:
        """Read from ``datacenter`` (empty: local), waiting for a leader until time ``until``.

        Returns ``None`` if there is no route to the datacenter.

        Raises:
            RegistryError: the registry cannot answer.
        """
        if datacenter:
            return await self._read_remote(question, datacenter)
        if (cached := await self._read_cached(question)) is not None:
            return cached
        clock = self._runtime.clock
        while True:
            stale = self._may_be_stale()
            try:
                answer = await self._registry.read(question, mode="stale" if stale else "default")
            except NoServers:
                raise  # retrying would not help
            except NoLeader:
                if clock.now() >= until:
                    raise
            else:
                if stale and self.is_too_stale():
                    continue
                self.stale += stale and self._registry.last_contact > STALE_THRESHOLD
                return answer
            await clock.sleep(RETRY_INTERVAL * (1 + self._runtime.rng.random()))

    def is_too_stale(self) -> bool:
        """Whether a stale read that has just returned came from a server beyond ``max_stale``."""
        return self.options.allow_stale and not self._may_be_stale()

    def ask_remote(self, question: Question, datacenter: str) -> None:
        """Return ``None`` if there is no route to ``datacenter``.

        Raises:
            NeedsFetch: there may be a route, so the answer must be fetched.
        """
        if self._registry.for_datacenter(datacenter) is not None:
            raise NeedsAnswer(question, datacenter)

    def datacenters(self) -> Sequence[str]:
        """Always raises :class:`NeedsFetch`: the list of datacenters must be fetched."""
        raise NeedsDatacenters

    async def read_datacenters(self) -> list[str]:
        """The names of all datacenters, nearest first.

        Raises:
            RegistryError: no server answers.
        """
        return [area.datacenter for area in await self._registry.areas()]

    async def _read_cached(self, question: Question) -> Answer | None:
        """The answer from the agent cache, if the cache applies and is fresh enough."""
        options = self.options
        if not (options.use_cache and self._cached and type(question) in CACHEABLE):
            return None
        answer, age = await self._cached(question)
        limit = min(options.cache_max_age or options.max_stale, options.max_stale)
        return answer if age <= limit else None

    async def _read_remote(self, question: Question, datacenter: str) -> Answer | None:
        servers = self._registry.for_datacenter(datacenter)
        if servers is None:
            return None
        try:
            if self.options.allow_stale:
                answer = await servers.read(question, mode="stale")
                if servers.last_contact <= self.options.max_stale:
                    return answer
            return await servers.read(question)
        except Refused:  # the local servers do not know that datacenter
            return None

    def _may_be_stale(self) -> bool:
        options = self.options
        return options.allow_stale and self._registry.last_contact <= options.max_stale
