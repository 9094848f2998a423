"""Incoming RPC: turns a call into a read or write of this server, and encodes the outcome.

Invariant
    With ACLs enabled, only this process makes calls without a token. ``handle`` and ``begin``
    give the anonymous token to a call that arrives without one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Protocol, override

import msgspec
from msgspec.structs import replace

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.raft.errors import HandingOver, NotLeader
from lictor.registry.backend.membership import MembershipView
from lictor.registry.backend.servers import Servers
from lictor.registry.client.client import RemoteServers
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.model.operator.agents import SelfCheck
from lictor.registry.model.questions.base import Mode, Question
from lictor.registry.model.responses import Settled
from lictor.registry.queries.answer import Answer
from lictor.registry.rpc.codec import failed, returned
from lictor.registry.rpc.protocol import (
    AcceptResult,
    Areas,
    AuthenticatableCall,
    AuthenticatedCall,
    Call,
    Fence,
    FenceResult,
    Forward,
    Outcome,
    Read,
    Reading,
    Redirect,
    RelayTransfer,
    Returned,
    ServerStatus,
    Status,
    Unwatch,
    Watch,
    Write,
)
from lictor.registry.rpc.result_sender import (
    LargeResult,
    Served,
    large_reading,
    returned_in_parts,
    sendable,
)
from lictor.registry.rpc.secret_proofs import AdmissionCall
from lictor.registry.rpc.subscriber import Watched

from .datacenters import RemoteDatacenters
from .forwarding import Forwarder
from .replica import Replica


class LocalServer(Servers, Watched, Protocol):
    """What a call needs of the :class:`~.server.Server`, beyond the backend."""

    self_check: Callable[[], SelfCheck]

    async def execute_here(self, request: AuthenticatableCall | AuthenticatedCall) -> object:
        """Authorize and execute ``request``; raise ``NotLeader`` or ``HandingOver`` to redirect."""

    @override
    def scoped_question(self, call: Read | Watch) -> Question:
        """The question in ``call``, scoped to the call's token."""

    @override
    def try_read(self, question: Question, mode: Mode = "default") -> Answer | None:
        """The answer from the local state, if that needs no waiting."""


class IncomingRPC:
    """Serves the calls of other agents."""

    def __init__(
        self,
        server: LocalServer,
        *,
        datacenter: str,
        replica: Replica,
        forwarder: Forwarder,
        datacenters: RemoteDatacenters,
        membership: MembershipView,
        acls_enabled: bool,
        default_allow: bool,
    ) -> None:
        self._server = server
        self._datacenter = datacenter
        self._replica = replica
        self._raft = replica.node
        self._datacenters = datacenters
        self._membership = membership
        self._acls_enabled = acls_enabled
        self._default_allow = default_allow
        self.forward = partial(forwarder.forward, local=self._serve_here)
        """Sends a call to the leader, or serves it here if this server is elected meanwhile."""

    async def handle(self, call: Call) -> Served:
        """Serve a call that arrived over RPC."""
        return await self._dispatch(self._authenticated(call))

    def begin(self, call: Call, respond: Callable[[Outcome], None]) -> bool:
        """:meth:`handle` without a task, for a call that needs no waiting; whether it was one."""
        if type(call) is Read:
            return not call.index and self._begin_read(call, respond)
        secret, write = (call.secret, call.call) if type(call) is AuthenticatedCall else ("", call)
        if type(write) is not Write or not self._raft.is_leader:
            return False
        try:
            proposed = self._server.propose(write.command, write.origin, secret)
        except Exception as error:  # noqa: BLE001 - it is returned to the caller
            respond(failed(error))
            return True
        if proposed is not None:
            proposed.add_done_callback(partial(self._respond, respond))
        return proposed is not None

    def _begin_read(self, call: Read, respond: Callable[[Outcome], None]) -> bool:
        try:
            answer = self._server.try_read(self._server.scoped_question(call), call.mode)
            if answer is None or answer.is_large:
                return False
            outcome: Outcome = returned(self._reading(answer, answer.packed))
        except Exception as error:  # noqa: BLE001 - it is returned to the caller
            outcome = failed(error)
        respond(outcome)
        return True

    def _respond(
        self, respond: Callable[[Outcome], None], proposed: asyncio.Future[object]
    ) -> None:
        outcome: Outcome
        try:
            outcome = returned(self._replica.outcome(proposed))
        except NotLeader:
            outcome = Redirect(self._server.leader_address)
        except Exception as error:  # noqa: BLE001 - it is returned to the caller
            outcome = failed(error)
        respond(outcome)

    def _authenticated(self, call: Call) -> Call:
        """``call`` with the anonymous token, if it needs a token and has none."""
        if not self._acls_enabled or not isinstance(call, AuthenticatableCall):
            return call
        return AuthenticatedCall("", call)

    async def _serve_here(self, call: Call) -> Outcome:
        outcome = await self._dispatch(call)
        if isinstance(outcome, LargeResult):
            return await outcome.whole(self._server.evaluator.workers)
        return outcome

    async def _dispatch(self, call: Call) -> Served:
        """Serve ``call`` and encode the outcome. A call without a token is trusted here."""
        try:
            if isinstance(call, Read):
                return await self._serve_read(call)
            if isinstance(call, Fence):
                await self._server.confirm(call.mode)
                return returned(
                    FenceResult(
                        self._server.known_leader,
                        self._server.last_contact,
                        self._server.applied_index,
                    )
                )
            if isinstance(call, Areas):
                return returned(self._membership.areas())
            if isinstance(call, Forward):
                return await self._relay(call)
            if isinstance(call, RelayTransfer):
                return returned(await self._remote(call.datacenter).relay_transfer(call))
            if isinstance(call, Status | Watch | Unwatch | AcceptResult | AdmissionCall):
                # all but the first are served before they get here
                return returned(self._status(call))
            result = await self._server.execute_here(call)
            if type(result) is Settled:  # a transaction's result can hold a whole KV tree
                encode = partial(returned_in_parts, result)
                return await self._server.evaluator.workers.run_after_write(encode)
            return returned(result)
        except NotLeader, HandingOver:
            return Redirect(self._server.leader_address)
        except RegistryError as error:
            return failed(error)

    async def _serve_read(self, call: Read) -> Served:
        answer = await self._server.read(
            self._server.scoped_question(call), mode=call.mode, index=call.index, wait=call.wait
        )
        workers = self._server.evaluator.workers
        value = await workers.run(partial(sendable, answer), shared=answer.encodings)
        if isinstance(value, bytes):
            return returned(self._reading(answer, value))
        return large_reading(self._reading(answer, b""), value)

    def _reading(self, answer: Answer, packed: bytes) -> Reading:
        raft, value = self._raft, msgspec.Raw(packed)
        known_leader, age = raft.leader_id is not None, raft.last_contact()
        return Reading(
            answer.index, known_leader, age, value, raft.applied_index, 0, answer.filtered
        )

    async def _relay(self, call: Forward) -> Returned:
        """Forward a call to another datacenter, or to a leader that the caller cannot reach."""
        if call.datacenter == self._datacenter:
            return (await self.forward(self._authenticated(call.call)))[1]
        remote, inner = self._remote(call.datacenter), call.call
        if self._acls_enabled and isinstance(inner, Read | AuthenticatedCall):
            inner = replace(inner, secret=self._datacenters.outbound_token(inner.secret))
        return await remote.send_call(inner)

    def _remote(self, datacenter: str) -> RemoteServers:
        remote = self._datacenters.get(datacenter)
        if remote is None:
            raise Refused(phrases.NO_PATH, code=ErrorCode.DATACENTER_UNREACHABLE)
        return remote

    def _status(self, call: Call) -> ServerStatus:
        node = self._raft
        return ServerStatus(
            node.node_id,
            node.configuration.members,
            self._membership.founders(),
            self._server.leader_address,
            tuple(self._server.peers()),
            self._server.last_contact,
            node.last_term,
            node.last_index,
            node.storage_fault,
            self._server.self_check() if isinstance(call, Status) and call.self_check else None,
            restored_at=self._replica.machine.state.restored_at,
            voters=tuple(sorted(node.configuration.all_voters)),
            commit_index=node.commit_index,
            wall=self._replica.clock.wall(),
            leader_refuses_writes=node.leader_refuses_writes,
            denies_by_default=not self._default_allow,
        )
