"""Reads of the state store with dependency tracking.

A :class:`View` lives for one evaluation of one question. Afterwards ``topics`` holds what would
change the answer, and ``index`` the highest index read.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import TYPE_CHECKING

from lictor.registry.limits.budget import batches, spend

from .table import Table, Topic

if TYPE_CHECKING:
    from .store import State


class View:
    """Tracks what one evaluation reads from ``state``. All reads must go through it."""

    __slots__ = (
        "acl_checksum",
        "acl_index",
        "filtered",
        "has_wildcard",
        "index",
        "is_same_for_all",
        "state",
        "topics",
    )

    def __init__(self, state: State) -> None:
        self.state = state
        self.index = state.restored_at
        self.topics: set[Topic] = set()
        self.acl_index = 0
        """The highest index of the ACL records that were read; 0 if none."""
        self.acl_checksum = 0
        """Stands for the ACL records that were read from another datacenter, and have no index."""
        self.filtered = False
        """Whether ACLs removed something from the answer, and the caller may know that."""
        self.has_wildcard = False
        """Whether the ``*`` of a gateway was expanded."""
        self.is_same_for_all = False
        """Whether every token gets this value or is denied. The ACL records then stay out of the
        answer's index, which clients may use for a check-and-set."""

    def depend_on_acl(self, other: View) -> None:
        """Depend on the ACL records that ``other`` read."""
        self.topics |= other.topics
        self.acl_index = max(self.acl_index, other.index)
        self.acl_checksum += other.acl_checksum

    def get[R](self, table: Table[R], key: Hashable) -> R | None:
        """The record under a primary key."""
        spend(1)
        self.topics.add((table.name, "key", key))
        record = table.rows.get(key)
        changed = table.key_index(key) if record is None else table.modified(record)
        if changed > self.index:
            self.index = changed
        return record

    def by[R](
        self, table: Table[R], index: str, entry: Hashable, *, within: Topic | None = None
    ) -> list[R]:
        """The records in one entry of a secondary index, unordered.

        ``within`` replaces the entry's topic. Every change of the entry must touch it too.
        """
        self.topics.add(within or (table.name, index, entry))
        if (changed := table.entry_index(index, entry)) > self.index:
            self.index = changed
        rows = list(table.by(index, entry))
        spend(len(rows) or 1)
        return rows

    def find[R](
        self,
        table: Table[R],
        index: str,
        entry: Hashable,
        *,
        among: tuple[str, Hashable] | None = None,
    ) -> list[R]:
        """The records in one entry of a private index, unordered.

        The answer depends on the whole table, or on the public entry that they are all ``among``.
        """
        if among is None:
            self.watch(table)
            rows = list(table.by(index, entry))
        else:
            self.topics.add((table.name, *among))
            self.raise_index(table.entry_index(*among))
            rows = list(table.by_within(index, entry, among))
        spend(len(rows) or 1)
        return rows

    def all[R](self, table: Table[R]) -> list[R]:
        """Every record of a table, unordered."""
        self.watch(table)
        spend(len(table.rows))
        rows = list(table.rows.values())
        if table.bulk is not None:
            spend(table.bulk(rows))
        return rows

    def watch[R](self, table: Table[R]) -> None:
        """Depend on every change to ``table``."""
        self.topics.add((table.name,))
        self.raise_index(table.index)

    def prefix[R](self, table: Table[R], prefix: str) -> list[R]:
        """The records whose key begins with ``prefix``, by ascending key."""
        self.topics.add((table.name, "prefix", prefix))
        self.raise_index(max(table.floor, table.tombstone_index(prefix)))
        rows: list[R] = []
        for batch in batches(map(table.rows.__getitem__, table.prefix_keys(prefix))):
            if table.bulk is not None:
                spend(table.bulk(batch))
            self.raise_index(max(map(table.modified, batch)))
            rows += batch
        return rows

    def watch_prefix[R](self, table: Table[R], prefix: str) -> None:
        """Depend on every change below ``prefix``, at a cost independent of its size.

        For a large prefix the answer gets the table's index, which is just as valid for blocking.
        """
        if not table.has_many(prefix):
            self.topics.add((table.name, "prefix", prefix))
            self.raise_index(max(table.floor, table.tombstone_index(prefix)))
            rows = map(table.rows.__getitem__, table.prefix_keys(prefix))
            self.raise_index(max(map(table.modified, rows), default=0))
        else:
            self.topics.add((table.name, "prefix", prefix))
            self.raise_index(table.index)

    def raise_index(self, index: int) -> None:
        """Raise the index of the answer to ``index``."""
        self.index = max(self.index, index)
