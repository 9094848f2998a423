"""A ``Backend`` that attaches an ACL token to every read and write. The servers authorize them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, override

from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.questions.base import Mode, Question
from lictor.registry.model.questions.wrappers import WithToken
from lictor.registry.model.restore_consent import NO_CONSENT, Consent
from lictor.registry.queries.answer import Answer
from lictor.registry.rpc.protocol import Area, AuthenticatableCall, AuthenticatedCall, SignLeaf
from lictor.registry.snapshots.losses import LeftOut
from lictor.registry.snapshots.save import ArchiveReader

from .interface import Backend
from .servers import Servers
from .writes import WriteAPI


class TokenScopedBackend(WriteAPI):
    """See :class:`~.interface.Backend`. ``secret`` is called per request; empty is anonymous."""

    def __init__(
        self, servers: Servers, secret: Callable[[], str], acl_settings: ACLSettings
    ) -> None:
        self._servers = servers
        self._secret = secret
        self._acl_settings = acl_settings

    @property
    def secret(self) -> str:
        """The token that is attached now."""
        return self._secret()

    def with_token(self, secret: str) -> Backend:
        """The same servers, scoped to another token."""
        return TokenScopedBackend(self._servers, lambda: secret, self._acl_settings)

    def attach_token(self, question: Question) -> Question:
        """``question`` with this token attached."""
        if type(question) is WithToken:
            return question  # re-read of an earlier answer's question
        return WithToken(question, self._secret(), self._acl_settings)

    # -- reads -------------------------------------------------------------------------------------

    def ask(self, question: Question) -> Answer:
        """Read from the local state without waiting."""
        return self._servers.ask(self.attach_token(question))

    def try_read(
        self, question: Question, mode: Mode = "default"
    ) -> Answer | asyncio.Future[Answer | None] | None:
        """Read without a task, if possible."""
        return self._servers.try_read(self.attach_token(question), mode)

    def authorizer_of(self, secret: str) -> tuple[Authorizer, int] | None:
        """The authorizer of the token ``secret``, if the state is local."""
        return self._servers.authorizer_of(secret)

    async def read(
        self, question: Question, *, mode: Mode = "default", index: int = 0, wait: float = 0.0
    ) -> Answer:
        """Read in the consistency ``mode``."""
        return await self._servers.read(
            self.attach_token(question), mode=mode, index=index, wait=wait
        )

    def may_answer(self) -> bool:
        """Whether a default-mode read can be served locally now."""
        return self._servers.may_answer()

    def may_be_stale(self) -> bool:
        """Whether a stale read can be served from a live answer."""
        return self._servers.may_be_stale()

    async def confirm(self, mode: Mode = "default") -> None:
        """Wait until live answers are as fresh as ``mode`` requires."""
        await self._servers.confirm(mode)

    # -- writes ------------------------------------------------------------------------------------

    @override
    async def execute(self, call: AuthenticatableCall, kind: Any = Any) -> Any:
        secret = self._secret()
        if isinstance(call, SignLeaf):  # a service's own token takes precedence
            secret, call = call.token or secret, SignLeaf(call.request)
        return await self._servers.execute(AuthenticatedCall(secret, call), kind)

    def propose(self, command: AnyCommand, origin: Origin) -> asyncio.Future[object] | None:
        """Start a write without a task."""
        return self._servers.propose(command, origin, self._secret())

    def outcome(self, proposed: asyncio.Future[object]) -> object:
        """The result of a finished :meth:`propose`."""
        return self._servers.outcome(proposed)

    async def open_snapshot(self, *, stale: bool = False) -> ArchiveReader:
        """Save a snapshot archive."""
        return await self._servers.open_snapshot(stale=stale, secret=self._secret())

    async def restore_snapshot(
        self, pieces: AsyncIterator[bytes], origin: Origin, *, consent: Consent = NO_CONSENT
    ) -> LeftOut:
        """Restore a snapshot archive."""
        return await self._servers.restore_snapshot(
            pieces, origin, secret=self._secret(), consent=consent
        )

    # -- status ------------------------------------------------------------------------------------

    def for_datacenter(self, datacenter: str) -> Backend | None:
        """The servers of another datacenter, scoped to the same token."""
        there = self._servers.for_datacenter(datacenter)
        if there is None:
            return None
        return TokenScopedBackend(
            there, lambda: there.forwarded_token(self._secret()), there.acl_settings
        )

    async def areas(self) -> Sequence[Area]:
        """The known datacenters, nearest first."""
        return await self._servers.areas()

    @property
    def known_leader(self) -> bool:
        """Whether a leader is known."""
        return self._servers.known_leader

    @property
    def format_version(self) -> int:
        """The format version of the oldest server."""
        return self._servers.format_version

    @property
    def leader_address(self) -> str:
        """``host:port`` of the leader."""
        return self._servers.leader_address

    @property
    def last_contact(self) -> float:
        """Seconds since this server heard from the leader."""
        return self._servers.last_contact

    @property
    def disconnected_for(self) -> float:
        """Seconds for which no server has been reachable."""
        return self._servers.disconnected_for

    def peers(self) -> list[str]:
        """``host:port`` of every voter."""
        return self._servers.peers()

    async def refresh(self) -> None:
        """Bring ``leader_address`` and ``peers`` up to date."""
        await self._servers.refresh()
