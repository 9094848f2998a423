"""Refuses a write that would leave no token to manage ACLs; ``managers.py`` defines the terms.

The leader decides before the log, so servers of every release apply the same commands alike.

Invariants
    I1  A state that has a lasting manager keeps one. Any other state that has a manager keeps one,
        until that expires.
    I2  A write goes ahead at once only if it takes nothing from a manager, or if some manager rests
        on no record that this write or one in flight changes. Otherwise it waits for the writes in
        flight, and is then tried on a fork of the state.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from itertools import chain
from typing import Final, TypeAlias

from lictor.raft.node.node import Node
from lictor.registry.errors import Refused
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.acl import ACLToken
from lictor.registry.model.commands.acl import (
    DeleteAuthMethod,
    DeletePolicy,
    DeleteRole,
    DeleteToken,
    SetPolicy,
    SetRole,
    SetToken,
)
from lictor.registry.model.commands.base import Command
from lictor.registry.model.commands.cluster import CompleteRestore
from lictor.registry.model.commands.hosts import RemoveHost
from lictor.registry.queries.token_lookup import remote_tokens
from lictor.registry.state.commands.acl.managers import (
    all_managers,
    holders,
    is_lasting_manager,
    lasting_managers,
    manages,
)
from lictor.registry.state.declarations import COMMANDS
from lictor.registry.state.store import State, Transaction

GUARDED: Final[frozenset[type[Command]]] = frozenset(
    (
        SetToken,
        DeleteToken,
        SetPolicy,
        DeletePolicy,
        SetRole,
        DeleteRole,
        DeleteAuthMethod,
        RemoveHost,
    )
)
"""The commands with which a user can take ``acl:write`` from a token."""

Key: TypeAlias = tuple[str, str]
"""The kind and the ID of a record."""

EVERY_RECORD: Final[Key] = ("", "")

NO_MANAGER: Final = "no token would be left that can manage ACLs"
NO_LASTING_MANAGER: Final = (
    f"{NO_MANAGER}, except any that expire or belong to a login, a host or a templated policy"
)
REMEDY: Final = "first create another token with the policy global-management"


def _changed_by(state: State, command: Command) -> set[Key]:
    """The records that ``command`` may change or delete. A new token takes nothing away."""
    match command:
        case SetToken(token=ACLToken(accessor_id=id_), exists=True) | DeleteToken(accessor=id_):
            return {("token", id_)}
        case SetPolicy():
            return {("policy", command.policy.id)}
        case DeletePolicy():
            return {("policy", command.id)}
        case SetRole():
            return {("role", command.role.id)}
        case DeleteRole():
            return {("role", command.id)}
        case DeleteAuthMethod():
            return {("method", command.name.lower())}
        case RemoveHost():
            return {("host", command.name.lower())}
        case CompleteRestore():
            return {EVERY_RECORD}
        case _:
            return set()


def _support(state: State, token: ACLToken) -> set[Key]:
    """The records on which the permissions and the life of ``token`` rest."""
    return {
        EVERY_RECORD,
        ("token", token.accessor_id),
        ("method", token.auth_method.lower()),
        *(("host", host.name.lower()) for host in state.hosts.by("token", token.accessor_id)),
        *(("role", link.id) for link in token.roles),
        *(("policy", link.id) for holder in holders(state, token) for link in holder.policies),
    }


class ManagerCheck:
    """Decides whether writes keep a manager. It remembers the last one, to spare a search."""

    def __init__(self, datacenter: str) -> None:
        self._datacenter = datacenter
        self._known_accessor = ""

    def is_safe(self, state: State, command: Command, in_flight: Iterable[set[Key]] = ()) -> bool:
        """Whether ``command`` keeps a manager, whatever becomes of the records ``in_flight``."""
        changed = _changed_by(state, command)
        if not changed or remote_tokens(state) is not None:  # the primary's tokens manage it
            return True
        if isinstance(command, SetToken | DeleteToken):
            [(_, accessor)] = changed
            token = state.tokens.rows.get(accessor)
            if token is None or not manages(state, token, self._datacenter):
                return True
        changed.update(*in_flight)
        has_manager = False
        for token in self._managers_to_keep(state):
            if changed.isdisjoint(_support(state, token)):
                self._known_accessor = token.accessor_id
                return True
            has_manager = True
        return not has_manager

    def require_manager(self, state: State, command: Command) -> None:
        """Raise ``Refused`` if ``command`` breaks I1, or is invalid and might have done so."""
        if self.is_safe(state, command):
            return
        after = state.fork()
        try:
            COMMANDS[type(command)].apply(Transaction(after), command)
            if any(lasting_managers(after, self._datacenter)):
                return
            if not any(all_managers(after, self._datacenter)):
                raise Refused(f"{NO_MANAGER}; {REMEDY}")
            if any(lasting_managers(state, self._datacenter)):
                raise Refused(f"{NO_LASTING_MANAGER}; {REMEDY}")
        finally:
            after.release()

    def _managers_to_keep(self, state: State) -> Iterable[ACLToken]:
        """The lasting managers, or all managers if none is lasting; the known one first."""
        datacenter, known = self._datacenter, state.tokens.rows.get(self._known_accessor)
        lasting = lasting_managers(state, datacenter)
        if known is not None and is_lasting_manager(state, known, datacenter):
            return chain([known], lasting)
        if (first := next(lasting, None)) is not None:
            return chain([first], lasting)
        is_valid = known is not None and manages(state, known, datacenter)
        return chain([known] if known and is_valid else [], all_managers(state, datacenter))


class LastManagerGuard:
    """Holds the leader's writes to I1. The caller proposes a write before it yields to the loop."""

    def __init__(self, node: Node, machine: FSM, datacenter: str) -> None:
        self._node = node
        self._machine = machine
        self._check = ManagerCheck(datacenter)
        self._in_flight: dict[asyncio.Future[object], set[Key]] = {}
        self._turn = asyncio.Lock()
        """Held by the write that waits, so that later ones cannot starve it."""

    def admits_now(self, command: Command) -> bool:
        """Whether ``command`` needs no :meth:`admit`."""
        state = self._machine.state
        if self._turn.locked() and _changed_by(state, command):
            return False
        return self._check.is_safe(state, command, self._in_flight.values())

    async def admit(self, command: Command) -> None:
        """Wait until ``command`` may be proposed, if this server leads. Raises ``Refused``."""
        if not self._node.is_leader or self.admits_now(command):
            return
        async with self._turn:
            while self._in_flight:
                await asyncio.wait(tuple(self._in_flight))
            if self._node.is_leader:
                self._check.require_manager(self._machine.state, command)

    def proposed(self, command: Command, applied: asyncio.Future[object]) -> None:
        """Count the records of ``command`` as in flight, until ``applied`` is done."""
        if changed := _changed_by(self._machine.state, command):
            self._in_flight[applied] = changed
            applied.add_done_callback(self._in_flight.pop)
