"""``Backend``: the reads and writes that the agent, HTTP and DNS use, on a server or over RPC.

It is the sum of small ports; a consumer names the smallest that it needs. Any write can raise
``NoLeader`` and ``PermissionDenied``.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any, Protocol, override

from lictor.connect.intentions.flows import Flow
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.operator.union import AnyOperatorRequest
from lictor.registry.model.questions.base import Mode, Question
from lictor.registry.model.records import CAConfiguration, NodeCoordinate, Session
from lictor.registry.model.responses import IssuedLeaf
from lictor.registry.model.restore_consent import NO_CONSENT, Consent
from lictor.registry.queries.answer import Answer
from lictor.registry.rpc.protocol import Area
from lictor.registry.snapshots.losses import LeftOut
from lictor.registry.snapshots.save import ArchiveReader


class Reader(Protocol):
    """Queries, blocking or not."""

    async def read(
        self, question: Question, *, mode: Mode = "default", index: int = 0, wait: float = 0.0
    ) -> Answer:
        """Read in the consistency ``mode``; a blocking query if ``index`` is above 0.

        It blocks until the answer's index exceeds ``index``, for at most ``wait`` seconds (0 means
        five minutes, the maximum is ten) plus up to a sixteenth of jitter.

        Raises:
            NoLeader: ``mode`` cannot be guaranteed.
        """


class StatusReader(Reader, Protocol):
    """Queries, and how current the server that answers them is."""

    @property
    def known_leader(self) -> bool:
        """Whether a leader is known."""

    @property
    def last_contact(self) -> float:
        """Seconds since this server heard from the leader; 0 on the leader."""

    @property
    def disconnected_for(self) -> float:
        """Seconds for which no server has been reachable; 0 while one is."""


class LocalReader(StatusReader, Protocol):
    """What a response cache needs: reads without a task, and when a live answer may be reused."""

    def ask(self, question: Question) -> Answer:
        """Read from the local state without waiting.

        Raises:
            NoLeader: the state is not known to be fresh; see :meth:`may_answer`.
            MustWait: the evaluation takes long; use :meth:`read`.
        """

    def try_read(
        self, question: Question, mode: Mode = "default"
    ) -> Answer | asyncio.Future[Answer | None] | None:
        """A read that does not block, without a task; ``None`` if the caller must use :meth:`read`.

        What was not asked recently is neither cached nor watched, so its answer is not ``live``.

        Raises:
            RegistryError: the question is refused. A future raises it as well.
        """

    def may_answer(self) -> bool:
        """Whether a default-mode read can be served locally now, without an RPC."""

    def may_be_stale(self) -> bool:
        """Whether a stale read can be served from a live answer, without an RPC."""

    async def confirm(self, mode: Mode = "default") -> None:
        """Wait until live answers are as fresh as ``mode`` requires, or raise ``NoLeader``."""

    def authorizer_of(self, secret: str) -> tuple[Authorizer, int] | None:
        """The authorizer of a token in the local state, and the index of its ACL records.

        Tokens that share an authorizer read the same data.
        ``None`` for an unknown or anonymous token, and wherever the state is not local.
        """


class Datacenters(Protocol):
    """The routes to other datacenters."""

    def for_datacenter(self, datacenter: str) -> Backend | None:
        """The servers of another datacenter; ``None`` if it is known that there is no route."""

    async def areas(self) -> Sequence[Area]:
        """The known datacenters, nearest first; ``NoLeader`` if no server answers."""


class Operator(Protocol):
    """Operator requests."""

    async def operate(self, order: AnyOperatorRequest) -> Any:
        """Execute an operator request, or raise ``Refused``; ``RESULTS`` has the result's type."""


class LeafSigner(Reader, Protocol):
    """The Connect CA: its roots are read, and it signs leaves."""

    async def sign_leaf(self, request: str, *, token: str = "") -> IssuedLeaf:
        """Have the Connect CA sign a CSR (PEM).

        Raises:
            Refused: the CSR is invalid, or Connect is disabled.
            Overloaded: the signing rate limit is exceeded.
        """


class CoordinateSink(Protocol):
    """The receiver of coordinate updates."""

    async def update_coordinate(self, place: NodeCoordinate) -> None:
        """Queue a coordinate for the leader's next batch; ``Refused`` if it is invalid."""


class Registry(Reader, Protocol):
    """Reads and writes, for the agent's background tasks."""

    async def write(self, command: AnyCommand, origin: Origin = SERVER) -> object:
        """Replicate ``command``; return its result once it is durable and applied.

        Raises:
            RegistryError: refused, overloaded, or the outcome is unknown.
        """

    def with_token(self, secret: str) -> Registry:
        """This backend scoped to the token ``secret`` (empty: anonymous); itself without ACLs.

        A server does not authorize its own calls on the unscoped backend: those are internal.
        """


class Backend(LocalReader, Registry, Datacenters, Operator, LeafSigner, CoordinateSink, Protocol):
    """The servers of one datacenter: every port, and the rest of what the HTTP API uses."""

    def propose(self, command: AnyCommand, origin: Origin) -> asyncio.Future[object] | None:
        """Start a write without a task; ``None`` if the caller must use :meth:`write`.

        That is so without a connection to the leader, and for a write of several log entries.
        The future must not be cancelled: the write goes on, and the leader tracks it by the future.

        Raises:
            RegistryError: refused at once, or overloaded.
        """

    def outcome(self, proposed: asyncio.Future[object]) -> object:
        """The result of a finished :meth:`propose`.

        Raises:
            NotLeader: nothing was done; retry with :meth:`write`.
            RegistryError: refused, or the outcome is unknown.
        """

    async def configure_authority(self, config: CAConfiguration, origin: Origin = SERVER) -> None:
        """Reconfigure the Connect CA; ``Refused`` if ``config`` is invalid or Connect is off."""

    async def renew_session(self, session: str) -> Session:
        """Restart a session's TTL; ``NotFound`` if there is no such session."""

    @override
    def with_token(self, secret: str) -> Backend:
        """The whole backend, scoped to the token ``secret``."""

    async def fire(self, name: str, payload: bytes) -> None:
        """Gossip a user event; ``RegistryError`` if it is too large or no server could send it."""

    async def report(self, flows: Sequence[Flow]) -> None:
        """Queue mesh flows for the leader's next batch; all are ``Refused`` if one is invalid."""

    @property
    def format_version(self) -> int:
        """The format version of the oldest server."""

    @property
    def leader_address(self) -> str:
        """``host:port`` of the leader; empty while there is none."""

    def peers(self) -> list[str]:
        """``host:port`` of every voter."""

    async def refresh(self) -> None:
        """Fetch ``leader_address`` and ``peers`` again, if they come over RPC."""

    async def open_snapshot(self, *, stale: bool = False) -> ArchiveReader:
        """Save a snapshot archive; with ``stale``, from any server's state.

        Raises:
            RegistryError: no leader, or a disk error.
        """

    async def restore_snapshot(
        self, pieces: AsyncIterator[bytes], origin: Origin, *, consent: Consent = NO_CONSENT
    ) -> LeftOut:
        """Restore the archive in ``pieces`` on all servers; return the Consul data left out.

        Raises:
            RegistryError: the archive is invalid, no leader, or the outcome is unknown.
        """
