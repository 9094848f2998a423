"""What the servers refuse while Consul owns the records, during a migration.

Callers first test ``state.migration.rows``, so that other clusters make no call here.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model.commands.base import Command
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.model.migration.record import WITHDRAWN

from .declarations import COMMANDS
from .store import ONLY, State
from .table import Topic

CLOSURE: Final[Topic] = ("migration", "closure")
"""Touched when a migration fails closed, or opens again."""
TOO_STALE: Final = "the migration has not copied Consul's ACLs and intentions within -max-stale"

# The values of ``consul_owns=`` in declarations, as a refusal names them.
KEYS: Final = "the keys"
SESSIONS: Final = "the sessions"
ACLS: Final = "the ACLs"
INTENTIONS: Final = "the intentions"
CONFIG_ENTRIES: Final = "the config entries"
QUERIES: Final = "the prepared queries"
CA: Final = "the mesh CA"
FEDERATED: Final = "the records that federated datacenters share"


def consul_owns(state: State) -> bool:
    """Whether a migration has begun, and was not finished."""
    migration = state.migration.rows.get(ONLY)
    return migration is not None and migration.consul_owns


def refuse_owned(state: State, command: Command) -> None:
    """Raise ``Refused`` for a command that changes Consul's records."""
    if not consul_owns(state):
        return
    if records := COMMANDS[type(command)].consul_owns:
        raise refusal(state, records)
    if isinstance(command, ApplyOperations):
        refuse_key_operations(state, command.operations)


def refuse_signing_when_stale(state: State) -> None:
    """Raise ``Refused`` if Consul's mesh trusts this CA, but Consul's revocations have ceased."""
    for migration in state.migration.rows.values():
        if migration.phase == "aborted" or migration.halted == WITHDRAWN:
            raise Refused("no certificate is signed: the migration from Consul has stopped")
        if migration.closed:
            raise Refused(f"no certificate is signed: {TOO_STALE}")


def refusal(state: State, records: str) -> Refused:
    """The error that makes an agent forward its request, if it can."""
    if state.migration.rows[ONLY].phase == "aborted":
        message = f"Consul owns {records}, because the migration was aborted; use Consul's agents"
    else:
        message = f"Consul owns {records} until `lictor migrate finish`"
    return Refused(message, code=ErrorCode.OWNED_BY_CONSUL)


def refuse_key_operations(state: State, operations: Collection[object]) -> None:
    """Raise ``Refused`` for a transaction that uses keys. Call it only while Consul owns them."""
    kinds = set(map(type, operations))
    if kinds == {KeyOperation}:
        raise refusal(state, KEYS)
    if KeyOperation in kinds:  # neither side could apply it atomically
        raise Refused(f"{refusal(state, KEYS)}, so no transaction can use keys and the catalog")
