"""ACL enforcement for writes: the one place where a server authorizes a call."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from lictor.raft.errors import NotLeader
from lictor.registry.errors import NoLeader, NoToken, PermissionDenied, RegistryError
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.commands.cluster import CompleteRestore
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.txn import ApplyOperations
from lictor.registry.model.operator.migration import StartMigration
from lictor.registry.model.questions.acl import ReadRights
from lictor.registry.model.questions.wrappers import WithToken
from lictor.registry.model.responses import Settled
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.evaluator import MAX_RESOLUTIONS
from lictor.registry.queries.token_lookup import Unresolved
from lictor.registry.queries.token_resolver import Granted
from lictor.registry.rpc.protocol import (
    AbortTransfer,
    AuthenticatableCall,
    ConfigureAuthority,
    FinishRestore,
    FireEvent,
    OpenSnapshot,
    Operate,
    ReadChunk,
    Write,
    WriteChunk,
)
from lictor.registry.server.operations.declarations import declaration_of, ignores_token
from lictor.registry.server.replica import Replica
from lictor.registry.state.commands.txn import denied_steps
from lictor.registry.state.declarations import COMMANDS
from lictor.registry.state.permissions.check import PermissionCheck, management
from lictor.registry.state.permissions.in_flight import InFlight
from lictor.registry.state.store import State

from .last_manager import LastManagerGuard
from .permissions import CALLS, authorized_command, visible_results
from .primary_tokens import PrimaryTokens

MAX_BATCH_TOKENS: Final = 64
"""Tokens that stay resolved until the next batch is applied."""


def needs_leader(call: AuthenticatableCall) -> bool:
    """Whether only the leader can execute ``call``."""
    if isinstance(call, Operate):
        return declaration_of(call.order).needs_leader(call.order)
    if isinstance(call, OpenSnapshot):
        return not call.stale
    return not isinstance(call, FireEvent | ReadChunk | WriteChunk | FinishRestore | AbortTransfer)


def track(
    in_flight: InFlight, state: State, command: AnyCommand, applied: asyncio.Future[object]
) -> None:
    """Hold the claims of ``command`` until ``applied`` is done."""
    claims = COMMANDS[type(command)].claims
    if claims is not None and (held := in_flight.hold(claims(state, in_flight, command))):
        applied.add_done_callback(lambda _: in_flight.release(held))


class Authorized(msgspec.Struct, frozen=True):
    """The decision on a call that is not denied as a whole."""

    call: AuthenticatableCall
    """The call to execute. A write carries the token's accessor ID in its origin."""
    filter: Callable[[object], object] | None = None
    """Gives what the token may see of the result, if that is not all of it."""
    denied: Settled | None = None
    """For a transaction with denied operations: its result. It must not be executed."""
    accessor: str | None = ""
    """The token whose share a report uses; ``None`` if each audited request uses its own."""


class _Token(msgspec.Struct, frozen=True):
    """A resolved token. It holds while ``answer`` is live."""

    answer: Answer
    accessor: str
    check: PermissionCheck


class ACLEnforcer:
    """Authorizes calls against the tokens in the local state, and those of the primary."""

    def __init__(
        self, settings: ACLSettings, replica: Replica, remote: PrimaryTokens | None = None
    ) -> None:
        """``remote`` is given in a secondary datacenter."""
        self.settings = settings
        self._replica = replica
        self.use_remote(remote)
        self._node = replica.node
        self._in_flight = InFlight()
        self._acl_changes = 0
        """Commands in flight that may change a token's permissions."""
        self._restore: asyncio.Future[object] | None = None
        """The result of a restore in flight. Later commands will meet other tokens and records."""
        self._tokens: dict[str, _Token] = {}
        """By secret, since the last batch was applied."""
        self._managers = LastManagerGuard(replica.node, replica.machine, settings.datacenter)
        replica.manager_guard = self._managers
        replica.on_propose = self._proposed
        replica.machine.listen(lambda _: self._tokens.clear())

    def use_remote(self, remote: PrimaryTokens | None) -> None:
        """Resolve unknown tokens through ``remote``; ``None`` in the primary datacenter."""
        self.remote = remote
        self._replica.evaluator.resolve = None if remote is None else remote.resolve
        if remote is None:
            self._replica.machine.use_remote_tokens(None)

    def _proposed(self, state: State, command: AnyCommand, applied: asyncio.Future[object]) -> None:
        declared = COMMANDS[type(command)]
        if declared.claims is not None:
            track(self._in_flight, state, command, applied)
        if declared.acl is management:
            self._managers.proposed(command, applied)
            self._acl_changes += 1
            applied.add_done_callback(self._acl_change_ended)
        if type(command) is CompleteRestore:
            self._restore = applied
            applied.add_done_callback(self._restore_ended)

    def _restore_ended(self, applied: asyncio.Future[object]) -> None:
        if self._restore is applied:
            self._restore = None

    def _acl_change_ended(self, _: asyncio.Future[object]) -> None:
        self._acl_changes -= 1

    async def authorize(self, secret: str, call: AuthenticatableCall) -> Authorized:
        """Authorize ``call`` for the token ``secret``, first bringing the state up to date.

        A call that any server can execute waits for that only before it is denied. The caller must
        propose a write before it yields to the event loop: the decision covers only the commands
        that are in flight now.

        Raises:
            NotLeader: the leader must authorize and execute it.
            PermissionDenied: the token is unknown or does not allow it.
            NoLeader: the state cannot be confirmed as current.
        """
        for _ in range(MAX_RESOLUTIONS - 1):
            try:
                return await self._authorize(secret, call)
            except Unresolved:
                assert self.remote is not None
                await self.remote.resolve(secret)
            except NoToken:
                new = self._replica.evaluator.new_tokens
                # the start of a migration has its own rule for a token that only Consul knows
                is_start = isinstance(call, Operate) and isinstance(call.order, StartMigration)
                if new is None or is_start or not new.may_arrive(secret):
                    raise
                await new.wait(secret)
        return await self._authorize(secret, call)

    async def _authorize(self, secret: str, call: AuthenticatableCall) -> Authorized:
        if needs_leader(call):
            if not self._node.is_leader:
                raise NotLeader(self._node.leader_id)
            if self.remote and isinstance(call, Operate):
                other_secrets = declaration_of(call.order).other_secrets
                if other_secrets is not None:
                    await self.remote.identify(other_secrets(call.order))
            await self._replica.confirm()
            while self._restore is not None:
                await asyncio.wait((self._restore,))
                await self._replica.confirm()
            return self._decide(secret, call)
        try:
            return self._decide(secret, call)
        except PermissionDenied:
            if self._node.has_lease():
                raise
            with suppress(NoLeader):  # then the local state is the best there is
                await self._replica.confirm()
        return self._decide(secret, call)

    def authorize_now(self, secret: str, write: Write) -> Write | None:
        """:meth:`authorize` without waiting. ``None`` if it must wait, and for a transaction.

        A busy leader often has committed entries that it has not applied yet. They cannot forbid
        the write unless they change ACLs, since their claims are held. They may allow it, though,
        so a refusal waits for them.

        Raises:
            PermissionDenied: the token is unknown or does not allow it.
        """
        if type(write.command) is ApplyOperations or self._restore is not None:
            return None
        if not self._node.has_lease(caught_up=self._acl_changes > 0):
            return None
        try:
            return _decide_write(self._token(secret), write)
        except Unresolved:
            return None
        except RegistryError:
            new = self._replica.evaluator.new_tokens
            if self._node.has_lease() and not (new and new.may_arrive(secret)):
                raise
            return None

    def _token(self, secret: str) -> _Token:
        """The token with this secret, resolved once for the calls of a batch."""
        token = self._tokens.get(secret)
        if token is None or not token.answer.live:
            answers = self._replica.machine.answers
            answer = answers.get(WithToken(ReadRights(), secret, self.settings))
            granted: Granted = answer.value
            check = PermissionCheck(answers.state, granted.authorizer, self._in_flight)
            if len(self._tokens) >= MAX_BATCH_TOKENS:
                self._tokens.clear()
            token = self._tokens[secret] = _Token(answer, granted.accessor, check)
        return token

    def _decide(self, secret: str, call: AuthenticatableCall) -> Authorized:
        if isinstance(call, Operate) and declaration_of(call.order).acl is ignores_token:
            return Authorized(call)
        token = self._token(secret)
        check = token.check
        if isinstance(call, Write):
            write = _decide_write(token, call)
            if isinstance(write.command, ApplyOperations):
                visible = partial(visible_results, check.authorizer)
                return Authorized(write, visible, denied_steps(check, write.command))
            return Authorized(write)
        if isinstance(call, Operate):
            return _decide_operation(check, call, token.accessor, is_anonymous=not secret)
        CALLS[type(call)](check, call)
        if isinstance(call, ConfigureAuthority | FinishRestore):
            return Authorized(replace(call, origin=replace(call.origin, accessor=token.accessor)))
        return Authorized(call, accessor=token.accessor)


def _decide_write(token: _Token, write: Write) -> Write:
    """The write to propose, attributed to ``token``."""
    command = authorized_command(token.check, write)
    return Write(command, replace(write.origin, accessor=token.accessor))


def _decide_operation(
    check: PermissionCheck, call: Operate, accessor: str, *, is_anonymous: bool
) -> Authorized:
    declared = declaration_of(call.order)
    try:
        CALLS[Operate](check, call)
    except PermissionDenied:
        if is_anonymous and declared.if_anonymous is not None:
            admitted = declared.if_anonymous(check.state, call.order)
            if admitted is not None:
                return Authorized(Operate(admitted), accessor=None)
        raise
    visible = None if declared.filters is None else partial(declared.filters, check.authorizer)
    return Authorized(call, visible, accessor=accessor)
