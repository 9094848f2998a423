"""ACL replication: a secondary datacenter's leader copies tokens, policies and roles.

They are written only in the primary datacenter. A secondary forwards such a write, and
acknowledges it after it has replicated the result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

import msgspec
import structlog

from lictor.registry.errors import PermissionDenied, Refused, RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.acl import ACLToken, secret_digest
from lictor.registry.model.commands import (
    AnyCommand,
    CopyPolicies,
    CopyRoles,
    CopyTokens,
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    SetPolicy,
    SetRole,
    SetToken,
)
from lictor.registry.model.operator import RESULTS, BootstrapToken, LogOut, Replication
from lictor.registry.model.questions import ListPolicies, ListRoles, ListTokens, Question
from lictor.registry.queries.acl_filter import HIDDEN
from lictor.registry.rpc.protocol import AuthenticatableCall, AuthenticatedCall, Operate, Write
from lictor.registry.server.leader.routine import LeaderRoutine
from lictor.registry.state.store import State
from lictor.registry.state.table import Table
from lictor.runtime.interfaces import Clock

from .replication_diff import Copy, copies

if TYPE_CHECKING:
    from lictor.registry.backend.interface import Reader
    from lictor.registry.client.client import RemoteServers

log = structlog.get_logger("leader")

RETRY: Final = 5.0
"""Seconds until a failed replication round is retried."""


class Kind(msgspec.Struct, frozen=True):
    """One replicated record type."""

    name: str
    question: Question
    """Lists all records of the type."""
    copy: type[Copy]
    table: Callable[[State], Table[Any]]


KINDS: Final = (
    Kind("policies", ListPolicies(), CopyPolicies, attrgetter("policies")),
    Kind("roles", ListRoles(), CopyRoles, attrgetter("roles")),
    Kind("tokens", ListTokens(), CopyTokens, attrgetter("tokens")),
)


class ACLReplicator:
    """Replicates ACLs from the primary datacenter while this server leads, and forwards writes."""

    def __init__(
        self,
        machine: FSM,
        clock: Clock,
        submit: Callable[[AnyCommand], Awaitable[object]],
        *,
        datacenter: str,
        servers: Callable[[], RemoteServers | None],
        secret: Callable[[], str],
    ) -> None:
        """``servers`` returns those of the primary ``datacenter``, or ``None`` if none is known.

        ``secret`` returns the replication token, which may be empty.
        """
        self._machine = machine
        self._clock = clock
        self._submit = submit
        self._servers = servers
        self._secret = secret
        self._status = Replication(source=datacenter)
        self._problem = ""
        """The last error, so that it is logged only once."""
        self._copying = {kind.name: asyncio.Lock() for kind in KINDS}
        self._routine = LeaderRoutine("replication")

    def lead(self) -> None:
        """Start replicating."""
        self._routine.begin(self._follow_all)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`."""
        return self._routine.end()

    @property
    def status(self) -> Replication:
        """The replication status; meaningful on the leader."""
        is_running = self._routine.is_running and bool(self._secret())
        return msgspec.structs.replace(self._status, is_running=is_running)

    # -- replication -------------------------------------------------------------------------------

    async def _follow_all(self) -> None:
        await asyncio.gather(*map(self._follow, KINDS))

    async def copy_all(self) -> None:
        """Run one round for every type. Errors are ignored: a later round catches up."""
        for kind in KINDS:
            with suppress(RegistryError):
                await self._copy(kind)

    async def _follow(self, kind: Kind) -> None:
        while True:
            try:
                index = await self._copy(kind)
                await self._reader().read(kind.question, index=index)  # blocks until a change
            except RegistryError as error:
                self._note_problem(kind, str(error))
                await self._clock.sleep(RETRY)

    async def _copy(self, kind: Kind) -> int:
        """Replicate one record type; return the primary's index that was reached.

        Raises:
            RegistryError: the remote read or the local write failed.
        """
        async with self._copying[kind.name]:  # an older read must not be written last
            answer = await self._reader().read(kind.question)
            if any(isinstance(one, ACLToken) and one.secret_id == HIDDEN for one in answer.value):
                raise PermissionDenied('the replication token must have acl = "write"')
            ours = kind.table(self._machine.state).rows.values()
            commands = copies(kind.copy, ours, answer.value)
            for command in commands:
                await self._submit(command)
        index = max(1, answer.index)  # index 0 would not block
        if commands:
            log.info("acl records replicated", kind=kind.name, index=index)
        self._status = msgspec.structs.replace(
            self._status,
            indexes={**self._status.indexes, kind.name: index},
            last_success=int(self._clock.wall()),
        )
        self._problem = ""
        return index

    def _reader(self) -> Reader:
        """The primary's servers, scoped to the replication token.

        Raises:
            Refused: there is no such token, or no route.
        """
        secret = self._secret()
        if not secret:
            raise Refused("there is no replication token")
        return self._known_servers().with_token(secret)

    def _known_servers(self) -> RemoteServers:
        servers = self._servers()
        if servers is None:
            raise Refused("No path to datacenter")
        return servers

    def _note_problem(self, kind: Kind, problem: str) -> None:
        self._status = msgspec.structs.replace(
            self._status, last_error=int(self._clock.wall()), last_error_message=problem
        )
        if problem != self._problem:
            log.warning("acl replication failed", kind=kind.name, error=problem)
        self._problem = problem

    # -- forwarded writes --------------------------------------------------------------------------

    def must_forward(self, call: AuthenticatableCall) -> bool:
        """Whether ``call`` changes global ACL data, and so must run in the primary."""
        if isinstance(call, Operate):
            request = call.order
            if isinstance(request, LogOut):
                digest = secret_digest(request.secret)
                return any(not one.local for one in self._tokens.by("secret", digest))
            return isinstance(request, BootstrapToken)
        if not isinstance(call, Write):
            return False
        command = call.command
        if isinstance(command, DeleteToken):
            return self._is_shared(command.accessor)
        if isinstance(command, SetToken):
            token = command.token
            return self._is_shared(token.accessor_id) if command.exists else not token.local
        return isinstance(command, SetPolicy | DeletePolicy | SetRole | DeleteRole)

    @property
    def _tokens(self) -> Table[ACLToken]:
        return self._machine.state.tokens

    def _is_shared(self, accessor: str) -> bool:
        """Whether a token is global; an unknown one counts as global."""
        token = self._tokens.rows.get(accessor)
        return token is None or not token.local

    async def forward(self, request: AuthenticatedCall) -> object:
        """Execute a call in the primary, which authorizes it, and replicate the result.

        Raises:
            RegistryError: it failed, or the outcome is unknown.
        """
        call = request.call
        result = RESULTS[type(call.order)] if isinstance(call, Operate) else Any
        done: object = await self._known_servers().execute(request, result)
        await self.copy_all()
        return done
