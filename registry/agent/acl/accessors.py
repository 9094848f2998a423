"""The accessor IDs of tokens at a client agent, which has no state to find them in."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from lictor.registry.backend.interface import Backend
from lictor.registry.errors import RegistryError
from lictor.registry.model.questions.acl import ReadRights
from lictor.runtime.lru import LRUMap
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .tokens import AgentTokens

MAX_CACHED_TOKENS: Final = 4096
"""An entry is two UUIDs."""

MAX_LOOKUPS: Final = 64
"""In progress at a time."""


class Accessors:
    """Names the callers of the agent's fair queues. It grants nothing, so no entry expires."""

    def __init__(self, servers: Backend, tokens: AgentTokens | None) -> None:
        self._servers = servers
        self._tokens = tokens
        self._known: LRUMap[str, str] = LRUMap(MAX_CACHED_TOKENS)
        self._pending: set[str] = set()
        self._tasks = TaskSet()

    def get(self, secret: str) -> str:
        """The accessor ID of ``secret``; empty until a server has confirmed that it exists."""
        return self._known.get(secret, "")

    def look_up(self, secret: str) -> None:
        """Ask a server in the background."""
        if self._tokens is None or self._tokens.is_recovery(secret) or self._tokens.is_root(secret):
            return
        if secret not in self._pending and len(self._pending) < MAX_LOOKUPS:
            self._pending.add(secret)
            self._tasks.start(self._read(secret))

    async def _read(self, secret: str) -> None:
        try:
            with suppress(RegistryError):  # its requests go on counting for their address
                answer = await self._servers.with_token(secret).read(ReadRights(), mode="stale")
                self._known[secret] = answer.value.accessor
        finally:
            self._pending.discard(secret)

    async def close(self) -> None:
        """End the lookups, and start no more."""
        self._tokens = None
        await cancel_and_wait(*self._tasks)
