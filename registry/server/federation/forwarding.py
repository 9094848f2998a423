"""Sends a secondary's writes of replicated records to the primary, which authorizes them."""

from __future__ import annotations

from typing import Any, Final, Literal, TypeAlias

import structlog
from msgspec.structs import replace

from lictor.connect.discovery.config_entries import INTENTIONS, KIND_OF
from lictor.registry.errors import Refused
from lictor.registry.model.acl import secret_digest
from lictor.registry.model.apply import EntryWrite
from lictor.registry.model.commands.acl import (
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    SetPolicy,
    SetRole,
    SetToken,
)
from lictor.registry.model.commands.base import Command
from lictor.registry.model.commands.hosts import (
    AdoptHosts,
    ConfirmHostKey,
    DeleteInvitations,
    EnrollHost,
    RemoveHost,
    ReplaceHostKey,
    SetHostTrust,
    SetInvitation,
)
from lictor.registry.model.commands.mesh import (
    DeleteConfigEntry,
    DeleteIntention,
    ReplaceIntention,
    SetConfigEntry,
    SetIntention,
    SetServiceIntentions,
)
from lictor.registry.model.operator.tokens import BootstrapToken, LogOut
from lictor.registry.model.operator.union import RESULTS
from lictor.registry.model.replication import Cursor
from lictor.registry.rpc.protocol import AuthenticatableCall, AuthenticatedCall, Operate, Write
from lictor.registry.server.replica import Replica
from lictor.registry.state.commands.federation.promotion import was_replaced
from lictor.registry.state.commands.federation.replication import follows
from lictor.registry.state.coverage import Coverage
from lictor.registry.state.store import State
from lictor.registry.state.table import Table

from .replicator import Replicator

log = structlog.get_logger("replication")

Authority: TypeAlias = Literal["acl", "mesh", "hosts"]
"""The stream that decides where a write goes. Global tokens go where the policies do."""

COMMANDS: Final[dict[type[Command], Authority]] = {
    **dict.fromkeys((SetPolicy, DeletePolicy, SetRole, DeleteRole), "acl"),
    **dict.fromkeys((SetToken, DeleteToken), "acl"),
    **dict.fromkeys((SetIntention, DeleteIntention, ReplaceIntention), "mesh"),
    **dict.fromkeys((SetConfigEntry, DeleteConfigEntry, SetServiceIntentions), "mesh"),
    **dict.fromkeys((AdoptHosts, SetHostTrust, SetInvitation, DeleteInvitations), "hosts"),
    **dict.fromkeys((EnrollHost, ReplaceHostKey, ConfirmHostKey, RemoveHost), "hosts"),
}
"""The commands with which users write replicated records."""

NO_INDEX: Final = -1
"""A CAS index that matches nothing."""


def authority_of(call: AuthenticatableCall) -> Authority | None:
    """The stream whose records ``call`` may write."""
    if type(call) is Write:
        return COMMANDS.get(type(call.command))
    is_token = isinstance(call, Operate) and isinstance(call.order, BootstrapToken | LogOut)
    return "acl" if is_token else None


def is_local(state: State, call: AuthenticatableCall) -> bool:
    """Whether ``call`` writes a local token. One that is unknown here counts as global."""
    if isinstance(call, Operate) and isinstance(call.order, LogOut):
        return any(one.local for one in state.tokens.by("secret", secret_digest(call.order.secret)))
    command = call.command if isinstance(call, Write) else None
    if isinstance(command, SetToken) and not command.exists:
        return command.token.local
    if isinstance(command, SetToken | DeleteToken):
        accessor = (
            command.accessor if isinstance(command, DeleteToken) else command.token.accessor_id
        )
        return (token := state.tokens.rows.get(accessor)) is not None and token.local
    return False


def for_primary(state: State, write: EntryWrite, position: Cursor) -> EntryWrite:
    """``write`` with its CAS index, which is one of this datacenter, in terms of the primary.

    An index that the record never had here is passed on: its caller read it in the primary.
    """
    if not write.cas:
        return write
    table, key = _record_of(state, write)
    record = table.rows.get(key)
    if record is not None and record.modify_index == write.cas:
        return replace(write, cas=NO_INDEX, unchanged_since=position.index)
    versions = state.history.of(table.name, key, through=state.index)
    known_after = state.index if record is None else record.modify_index
    if versions:
        coverage = Coverage(state, state.history.extent.floor)
        coverage.keys[table].add(key)
        known_after = max(coverage.oldest(), state.restored_at)
    is_foreign = write.cas > known_after and all(each.index != write.cas for each in versions)
    return write if is_foreign else replace(write, cas=NO_INDEX)


def _record_of(state: State, write: EntryWrite) -> tuple[Table[Any], Any]:
    if isinstance(write, SetServiceIntentions):
        return state.intentions, write.entry.name.lower()
    if isinstance(write, SetConfigEntry):
        return state.config_entries, (KIND_OF[type(write.entry)], write.entry.name.lower())
    if write.kind == INTENTIONS:
        return state.intentions, write.name.lower()
    return state.config_entries, (write.kind, write.name.lower())


class WriteForwarder:
    """Decides on the leader where a write belongs, and forwards it."""

    def __init__(self, replica: Replica, replicator: Replicator) -> None:
        self._replica = replica
        self._replicator = replicator

    async def is_forwarded(self, authority: Authority) -> bool:
        """Whether the records of ``authority`` are written in the primary."""
        streams = self._replicator.streams
        if authority not in streams:
            return False
        async with self._replicator.adopting:
            await self._replica.confirm()
        state = self._replica.machine.state
        if was_replaced(state):
            return True  # so they are refused until it is joined
        if authority in state.cursors.rows or (authority == "acl" and "tokens" in streams):
            return True
        return follows(state, authority)

    async def must_forward(self, call: AuthenticatableCall) -> bool:
        """Whether ``call`` must run in the primary."""
        authority = authority_of(call)
        if authority is None:
            return False
        if authority == "hosts":
            return True
        is_bootstrap = isinstance(call, Operate) and isinstance(call.order, BootstrapToken)
        if is_bootstrap and not self._replicator.primary.has_route:
            return False  # it is refused here, with a message that names the primary
        is_forwarded = await self.is_forwarded(authority)
        if is_local(self._replica.machine.state, call):
            return False
        if not is_forwarded and authority in self._replicator.streams:
            log.warning("write stays in this datacenter, which is not federated", stream=authority)
        return is_forwarded

    async def forward(self, call: AuthenticatableCall, secret: str | None) -> object:
        """Execute ``call`` in the primary, and wait briefly until the result is replicated.

        Raises:
            RegistryError: it failed, or the outcome is unknown.
        """
        authority, primary = authority_of(call), self._replicator.primary
        assert authority is not None
        if authority == "hosts":
            return await self._forward_host_write(call, secret)
        follower = self._replicator.streams[authority]
        if follower.health.state in {"halted", "not-federated"}:
            raise Refused(f"replication is stopped: {follower.health.status.last_error_message}")
        servers = primary.servers_for_writes()
        position = follower.position
        if isinstance(call, Write) and isinstance(call.command, EntryWrite) and position:
            state = self._replica.machine.state
            call = Write(for_primary(state, call.command, position), call.origin)
        kind = RESULTS[type(call.order)] if isinstance(call, Operate) else Any
        request = (
            call if secret is None else AuthenticatedCall(servers.forwarded_token(secret), call)
        )
        result: object = await servers.execute(request, kind)
        await self._replicator.catch_up(authority, *(("tokens",) if authority == "acl" else ()))
        return result

    async def _forward_host_write(self, call: AuthenticatableCall, secret: str | None) -> object:
        """The leader's own writes, which have no ``secret``, go with the replication token."""
        primary = self._replicator.primary
        servers = primary.servers_for_writes()
        token = primary.token if secret is None else servers.forwarded_token(secret)
        result: object = await servers.execute(AuthenticatedCall(token, call), Any)
        await self._replicator.catch_up("tokens", "hosts")
        return result
