"""A client agent's ``Backend`` for another datacenter: every call goes through a local server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any, Final, Protocol, cast, override

from lictor import phrases
from lictor.registry.backend.interface import Backend
from lictor.registry.backend.servers import RemoteDatacenter
from lictor.registry.backend.token_scoped import TokenScopedBackend
from lictor.registry.backend.writes import WriteAPI
from lictor.registry.errors import NoLeader, Refused
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.questions.base import Mode, Question
from lictor.registry.model.restore_consent import NO_CONSENT, Consent
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.rpc.codec import answer_of, can_ask, reading_call, result_of
from lictor.registry.rpc.protocol import (
    FORWARDABLE,
    Area,
    AuthenticatableCall,
    AuthenticatedCall,
    Call,
    Forward,
    ForwardedCall,
    Reading,
    Returned,
    ServerStatus,
    Status,
    plain_call,
)
from lictor.registry.snapshots.losses import LeftOut
from lictor.registry.snapshots.remote import open_remote, restore_remote
from lictor.registry.snapshots.save import ArchiveReader

from .transfer_relay import TransferRelay

LOCAL_ONLY: Final = "this request cannot be forwarded to another datacenter"


class LocalServers(RemoteDatacenter, Protocol):
    """The servers of the agent's own datacenter."""

    async def send_call(self, call: Call) -> Returned:
        """Execute ``call`` on one of them, and return the encoded result."""


class RelayedServers(WriteAPI):
    """The servers of another datacenter, reached through a local server. Nothing is cached."""

    disconnected_for: Final = 0.0
    known_servers: Final = 0
    """Both are unknown here."""

    def __init__(
        self, local: LocalServers, datacenter: str, *, acls_enabled: bool, owner: AnswerCache
    ) -> None:
        self._local = local
        self._acls_enabled = acls_enabled
        self.acl_settings = local.acl_settings
        self.forwarded_token = local.forwarded_token  # the local server replaces local tokens
        self._datacenter = datacenter
        self._owner = owner
        self._status = ServerStatus(0, (), ())
        self.known_leader = False
        self.last_contact = 0.0

    async def close(self) -> None:
        """Do nothing: the connections belong to the local datacenter's client."""

    def with_token(self, secret: str) -> Backend:
        """See :class:`~.interface.Backend`."""
        if not self._acls_enabled:
            return self
        return TokenScopedBackend(self, lambda: self.forwarded_token(secret), self.acl_settings)

    async def send_call(self, call: Call) -> Returned:
        """Have a local server forward ``call``, and return the encoded result."""
        if not isinstance(plain_call(call), FORWARDABLE):
            raise Refused(LOCAL_ONLY)
        return await self._local.send_call(Forward(self._datacenter, cast(ForwardedCall, call)))

    # -- writes ------------------------------------------------------------------------------------

    @override
    async def execute(self, call: AuthenticatableCall | AuthenticatedCall, kind: Any = Any) -> Any:
        return result_of(await self.send_call(call), kind)

    def propose(self, command: AnyCommand, origin: Origin, secret: str | None = None) -> None:
        """The remote leader is unknown, so the caller must use :meth:`write`."""

    def outcome(self, proposed: asyncio.Future[object]) -> object:
        """See :class:`~.interface.Backend`."""
        return self._local.outcome(proposed)

    # -- reads -------------------------------------------------------------------------------------

    def ask(self, question: Question) -> Answer:
        """Always raise ``NoLeader``: every read needs an RPC."""
        raise NoLeader(phrases.NO_LEADER)

    def authorizer_of(self, secret: str) -> None:
        """Never known: tokens are resolved by the servers."""

    def may_answer(self) -> bool:
        """Never: nothing is cached."""
        return False

    def may_be_stale(self) -> bool:
        """Never: nothing is cached."""
        return False

    async def confirm(self, mode: Mode = "default") -> None:
        """Always raise ``NoLeader``: there are no copies to confirm."""
        raise NoLeader(phrases.NO_LEADER)

    def try_read(self, question: Question, mode: Mode = "default") -> None:
        """There is no shortcut to another datacenter."""

    async def read(
        self, question: Question, *, mode: Mode = "default", index: int = 0, wait: float = 0.0
    ) -> Answer:
        """See :class:`~.interface.Backend`. The answer is never ``live``."""
        if not can_ask(question):
            return await self._local.read(question, mode=mode, index=index, wait=wait)
        call = reading_call(question, mode=mode, index=index, wait=wait)
        reading: Reading = result_of(await self.send_call(call), Reading)
        self.known_leader = reading.known_leader
        self.last_contact = reading.last_contact
        answer = answer_of(question, reading, self._owner)
        answer.live = False
        return answer

    # -- snapshots ---------------------------------------------------------------------------------

    async def open_snapshot(
        self, *, stale: bool = False, secret: str | None = None
    ) -> ArchiveReader:
        """Save a snapshot of that datacenter."""
        relay = TransferRelay(self._local.send_call, self._datacenter)
        return await open_remote(relay, relay.open, stale=stale, secret=secret)

    async def restore_snapshot(
        self,
        pieces: AsyncIterator[bytes],
        origin: Origin,
        *,
        secret: str | None = None,
        consent: Consent = NO_CONSENT,
    ) -> LeftOut:
        """Restore a snapshot in that datacenter."""
        relay = TransferRelay(self._local.send_call, self._datacenter)
        return await restore_remote(
            relay,
            relay.open,
            pieces,
            origin,
            secret=secret,
            consent=consent,
        )

    # -- status ------------------------------------------------------------------------------------

    def for_datacenter(self, datacenter: str) -> RemoteDatacenter | None:
        """A third datacenter, again through the local servers."""
        return self._local.for_datacenter(datacenter)

    async def areas(self) -> Sequence[Area]:
        """The datacenters, nearest to the local servers first."""
        return await self._local.areas()

    @property
    def format_version(self) -> int:
        """That of the local servers, which relay nothing newer; the remote ones are unknown."""
        return self._local.format_version

    @property
    def leader_address(self) -> str:
        """``host:port`` of the leader, as of the last :meth:`refresh`."""
        return self._status.leader

    def peers(self) -> list[str]:
        """``host:port`` of every Raft member, as of the last :meth:`refresh`."""
        return list(self._status.peers)

    async def refresh(self) -> None:
        """Fetch the leader and the peers; ``RegistryError`` if no server answers."""
        self._status = result_of(await self.send_call(Status()), ServerStatus)
