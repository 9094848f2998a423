"""A ``Backend`` for the agent's own requests, whose token may be replaced at any time."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, override

from lictor.registry.errors import PermissionDenied
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.questions.base import Mode, Question
from lictor.registry.queries.answer import Answer
from lictor.registry.rpc.protocol import AuthenticatableCall

from .servers import Servers
from .token_scoped import TokenScopedBackend


class OwnTokenBackend(TokenScopedBackend):
    """Repeats a call that was denied to an outdated token.

    ``reread`` looks for a new token. A denied write was not applied, so it is safe to repeat.
    """

    def __init__(
        self,
        servers: Servers,
        secret: Callable[[], str],
        acl_settings: ACLSettings,
        reread: Callable[[], None],
    ) -> None:
        super().__init__(servers, secret, acl_settings)
        self._reread = reread

    @override
    async def read(
        self, question: Question, *, mode: Mode = "default", index: int = 0, wait: float = 0.0
    ) -> Answer:
        read = partial(super().read, question, mode=mode, index=index, wait=wait)
        return await self._repeating(read)

    @override
    async def execute(self, call: AuthenticatableCall, kind: Any = Any) -> Any:
        return await self._repeating(partial(super().execute, call, kind))

    async def _repeating[T](self, call: Callable[[], Awaitable[T]]) -> T:
        secret = self._secret()
        try:
            return await call()
        except PermissionDenied:
            self._reread()
            if self._secret() == secret:
                raise
        return await call()
