"""Reaps old tombstones. It is a command because other commands read their indexes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from lictor.registry.model.commands.cluster import ReapTombstones
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.table import Table
from lictor.registry.state.weights import SCANNED_PER_CHANGE

BYTES_PER_RECORD: Final = 1_024
"""Of long keys, that take the time of one record."""


def _tables(state: State, write: ReapTombstones) -> Iterator[Table[Any]]:
    return (table for table in state.tables if table.name in write.tables)


def _weight(state: State, write: ReapTombstones) -> int:
    """It goes through the index entries of the live records too."""
    return sum(
        table.count_departed()
        + table.tombstone_bytes // BYTES_PER_RECORD
        + sum(len(table.entries(name)) for name in table.public_indexes) // SCANNED_PER_CHANGE
        for table in _tables(state, write)
    )


@command(acl=management, growth=None, consul_owns=None, timing=None, weight=_weight, audit=None)
def reap_tombstones(tx: Transaction, write: ReapTombstones) -> bool:
    """No record changes, so it touches no topic and wakes no watcher."""
    for table in _tables(tx.state, write):
        table.reap(through=write.through)
    return True
