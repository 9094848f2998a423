"""Builds and compares the changes of a replication stream. Pure."""

from __future__ import annotations

from collections.abc import Hashable, Iterable
from typing import Any, Final, TypeAlias
from zlib import crc32

import msgspec

from lictor.connect.discovery.config_entries import KIND_OF
from lictor.registry.limits.budget import metered
from lictor.registry.model.replication import Changes, Stream
from lictor.registry.state.commands.mesh.route_age import age_of
from lictor.registry.state.mesh_config import TERMINATING
from lictor.registry.state.store import State
from lictor.registry.state.table import plain

from .replication import BUILT_IN, TABLES, belongs, rows

Row: TypeAlias = tuple[str, Hashable, Any]
"""A table's name, a primary key, and the record; ``None`` if it is deleted."""

_encode: Final = msgspec.msgpack.Encoder(order="deterministic").encode


def portable(record: Any) -> Any:
    """``record`` without the indexes that differ between datacenters."""
    return plain(record, age_of(record), 0)


def changes_of(changed: Iterable[Row], kind: type[Changes] = Changes) -> Changes:
    """The changes that write or delete these rows."""
    fields: dict[str, list[Any]] = {}
    for name, key, record in metered(changed):
        if record is None:
            fields.setdefault("deleted", []).append((name, key))
        else:
            fields.setdefault(name, []).append(portable(record))
    return kind(**{name: tuple(items) for name, items in fields.items()})


def checksum(all_rows: Iterable[Row]) -> int:
    """A checksum of the records, whatever their order and indexes."""
    return sum(crc32(_encode(portable(record))) for _, _, record in metered(all_rows))


def checksum_after(state: State, stream: Stream, changes: Changes) -> int:
    """The :func:`checksum` that ``stream`` would have after ``changes``."""
    records = {(name, key): record for name, key, record in rows(state, stream)}
    for deleted in changes.deleted:
        records.pop(deleted, None)
    for name in TABLES[stream]:
        key_of = getattr(state, name).key_of
        records.update(((name, key_of(record)), record) for record in getattr(changes, name))
    return checksum((name, key, record) for (name, key), record in records.items())


def weight_of(state: State, changes: Changes) -> int:
    """How many records applying ``changes`` goes through; some entries concern every service."""
    kinds = {KIND_OF[type(entry)] for entry in changes.config_entries}
    kinds.update(key[0] for name, key in changes.deleted if name == "config_entries")
    is_wide = not kinds.isdisjoint({"proxy-defaults", TERMINATING})
    return size_of(changes) + (len(state.services.rows) if is_wide else 0)


def size_of(changes: Changes) -> int:
    """How many records ``changes`` writes or deletes."""
    return sum(map(len, msgspec.structs.astuple(changes)))


def difference(state: State, stream: Stream, changes: Changes, *, is_complete: bool) -> Changes:
    """The part of ``changes`` that ``state`` lacks; if they are complete, also what it has more."""
    missing: list[Row] = []
    wanted: set[tuple[str, Hashable]] = set()
    for name in TABLES[stream]:
        table = getattr(state, name)
        for record in metered(getattr(changes, name)):
            old = table.rows.get(key := table.key_of(record))
            wanted.add((name, key))
            if old is None or portable(old) != record:
                missing.append((name, key, record))
    for name, key in changes.deleted:
        old = getattr(state, name).rows.get(key) if name in TABLES[stream] else None
        if old is not None and belongs(stream, old):
            missing.append((name, key, None))
    if is_complete:
        surplus = (row for row in rows(state, stream) if row[:2] not in wanted)
        missing += [(name, key, None) for name, key, _ in surplus if key not in BUILT_IN]
    return changes_of(missing, type(changes))
