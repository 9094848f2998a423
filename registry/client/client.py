"""The client agent's ``Backend``: RPC to the servers, with failover and a cache.

A one-off read goes to a server. A repeated or blocking read is served from a local copy that a
server keeps current (:mod:`.subscriptions`); its freshness is confirmed by a small fence RPC
(:mod:`.server_connection`). :mod:`.failover` chooses the server for every other call.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from random import Random
from typing import Any, Final, cast, override

from lictor import phrases
from lictor.registry.backend.interface import Backend
from lictor.registry.backend.token_scoped import TokenScopedBackend
from lictor.registry.backend.writes import WriteAPI
from lictor.registry.errors import (
    InvalidRequest,
    NoLeader,
    NoToken,
    Overloaded,
    PermissionDenied,
    Refused,
    RegistryError,
    Unavailable,
)
from lictor.registry.limits.rate_limits import RateLimiter
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.format_version import FORMAT_VERSION
from lictor.registry.model.questions.acl import ReadOwnToken
from lictor.registry.model.questions.base import Mode, Question, length_of
from lictor.registry.model.questions.catalog import NodeChecks, NodeServices
from lictor.registry.model.questions.cluster import ReadReplicated
from lictor.registry.model.questions.history import PlanRollback, PlanUndelete, ReadChanges
from lictor.registry.model.questions.txn import FindClaims, TryWrites
from lictor.registry.model.questions.wrappers import At, WithToken, plain_question
from lictor.registry.model.restore_consent import NO_CONSENT, Consent
from lictor.registry.model.server_tags import ServerInfo
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.blocking import BlockingQueries, effective_wait
from lictor.registry.rpc.admission import operation_of_question
from lictor.registry.rpc.codec import answer_of, can_ask, leaders_result, reading_call, result_of
from lictor.registry.rpc.pool import ConnectionPool
from lictor.registry.rpc.protocol import (
    Area,
    Areas,
    AuthenticatableCall,
    AuthenticatedCall,
    Call,
    Failed,
    Forward,
    Outcome,
    Read,
    Reading,
    Relayed,
    RelayTransfer,
    Returned,
    ServerStatus,
    SnapshotCall,
    Status,
    Write,
    plain_call,
)
from lictor.registry.rpc.timeouts import within
from lictor.registry.snapshots.losses import LeftOut
from lictor.registry.snapshots.remote import call_at, open_remote, restore_remote
from lictor.registry.snapshots.save import ArchiveReader
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import shield

from .failover import ServerFailover, rpc_addresses
from .recent_reads import RecentReads
from .relayed import LOCAL_ONLY, RelayedServers
from .server_connection import ServerConnection, retrieve_exception
from .server_list import ServerList
from .servers_default import ServersDefault
from .subscriptions import Subscriptions

MAX_CACHED_LENGTH: Final = 4096
"""Length in characters above which a question gets no subscription."""


def _is_read_once(question: Question) -> bool:
    """Whether a subscription to ``question`` would only be woken by eviction, or never reused."""
    inner = question.question if isinstance(question, WithToken) else question
    if isinstance(inner, FindClaims | TryWrites):
        return True
    return isinstance(inner, At | ReadChanges | PlanRollback | PlanUndelete | ReadReplicated)


class RemoteServers(WriteAPI):
    """The servers of a datacenter, over RPC. Implements :class:`~.interface.Backend`.

    ``servers`` lists the live servers, ``agents`` counts all cluster members, and ``node`` is this
    agent's name. ``hold``: seconds that a request waits for a server that can serve it; with
    ``insists``, even while none is reachable. ``shown`` maps a token to the one that is sent.
    ``limiter`` is charged for each call and read, even a cached one.
    ``may_be_rebuilt``: whether another cluster, which uses the same indexes, may take their place.
    ``judged``: whether ACLs are enabled.
    """

    def __init__(
        self,
        runtime: Runtime,
        servers: Callable[[], Sequence[ServerInfo]],
        *,
        callers: ConnectionPool,
        hold: float,
        agents: Callable[[], int] = lambda: 1,
        insists: bool = True,
        judged: bool = False,
        forwarded_token: Callable[[str], str] = lambda secret: secret,
        limiter: RateLimiter | None = None,
        node: str = "",
        may_be_rebuilt: bool = False,
    ) -> None:
        self._synced = (NodeServices(node), NodeChecks(node))
        """Anti-entropy's reads. A subscription would resend them whole after each of its writes."""
        self._limiter = limiter or RateLimiter(runtime.clock)
        self._blocking = BlockingQueries(runtime, read=partial(self._read_together, mode="stale"))
        self._clock = runtime.clock
        self._servers = servers
        self._callers = callers
        self._hold = hold
        self._acls_enabled = judged
        self.forwarded_token = forwarded_token
        rng = Random(runtime.rng.getrandbits(64))  # noqa: S311 - spreads load, no secret
        rotation = ServerList(rng)
        self.uplink = ServerConnection(
            runtime,
            self._callers,
            rotation,
            partial(rpc_addresses, servers),
            hold=hold,
            agents=agents,
            insists=insists,
        )
        self.uplink.copies.trusts_versions = not may_be_rebuilt
        self._failover = ServerFailover(
            runtime.clock, callers, rotation, servers, self.uplink, self._limiter, hold=hold
        )
        self._recent = RecentReads(runtime.clock.now)
        self._reading: dict[tuple[Question, Mode], asyncio.Task[Answer]] = {}
        """Reads about to be sent, shared by all callers that want them."""
        self._status = ServerStatus(0, (), ())
        self.servers_default = ServersDefault(runtime, self._poll_status)

    async def close(self) -> None:
        """Close all connections."""
        await self._blocking.close()
        await self.uplink.close()
        await self._callers.close()

    @property
    def copies(self) -> Subscriptions:
        """The cached answers."""
        return self.uplink.copies

    @property
    def format_version(self) -> int:
        """The format version of the oldest live server."""
        return min((server.format_version for server in self._servers()), default=FORMAT_VERSION)

    # -- writes ------------------------------------------------------------------------------------

    acl_settings: Final = ACLSettings()
    """A placeholder: the servers substitute their own settings."""

    def with_token(self, secret: str) -> Backend:
        """See :class:`~.interface.Backend`."""
        return (
            TokenScopedBackend(self, lambda: self.forwarded_token(secret), self.acl_settings)
            if self._acls_enabled
            else self
        )

    @override
    async def execute(self, call: AuthenticatableCall | AuthenticatedCall, kind: Any = Any) -> Any:
        return result_of(await self.send_call(call), kind)

    def propose(
        self, command: AnyCommand, origin: Origin, secret: str | None = None
    ) -> asyncio.Future[object] | None:
        """Start a write without a task, for the token ``secret`` if one is given."""
        write = Write(command, origin)
        call = write if secret is None else AuthenticatedCall(secret, write)
        return self._failover.begin_at_leader(call)

    def outcome(self, proposed: asyncio.Future[object]) -> object:
        """See :class:`~.interface.Backend`."""
        return leaders_result(cast(Outcome, proposed.result()))

    def ask(self, question: Question) -> Answer:
        """Always raise ``NoLeader``: no copy is known to be fresh without an RPC."""
        raise NoLeader(phrases.NO_LEADER)

    def may_answer(self) -> bool:
        """Never: see :meth:`ask`."""
        return False

    def may_be_stale(self) -> bool:
        """Whether a server has recently confirmed the age of the copies."""
        return self.uplink.is_responsive

    async def confirm(self, mode: Mode = "default") -> None:
        """See :class:`~.interface.Backend`; concurrent callers share one RPC."""
        await self.uplink.confirm(mode)

    def authorizer_of(self, secret: str) -> None:
        """Never known: tokens are resolved by the servers."""

    def try_read(
        self, question: Question, mode: Mode = "default"
    ) -> asyncio.Future[Answer | None] | None:
        """Send a one-off read to a connected server; see :class:`~.interface.Backend`."""
        outage = self.uplink.outage
        if self._limiter.enabled or outage.reason or self._is_hot(question):
            return None
        call, now = reading_call(question, mode=mode, index=0, wait=0.0), self._clock.now()
        address = self._failover.reader(call, now, stale=mode == "stale")
        caller = self._callers.open_caller(address)
        if caller is None:
            return None
        try:
            done = caller.begin_with(call, partial(self._arrived, question, mode, address, now))
        except UnicodeEncodeError:  # see can_ask()
            return None
        self._recent.add(question)
        if mode == "stale":
            outage.expect()
        return done

    def _arrived(
        self,
        question: Question,
        mode: Mode,
        address: str,
        sent_at: float,
        done: asyncio.Future[Answer | None],
        outcome: Outcome | None,
    ) -> None:
        """Finish a :meth:`try_read`. If the server failed, :meth:`read` tries the others."""
        if done.cancelled():
            return
        try:
            if isinstance(outcome, Returned):
                done.set_result(self._answer_of(question, mode, address, outcome, sent_at))
                return
            if isinstance(outcome, Failed):
                self.uplink.outage.answered()
                raise self._failover.error_of(address, outcome)
        except Exception as error:  # noqa: BLE001 - it is the caller's to see
            done.set_exception(error)
            retrieve_exception(done)
            return
        if outcome is None:
            self._failover.failed(address)
        self._recent.discard(question)  # the retry is no repeat
        done.set_result(None)

    async def read(
        self, question: Question, *, mode: Mode = "default", index: int = 0, wait: float = 0.0
    ) -> Answer:
        """See :class:`~.interface.Backend`. The answer is ``live`` if it has a subscription."""
        if self._limiter.enabled:
            self._limiter.admit(operation_of_question(question))
        if question not in self.copies and not can_ask(question):
            return await self._read_nothing(question, index=index, wait=wait)
        if length_of(question) > MAX_CACHED_LENGTH or _is_read_once(question):
            return await self._read_once(question, mode=mode, index=index, wait=wait)
        if not index and not self._is_hot(question):
            self._recent.add(question)
            return await self._read_once(question, mode=mode)
        until = self._clock.now() + effective_wait(wait)
        try:
            if not index and mode == "default" and self._skips_copy(question):
                return await self._read_together(question, mode)
            current = partial(self._current, question, mode, blocks=index > 0)
            return await self._blocking.run(await current(), index, wait, current)
        except Overloaded:  # no subscription: too many, or the watch takes too long
            left = until - self._clock.now()
            return await self._read_once(
                question, mode=mode, index=index if left > 0 else 0, wait=max(left, 0.0)
            )

    async def read_once(
        self, question: Question, *, mode: Mode = "default", index: int = 0, wait: float = 0.0
    ) -> Answer:
        """:meth:`read` without a subscription, however often it is repeated."""
        if not can_ask(question):
            return await self._read_nothing(question, index=index, wait=wait)
        return await self._read_once(question, mode=mode, index=index, wait=wait)

    async def _read_nothing(self, question: Question, *, index: int, wait: float) -> Answer:
        """The answer to a question that no record can match."""

        async def current() -> Answer:
            try:
                return self.copies.owner.get(question)
            except NoToken:  # only a server knows the token, and none can be asked this
                if type(question) is WithToken and can_ask(ReadOwnToken(question.secret)):
                    raise InvalidRequest("names must be valid UTF-8") from None
                raise

        return await self._blocking.run(await current(), index, wait, current)

    def _skips_copy(self, question: Question) -> bool:
        """Whether a plain read may save round trips to a distant leader. Raises ``Overloaded``."""
        self.uplink.distance.count_read(self._clock.now())
        if not self.uplink.distance.is_far:
            return False
        self.uplink.attach_soon()
        return not self.copies.is_worth_a_fence(question)

    def _is_hot(self, question: Question) -> bool:
        """Whether ``question`` has a subscription or should get one."""
        copies = self.uplink.copies
        if question in copies:
            return True
        is_repeated = self._recent.is_repeated(question, subscriptions=len(copies))
        return is_repeated and plain_question(question) not in self._synced

    async def _current(self, question: Question, mode: Mode, *, blocks: bool) -> Answer:
        """The cached answer if it is as fresh as ``mode`` requires, else one from a server."""
        copies, uplink = self.copies, self.uplink
        if mode == "stale":
            if uplink.is_responsive and (found := copies.find(question)) is not None:
                return found
            if not blocks:
                return await uplink.outage.guard(partial(self._confirmed, question, mode))
        return await self._confirmed(question, mode, blocks=blocks)

    async def _confirmed(self, question: Question, mode: Mode, *, blocks: bool = False) -> Answer:
        copies, uplink = self.copies, self.uplink
        until = self._clock.now() + self._hold
        await uplink.attached()
        try:
            await copies.get(question, until=until, blocks=blocks)
        except PermissionDenied:  # a follower may not have the token or its policy yet
            if mode == "stale":
                raise
            await uplink.confirm(mode)
            await copies.get(question, until=self._clock.now() + self._hold, blocks=blocks)
        await uplink.confirm(mode)
        is_fresh = uplink.is_responsive if mode == "stale" else not copies.is_unconfirmed(question)
        found = copies.find(question)  # again: the earlier one may be outdated
        if found is not None and is_fresh:
            return found
        return await self._read_together(question, mode)

    async def _read_together(self, question: Question, mode: Mode) -> Answer:
        """Read from a server; callers in the same loop iteration share one RPC."""
        reading = self._reading.get((question, mode))
        if reading is None:
            begun = self._read_for_all(question, mode)
            reading = asyncio.get_running_loop().create_task(begun)
            reading.add_done_callback(retrieve_exception)
            self._reading[question, mode] = reading
        return await shield(reading)

    async def _read_for_all(self, question: Question, mode: Mode) -> Answer:
        del self._reading[question, mode]  # a later caller must not get an older result
        return await self._read_once(question, mode=mode)

    async def _read_once(
        self, question: Question, *, mode: Mode, index: int = 0, wait: float = 0.0
    ) -> Answer:
        """Read from a server, without caching."""
        call = reading_call(question, mode=mode, index=index, wait=wait)
        at = self._clock.now()
        # a deny must reach a secondary sooner than a ping finds a server that hangs
        is_urgent = index and type(plain_question(question)) is ReadReplicated
        failover = self._failover
        sending = failover.call_two(call) if is_urgent else self._send(call)
        address, outcome = await sending
        return self._answer_of(question, mode, address, outcome, at)

    def _answer_of(
        self, question: Question, mode: Mode, address: str, outcome: Returned, at: float
    ) -> Answer:
        """The result of a one-off read that was sent to ``address`` at the instant ``at``."""
        reading: Reading = result_of(outcome, Reading)
        self.uplink.record_read(address, reading, mode=mode, at=at)
        if not reading.known_leader:
            self._failover.failed(address)
        answer = answer_of(question, reading, self.uplink.copies.owner)
        answer.live = False
        return answer

    def for_datacenter(self, datacenter: str) -> RelayedServers:
        """The servers of another datacenter, through ours, which know whether it exists."""
        return RelayedServers(
            self, datacenter, acls_enabled=self._acls_enabled, owner=self.uplink.copies.owner
        )

    async def send_call(self, call: Call) -> Returned:
        """Execute ``call`` on some server, with failover, and return the encoded result."""
        return (await self._send(call))[1]

    async def _send(self, call: Call) -> tuple[str, Returned]:
        send, outage = partial(self._failover.call, call), self.uplink.outage
        inner = plain_call(call.call if isinstance(call, Forward) else call)
        is_stale = isinstance(inner, Read) and inner.mode == "stale" and inner.index <= 0
        found = await (outage.guard(send) if is_stale else send())
        outage.answered()
        return found

    async def areas(self) -> list[Area]:
        """The datacenters that a server knows, nearest to it first."""
        found: list[Area] = result_of(await self.send_call(Areas()), list[Area])
        return found

    async def refresh(self) -> None:
        """Fetch the leader and the peers; ``RegistryError`` if no server answers."""
        self._status = result_of(await self.send_call(Status()), ServerStatus)

    async def epoch(self) -> tuple[int, int] | None:
        """The log's term and the last restore's index; ``None`` while no leader accepts writes."""
        try:
            address, status = await self._poll_status()
        except RegistryError:
            return None
        if not status.denies_by_default:
            await self._recheck_denying_server()
        if not status.leader:
            self._failover.failed(address)
            return None
        return None if status.leader_refuses_writes else (status.last_term, status.restored_at)

    async def _poll_status(self) -> tuple[str, ServerStatus]:
        """The address and status of some server, whose default intention policy is recorded."""
        address, outcome = await self._failover.call(Status())
        return address, self._record_default(address, outcome)

    def _record_default(self, address: str, outcome: Returned) -> ServerStatus:
        status: ServerStatus = result_of(outcome, ServerStatus)
        live = rpc_addresses(self._servers)
        self.servers_default.record(address, denies=status.denies_by_default, live=live)
        return status

    async def _recheck_denying_server(self) -> None:
        """Ask a server that has reported a default deny again, since another one allows."""
        if (address := next(iter(self.servers_default.denying), None)) is None:
            return
        try:
            outcome = await within(
                self._clock, self._hold, self._callers.call(address, Status()), peer=address
            )
        except OSError, RegistryError:
            return  # its deny holds until it answers, or gossip finds it failed
        if isinstance(outcome, Returned):
            self._record_default(address, outcome)

    @property
    def known_leader(self) -> bool:
        """Whether the server that answered last knew a leader."""
        return self.uplink.known_leader

    @property
    def last_contact(self) -> float:
        """Seconds since that server had heard from the leader."""
        return self.uplink.last_contact

    @property
    def disconnected_for(self) -> float:
        """Seconds for which no server has been reachable; 0 while one is, or none is needed."""
        return self.uplink.disconnected_for

    @property
    def leader_address(self) -> str:
        """``host:port`` of the leader, as of the last :meth:`refresh`."""
        return self._status.leader

    def peers(self) -> list[str]:
        """``host:port`` of every Raft member, as of the last :meth:`refresh`."""
        return list(self._status.peers)

    @property
    def known_servers(self) -> int:
        """How many servers are alive."""
        return len(self._servers())

    # -- RPC ---------------------------------------------------------------------------------------

    async def open_snapshot(
        self, *, stale: bool = False, secret: str | None = None
    ) -> ArchiveReader:
        """Save a snapshot, for the token ``secret`` if one is given."""
        return await open_remote(self._callers, self._failover.call, stale=stale, secret=secret)

    async def restore_snapshot(
        self,
        pieces: AsyncIterator[bytes],
        origin: Origin,
        *,
        secret: str | None = None,
        consent: Consent = NO_CONSENT,
    ) -> LeftOut:
        """Restore a snapshot, for the token ``secret`` if one is given."""
        return await restore_remote(
            self._callers,
            self._failover.call,
            pieces,
            origin,
            secret=secret,
            consent=consent,
        )

    async def relay_transfer(self, relayed: RelayTransfer) -> Relayed:
        """Execute a snapshot call for a client agent of the datacenter that this server is in."""
        call, address = relayed.call, relayed.address
        if not isinstance(plain_call(call), SnapshotCall):
            raise Refused(LOCAL_ONLY)
        if isinstance(call, AuthenticatedCall):
            call = AuthenticatedCall(self.forwarded_token(call.secret), call.call)
        if not address:
            address, result = await self._failover.call(call)
        elif address in rpc_addresses(self._servers):
            result = await call_at(self._callers, address, call)
        else:
            raise Unavailable("the server that has the snapshot transfer is gone")
        return Relayed(address, bytes(result.value))
