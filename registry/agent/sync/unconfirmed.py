"""Finds the instances whose checks none of their tokens may write any more, before one fails."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.agent.local_state import LocalState

from .anti_entropy import AntiEntropy

TOKENS_PER_ROUND: Final = 32
"""Each costs a read at a server. An agent with more tokens looks at them in turns."""


class UnconfirmedInstances:
    """The instances of one agent whose health is no longer confirmed."""

    def __init__(self, local: LocalState, sync: AntiEntropy, now: Callable[[], float]) -> None:
        self._local = local
        self._sync = sync
        self._now = now
        self._authorizers: dict[str, Authorizer | None] = {}
        """By token, the one that was read longest ago first; ``None`` if it does not exist."""
        self._since: dict[str, float] = {}

    async def check(self, authorizer_of: Callable[[str], Awaitable[Authorizer | None]]) -> None:
        """Read the authorizers of the next tokens; raises as ``authorizer_of`` does."""
        used = dict.fromkeys(
            token
            for check in self._local.checks.values()
            if check.record.service_id
            for token in self._sync.tokens_of(check)
        )
        self._authorizers = {
            token: authorizer for token, authorizer in self._authorizers.items() if token in used
        }
        new = [token for token in used if token not in self._authorizers]
        share = max(TOKENS_PER_ROUND // 2, TOKENS_PER_ROUND - len(self._authorizers))
        for token in [*new[:share], *self._authorizers][:TOKENS_PER_ROUND]:
            authorizer = await authorizer_of(token)
            self._authorizers.pop(token, None)
            self._authorizers[token] = authorizer
        found = filter(self._is_unconfirmed, self._local.services)
        self._since = {id_: self._since.get(id_, self._now()) for id_ in found}

    def registration_tokens(self) -> list[str]:
        """The token with which each instance was registered."""
        return [service.token for service in self._local.services.values()]

    def ages(self) -> list[tuple[str, int]]:
        """Their ids, with the seconds since each was found; the oldest first."""
        found = sorted((at, id_) for id_, at in self._since.items() if self._is_unconfirmed(id_))
        return [(id_, round(self._now() - at)) for at, id_ in found]

    def _is_unconfirmed(self, service_id: str) -> bool:
        service = self._local.services.get(service_id)
        return service is not None and any(
            all(self._denies(token, service.record.name) for token in self._sync.tokens_of(check))
            for check in self._local.checks_of(service_id)
        )

    def _denies(self, token: str, service: str) -> bool:
        if token not in self._authorizers:
            return False
        authorizer = self._authorizers[token]
        return authorizer is None or not authorizer.allows("service", service, "write")
