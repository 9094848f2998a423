"""The server role: authorizes writes, commits them through Raft, and serves reads from the state.

The write path
    Every write is an RPC call struct, wrapped in an ``AuthenticatedCall`` if it is made for a
    token. :meth:`Server.execute` (local callers) and ``incoming.py`` (RPC) both pass it to
    :meth:`Server.execute_here`, which authorizes and executes it. On a follower, the first then
    forwards it and the second redirects the caller. :meth:`Server.propose` is the shortcut without
    a task for a write that needs no waiting; :class:`ACLEnforcer` decides for both.

A call without a token is this process's own, and is not authorized.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol, cast, override

from lictor import phrases
from lictor.raft.errors import FarBehind, HandingOver, NotLeader
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.backend.interface import Backend
from lictor.registry.backend.membership import MembershipView
from lictor.registry.backend.token_scoped import TokenScopedBackend
from lictor.registry.backend.writes import WriteAPI
from lictor.registry.errors import NoLeader, Overloaded, ReadElsewhere, RegistryError
from lictor.registry.limits.workers import CHEAP_RECORDS
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.federation import SetTokenVersion
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.operator.agents import SelfCheck
from lictor.registry.model.questions.acl import ReadOwnToken
from lictor.registry.model.questions.base import Mode, Question
from lictor.registry.model.questions.prepared_queries import FailOverQuery
from lictor.registry.model.questions.wrappers import WithToken
from lictor.registry.model.restore_consent import NO_CONSENT, Consent
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.queries.blocking import effective_wait, must_block
from lictor.registry.queries.token_resolver import shared_authorizer
from lictor.registry.rpc.codec import (
    answer_of,
    can_ask,
    leaders_result,
    question_of,
    reading_call,
    result_of,
)
from lictor.registry.rpc.protocol import (
    Area,
    AuthenticatableCall,
    AuthenticatedCall,
    ConfigureAuthority,
    FinishRestore,
    FireEvent,
    OpenRestore,
    OpenSnapshot,
    Operate,
    Outcome,
    Read,
    Reading,
    Renew,
    Report,
    Returned,
    ServerStatus,
    SignLeaf,
    Status,
    UpdateCoordinate,
    Watch,
    Write,
)
from lictor.registry.rpc.watch_table import WatchTable
from lictor.registry.snapshots.losses import LeftOut
from lictor.registry.snapshots.remote import open_remote, restore_remote
from lictor.registry.snapshots.save import ArchiveReader
from lictor.registry.snapshots.service import Snapshots
from lictor.registry.state.consul_owned import CA, SESSIONS, consul_owns, refusal, refuse_owned
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .acl.enforcer import ACLEnforcer, Authorized
from .acl.expiry_clock import run_expiry_clock
from .acl.global_reads import GlobalTokenReads
from .acl.primary_tokens import PrimaryTokens
from .datacenters import RemoteDatacenters
from .federation.forwarding import COMMANDS as REPLICATED_WRITES
from .federation.forwarding import WriteForwarder, authority_of
from .forwarding import Forwarder
from .incoming import IncomingRPC
from .leader.loop import LeaderLoop
from .operations.declarations import Sender, declaration_of
from .operations.dispatcher import OperationDispatcher
from .query_failover import fail_over
from .replica import Replica

CATCH_UP_WAIT: Final = 1.0
"""Seconds that a server which is far behind lets a blocking query wait at the leader at a time."""


class LockCheck(Protocol):
    """Knows of lock delays that the state may lack, just after a migration."""

    def unchecked(self, command: AnyCommand) -> Sequence[str]:
        """The keys to :meth:`check` before the leader proposes ``command``."""

    async def check(self, keys: Sequence[str]) -> None:
        """Store the delays of ``keys``."""


class Server(WriteAPI):
    """One server. Implements :class:`~.interface.Backend`, which documents the shared methods."""

    disconnected_for: Final = 0.0

    def __init__(
        self,
        *,
        datacenter: str,
        replica: Replica,
        leader: LeaderLoop,
        forwarder: Forwarder,
        snapshots: Snapshots,
        datacenters: RemoteDatacenters,
        membership: MembershipView,
        acl: ACLEnforcer | None,
        to_primary: WriteForwarder | None,
        self_check: Callable[[], SelfCheck],
        default_allow: bool,
    ) -> None:
        """``acl`` is ``None`` without ACLs, ``to_primary`` in the primary datacenter."""
        self._replica = replica
        self.leader = leader
        self.pool = forwarder.pool
        self.snapshots = snapshots
        self._datacenters = datacenters
        self._membership = membership
        self._acl = acl
        self._to_primary = to_primary
        self._tasks = TaskSet()
        self.operations = OperationDispatcher(replica.node)
        self.self_check = self_check
        self.lock_check: LockCheck | None = None
        self.raft = replica.node
        self.quota = replica.quota
        self.machine = replica.machine
        self.evaluator = replica.evaluator
        self.acl_settings = ACLSettings() if acl is None else acl.settings
        self.watches = WatchTable(lambda: self.answers.watched_bytes)
        # bound, not wrapped: most of these run on every read
        self.ask = replica.ask
        self.try_read = replica.try_read
        self.may_answer = replica.may_answer
        self.may_be_stale = replica.may_be_stale
        self.confirm = replica.confirm
        self.next_log_time = replica.next_log_time
        self.for_datacenter = datacenters.get
        self.older_servers = membership.older_servers
        self.known_areas = membership.areas
        self.rpc = IncomingRPC(
            self,
            datacenter=datacenter,
            replica=replica,
            forwarder=forwarder,
            datacenters=datacenters,
            membership=membership,
            acls_enabled=acl is not None,
            default_allow=default_allow,
        )
        self._forward = self.rpc.forward

    async def start(self) -> None:
        """Recover the state and start Raft. A single voter leads when this returns."""
        await self.leader.start()
        if self._acl is not None:
            self._tasks.start(run_expiry_clock(self._replica))

    async def hand_over(self) -> None:
        """Transfer leadership, if this server has it and there is another voter."""
        await self.raft.hand_over()

    async def close(self) -> None:
        """Stop, and close all collaborators. Every acknowledged write is on disk."""
        await self.leader.close()
        await self.snapshots.close()
        await cancel_and_wait(*self._tasks)
        if self._acl is not None and self._acl.remote is not None:
            await self._acl.remote.close()
        await self.pool.close()
        await self._datacenters.close()
        await self._replica.close()

    def set_primary(self, to_primary: WriteForwarder | None, remote: PrimaryTokens | None) -> None:
        """Send writes and token lookups to another primary; ``None`` if this is it."""
        self._to_primary = to_primary
        if self._acl is not None:
            if self._acl.remote is not None:
                self._tasks.start(self._acl.remote.retire())
            self._acl.use_remote(remote)
            self.answers.reset(self.machine.state)  # some rest on the former primary's tokens

    def with_token(self, secret: str) -> Backend:
        """This server, scoped to the token ``secret``."""
        return (
            self
            if self._acl is None
            else TokenScopedBackend(self, lambda: secret, self.acl_settings)
        )

    # -- writes -----------------------------------------------------------------------------------

    @override
    async def execute(self, call: AuthenticatableCall | AuthenticatedCall, kind: Any = Any) -> Any:
        try:
            return await self.execute_here(call)
        except NotLeader, HandingOver:
            return result_of((await self._forward(call))[1], kind)

    async def execute_here(self, request: AuthenticatableCall | AuthenticatedCall) -> object:
        """Authorize and execute ``request``; raise ``NotLeader`` or ``HandingOver`` to redirect."""
        call = request.call if isinstance(request, AuthenticatedCall) else request
        if self.machine.state.migration.rows and self.raft.is_leader:
            self._refuse_owned(call)
            locks = self.lock_check
            if locks and type(call) is Write and (keys := locks.unchecked(call.command)):
                secret = request.secret if isinstance(request, AuthenticatedCall) else None
                if (denied := (await self._authorize(secret, call)).denied) is not None:
                    return denied
                await locks.check(keys)
        if self._to_primary is not None and authority_of(call) is not None:
            secret = request.secret if isinstance(request, AuthenticatedCall) else None
            is_own = secret is None and self._acl is not None
            if not is_own or authority_of(call) == "hosts":
                self.leader.require_leadership()
                if await self._to_primary.must_forward(call):
                    result = await self._to_primary.forward(call, secret)
                    if self._acl is not None and self._acl.remote is not None:
                        self._acl.remote.note_written(call)
                    return result
        if type(call) is Write and self.raft.is_leader:
            records = self._replica.records_of(call.command)
            if records > CHEAP_RECORDS:  # before it is authorized, which must be current
                with await self.evaluator.workers.admit_command(records):
                    return await self._authorize_and_run(request)
        return await self._authorize_and_run(request)

    def _refuse_owned(self, call: AuthenticatableCall) -> None:
        """This precedes authorization: Consul may know a token that is not replicated yet."""
        state = self.machine.state
        if isinstance(call, Write):
            refuse_owned(state, call.command)
        elif isinstance(call, Operate) and consul_owns(state):
            if records := declaration_of(call.order).consul_owns:
                raise refusal(state, records)
        elif isinstance(call, Renew | ConfigureAuthority) and consul_owns(state):
            raise refusal(state, SESSIONS if isinstance(call, Renew) else CA)

    async def _authorize_and_run(self, request: AuthenticatableCall | AuthenticatedCall) -> object:
        if not isinstance(request, AuthenticatedCall):
            return await self._run(request)
        authorized = await self._authorize(request.secret, request.call)
        if authorized.denied is not None:
            return authorized.denied
        result = await self._run(authorized.call, authorized.accessor, request.secret)
        if authorized.filter is None:
            return result
        visible = partial(authorized.filter, result)
        return await self.evaluator.workers.run_after_write(visible)

    async def _authorize(self, secret: str | None, call: AuthenticatableCall) -> Authorized:
        if self._acl is None or secret is None:
            return Authorized(call)
        return await self._acl.authorize(secret, call)

    async def _run(
        self, call: AuthenticatableCall, accessor: str | None = "", secret: str | None = None
    ) -> object:
        """Pass an authorized call to the collaborator that executes it."""
        if isinstance(call, Write):
            return await self._replica.write(call.command, call.origin)
        if isinstance(call, Renew | UpdateCoordinate | Report | SignLeaf | ConfigureAuthority):
            return await self.leader.execute(call, accessor or "")
        if isinstance(call, Operate):
            return await self.operations.execute(call.order, Sender(accessor, secret))
        if isinstance(call, FireEvent):
            self._membership.fire(call.name, call.payload)
            return None
        return await self.snapshots.handle(call)

    def propose(
        self, command: AnyCommand, origin: Origin, secret: str | None = None
    ) -> asyncio.Future[object] | None:
        """Start a write without a task, for the token ``secret`` if one is given."""
        if self.machine.state.migration.rows and self.raft.is_leader:
            refuse_owned(self.machine.state, command)
            if self.lock_check and self.lock_check.unchecked(command):
                return None
        if self._to_primary is not None and type(command) in REPLICATED_WRITES:
            return None
        if self._acl is None or secret is None:
            if self.raft.is_leader:
                return self._replica.propose(command, origin)
            return self.pool.begin(self.leader_address, Write(command, origin))
        write = Write(command, origin)
        if (allowed := self._acl.authorize_now(secret, write)) is not None:
            return self._replica.propose(allowed.command, allowed.origin)
        if self.raft.is_leader:
            return None
        return self.pool.begin(self.leader_address, AuthenticatedCall(secret, write))

    def outcome(self, proposed: asyncio.Future[object]) -> object:
        """The result of a finished :meth:`propose`."""
        result = self._replica.outcome(proposed)
        return leaders_result(result) if isinstance(result, Outcome) else result

    # -- reads ------------------------------------------------------------------------------------

    async def record_token_version(self, write: SetTokenVersion, secret: str) -> None:
        """Have the version of the token ``secret`` written, and wait until it is applied here.

        A follower has no authority to write. It makes the leader look the token up anew.
        """
        if self.raft.is_leader:
            await self.write(write)
        elif self.known_leader and self.format_version >= self.machine.state.token_versions.since:
            own = WithToken(ReadOwnToken(secret), secret)
            await self._forward(reading_call(own, mode="default", index=0, wait=0.0))
            await self.confirm()

    def scoped_question(self, call: Read | Watch) -> Question:
        """The question in ``call``, scoped to the call's token."""
        question = question_of(call)
        return (
            question if self._acl is None else WithToken(question, call.secret, self.acl_settings)
        )

    def authorizer_of(self, secret: str) -> tuple[Authorizer, int] | None:
        """The authorizer of the token ``secret``; ``None`` if it is unknown or anonymous."""
        return shared_authorizer(self.machine.state, secret, self.acl_settings)

    async def read(
        self, question: Question, *, mode: Mode = "default", index: int = 0, wait: float = 0.0
    ) -> Answer:
        """Read in this datacenter, or in the one that has the answer."""
        try:
            return await self._read_here(question, mode, index, wait)
        except ReadElsewhere:
            assert isinstance(question, WithToken)
        if isinstance(question.question, FailOverQuery):
            known = [area.datacenter for area in self.known_areas()]
            return await fail_over(
                question, mode, replica=self._replica, datacenters=self._datacenters, known=known
            )
        assert self._acl is not None
        assert self._acl.remote is not None
        reads = GlobalTokenReads(self._replica, self._acl.remote)
        return await reads.read(question, mode, index, wait)

    async def _read_here(self, question: Question, mode: Mode, index: int, wait: float) -> Answer:
        """Read locally, or from the leader while this server's disk is full or it is far behind."""
        if mode != "stale" and self.raft.lacks_space and not self.raft.is_leader:
            return await self._read_at_leader(question, mode, index, wait)
        while True:
            try:
                await self.confirm(mode, patient=False)
                return await self._replica.read(question, mode, index, wait)
            except FarBehind:
                answer = await self._try_leader(question, mode, index, wait)
            if answer is None:
                await self.confirm(mode)
                return await self._replica.read(question, mode, index, wait)
            wait = effective_wait(wait) - CATCH_UP_WAIT
            if wait <= 0 or not must_block(answer, index):
                return answer

    async def _try_leader(
        self, question: Question, mode: Mode, index: int, wait: float
    ) -> Answer | None:
        """The leader's answer after at most a short wait; ``None`` if it cannot give one."""
        # the leader would treat an internal read, which has no token, as anonymous
        if can_ask(question) and (self._acl is None or isinstance(question, WithToken)):
            with suppress(Overloaded):
                wait = min(effective_wait(wait), CATCH_UP_WAIT)
                return await self._read_at_leader(question, mode, index, wait)
        return None

    async def _read_at_leader(
        self, question: Question, mode: Mode, index: int, wait: float
    ) -> Answer:
        _, outcome = await self._forward(reading_call(question, mode=mode, index=index, wait=wait))
        answer = answer_of(question, result_of(outcome, Reading), self.answers)
        answer.live = False
        return answer

    # -- snapshots --------------------------------------------------------------------------------

    async def open_snapshot(
        self, *, stale: bool = False, secret: str | None = None
    ) -> ArchiveReader:
        """Save a snapshot, for the token ``secret`` if one is given."""
        if stale:
            await self.confirm("stale")
            await self._authorize(secret, OpenSnapshot(stale))
            return await self.snapshots.export()
        try:
            await self._authorize(secret, OpenSnapshot(stale))
            return await self.snapshots.export_as_leader()
        except NotLeader:
            return await open_remote(self.pool, self._forward, stale=False, secret=secret)

    async def restore_snapshot(
        self,
        pieces: AsyncIterator[bytes],
        origin: Origin,
        *,
        secret: str | None = None,
        consent: Consent = NO_CONSENT,
    ) -> LeftOut:
        """Restore a snapshot, for the token ``secret`` if one is given."""
        if not self.raft.is_leader:
            return await restore_remote(
                self.pool,
                self._forward,
                pieces,
                origin,
                secret=secret,
                consent=consent,
            )
        await self._authorize(secret, OpenRestore())
        attributed = await self._authorize(secret, FinishRestore(0, origin))
        origin = cast(FinishRestore, attributed.call).origin
        upload = self.snapshots.upload()
        try:
            async for chunk in pieces:
                await upload.feed(chunk)
            return await self.snapshots.restore(upload, origin, consent=consent)
        except NotLeader as error:
            raise NoLeader(phrases.NO_LEADER) from error
        finally:
            await upload.close()

    # -- status -----------------------------------------------------------------------------------

    async def status_of(self, address: str, *, self_check: bool = False) -> ServerStatus | None:
        """The status of the server at ``address``; ``None`` if it does not answer."""
        try:
            outcome = await self.pool.call(address, Status(self_check, knows_cluster_id=True))
        except OSError, RegistryError:
            return None
        return result_of(outcome, ServerStatus) if isinstance(outcome, Returned) else None

    async def refresh(self) -> None:
        """Do nothing: a server's view of the leader and the peers is always current."""

    async def epoch(self) -> tuple[int, int] | None:
        """The term of the log and the index of the last restore; ``None`` without a leader."""
        return (self.raft.last_term, self.machine.state.restored_at) if self.known_leader else None

    async def areas(self) -> list[Area]:
        """The known datacenters, nearest first."""
        return self.known_areas()

    def peers(self) -> list[str]:
        """``host:port`` of every Raft member, voters and learners."""
        return [self.raft.address_of(member) or "" for member in self.raft.configuration.members]

    @property
    def answers(self) -> AnswerCache:
        """The cached answers over the replicated state."""
        return self.machine.answers

    @property
    def applied_index(self) -> int:
        """The highest log index applied here."""
        return self.raft.applied_index

    @property
    def known_leader(self) -> bool:
        """Whether a leader is known."""
        return self.raft.leader_id is not None

    @property
    def format_version(self) -> int:
        """The format version of the oldest server."""
        return self._replica.format_version

    @property
    def leader_address(self) -> str:
        """``host:port`` of the leader; empty while there is none."""
        return self._replica.leader_address

    @property
    def last_contact(self) -> float:
        """Seconds since this server heard from the leader; 0 on the leader."""
        return self.raft.last_contact()
