"""Replicated records: which belong to a stream, and the commands that write them in a secondary.

Nothing is validated here: the primary did that.

Invariants
    I1  A stream's records and its cursor change in one command, so a secondary only ever has a
        state that the primary had.
    I2  Replication never overwrites a record that was written here after the cursor.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from typing import Any, Final

import msgspec

from lictor.registry.errors import Refused
from lictor.registry.limits.budget import metered
from lictor.registry.model.acl import ANONYMOUS_ID, MANAGEMENT_ID, READ_ONLY_ID, ACLToken
from lictor.registry.model.commands.federation import (
    ApplyChanges,
    InitializeIdentity,
    StageChanges,
    StopReplication,
)
from lictor.registry.model.replication import Changes, HostChanges, PrimaryIdentity, Stream
from lictor.registry.state import consul_owned
from lictor.registry.state.commands.hosts.records import delete_local_records
from lictor.registry.state.commands.mesh import virtual_ips
from lictor.registry.state.commands.mesh.ca import has_own_ca
from lictor.registry.state.commands.mesh.route_age import put_with_age
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import ONLY, State, Transaction
from lictor.registry.state.table import Table
from lictor.runtime.decoding import compiled

TABLES: Final[dict[Stream, tuple[str, ...]]] = {
    "acl": ("policies", "roles", "tokens"),
    "tokens": ("tokens",),
    "mesh": ("intentions", "config_entries"),
    "hosts": ("hosts", "removed_keys", "invitations", "host_trust", "host_secrets"),
}
"""By stream, the names that its tables have in both :class:`State` and :class:`Changes`."""

BUILT_IN: Final = frozenset({MANAGEMENT_ID, READ_ONLY_ID, ANONYMOUS_ID})
"""The ACL records that every datacenter creates by itself."""

CHANGED_MEANWHILE: Final = "the records of this datacenter were changed meanwhile"


def belongs(stream: Stream, record: object) -> bool:
    """Whether a record of one of the stream's tables is part of it."""
    if not isinstance(record, ACLToken):
        return True
    return not record.local and (record.accessor_id == ANONYMOUS_ID) == (stream == "acl")


def rows(state: State, stream: Stream) -> Iterator[tuple[str, Hashable, Any]]:
    """The table name, key and record of everything in ``stream``."""
    for name in TABLES[stream]:
        table: Table[Any] = getattr(state, name)
        for key in metered(_keys(table, stream, table.rows)):
            if (record := table.rows.get(key)) is not None and belongs(stream, record):
                yield name, key, record


def changed_rows(
    state: State, stream: Stream, index: int
) -> Iterator[tuple[str, Hashable, Any | None]]:
    """As :func:`rows`, those changed after ``index``, with ``None`` for a deleted record.

    Deletions at or below a table's horizon are missing. A local token counts as deleted.
    """
    for name in TABLES[stream]:
        table: Table[Any] = getattr(state, name)
        if stream == "acl" and table.record is ACLToken:
            keys: Any = [
                key for key in _keys(table, stream, table.rows) if table.key_index(key) > index
            ]
        else:
            keys = table.changed_since(index)
        for key in keys:
            record = table.rows.get(key)
            yield name, key, record if belongs(stream, record) else None


def _keys(table: Table[Any], stream: Stream, keys: Any) -> Any:
    """``keys``, without the tokens that cannot be in ``stream``."""
    if stream == "acl" and table.record is ACLToken:
        return [ANONYMOUS_ID] if ANONYMOUS_ID in keys else []
    return keys


def was_written_here(state: State, stream: Stream, index: int) -> bool:
    """Whether a record of ``stream`` has changed after ``index``, other than by itself."""
    for name in TABLES[stream]:
        reaped = getattr(state, name).reaped
        if name != "tokens" and reaped is not None and reaped.newest > index:
            return True
    for name, key, record in changed_rows(state, stream, index):
        if record is None:
            if name != "tokens":  # a token expires in each datacenter
                return True
        elif key not in BUILT_IN or record.modify_index > record.create_index:
            return True
    return False


def has_records(state: State, stream: Stream) -> bool:
    """Whether ``stream`` has more than a new datacenter has."""
    return any(
        key not in BUILT_IN or record.modify_index > record.create_index
        for name in TABLES[stream]
        for table in [getattr(state, name)]
        for key in _keys(table, stream, table.rows)
        if (record := table.rows[key]) and belongs(stream, record)
    )


def has_own_records(state: State) -> bool:
    """Whether this datacenter has a CA, ACLs or mesh configuration that came from no primary.

    A former trust domain counts: the join decides when entries may route to other datacenters.
    """
    has_former_domain = any(domains.accepted for domains in state.ca_domains.rows.values())
    return (
        has_own_ca(state)
        or has_former_domain
        or any(
            stream not in state.cursors.rows and has_records(state, stream)
            for stream in TABLES
            if stream != "hosts"
        )
    )


def follows(state: State, stream: Stream) -> bool:
    """Whether the primary is the authority for ``stream``, if this is a secondary datacenter."""
    return stream in state.cursors.rows or not has_own_records(state)


@command(acl=management, growth=None, consul_owns=consul_owned.FEDERATED, timing=None, audit=None)
def initialize_identity(tx: Transaction, command: InitializeIdentity) -> bool:
    """Give this datacenter its identity as a primary, unless it has one."""
    if ONLY not in tx.state.primary_identity.rows:
        tx.put(tx.state.primary_identity, PrimaryIdentity(id=command.id))
    return tx.has_changed


@command(acl=management, growth=None, consul_owns=None, timing=None, audit=None)
def stage_changes(tx: Transaction, command: StageChanges) -> bool:
    """Stage one part. The first of an attempt discards those of earlier attempts."""
    if command.part.number == 0:
        discard_parts(tx, command.part.stream)
    tx.put(tx.state.staged_parts, command.part)
    return True


@command(
    acl=management,
    growth=None,
    consul_owns=consul_owned.FEDERATED,
    timing=None,
    weight=lambda _, command: command.weight,
)
def apply_changes(tx: Transaction, command: ApplyChanges) -> bool:
    """Write the changes and the cursor (I1).

    Raises:
        Refused: the records have changed since ``base`` (I2), or a part is missing.
    """
    state, stream = tx.state, command.cursor.stream
    moved_at = max(
        state.restored_at, state.cursors.key_index(stream) if stream in state.cursors.rows else 0
    )
    if moved_at > command.base or was_written_here(state, stream, command.base):
        raise Refused(CHANGED_MEANWHILE)
    staged = staged_content(state, stream, command.attempt, command.parts)
    shape = compiled(HostChanges)  # it has the fields of every stream
    write_changes(tx, stream, msgspec.msgpack.decode(staged + command.content, type=shape))
    tx.put(state.cursors, command.cursor, anew=True)
    discard_parts(tx, stream)
    return True


def write_changes(
    tx: Transaction,
    stream: Stream,
    changes: Changes,
    put: Callable[[Transaction, Table[Any], Any], Any] = put_with_age,
) -> None:
    """Write and delete the records of ``changes`` that are in the tables of ``stream``."""
    entries = tx.state.config_entries
    replaced = []
    for name in TABLES[stream]:
        table: Table[Any] = getattr(tx.state, name)
        for key in (key for of, key in changes.deleted if of == name):
            if (old := table.rows.get(key)) is not None and belongs(stream, old):
                tx.delete(table, key)
                replaced += [(old, None)] if table is entries else []
                if table is tx.state.hosts:
                    delete_local_records(tx, old)
        for record in getattr(changes, name):
            old = table.rows.get(table.key_of(record))
            if (new := put(tx, table, record)) is not old and table is entries:
                replaced.append((old, new))
    for old, new in replaced:  # last, because an address depends on several entries
        virtual_ips.follow_entry(tx, old, new)


def staged_content(state: State, stream: Stream, attempt: str, count: int) -> bytes:
    """The ``count`` parts of ``attempt``, joined. Raises ``Refused`` if one is missing."""
    parts = [state.staged_parts.rows.get((stream, number)) for number in range(count)]
    staged = [part.content for part in parts if part and part.attempt == attempt]
    if len(staged) < count:
        raise Refused("a part of the replicated changes is missing")
    return b"".join(staged)


def discard_parts(tx: Transaction, stream: Stream) -> None:
    """Delete what is staged for ``stream``."""
    for key, part in list(tx.state.staged_parts.rows.items()):
        if part.stream == stream:
            tx.delete(tx.state.staged_parts, key)


@command(
    acl=management,
    growth=None,
    consul_owns=consul_owned.FEDERATED,
    timing=None,
    weight=lambda state, command: len(state.tokens.rows) if command.delete_records else 0,
)
def stop_replication(tx: Transaction, command: StopReplication) -> bool:
    """Delete the stream's cursor, and its records if the command says so."""
    cursor = tx.delete(tx.state.cursors, command.stream)
    if cursor is not None and command.delete_records:
        for name, key, record in list(rows(tx.state, command.stream)):
            if record.modify_index <= cursor.modify_index:  # I2
                tx.delete(getattr(tx.state, name), key)
    discard_parts(tx, command.stream)
    return tx.has_changed
