"""The history: for each log entry, the records that it replaced. Bounded by age and size.

It is part of the replicated state and a pure function of the log, so every server has the same.
The state at an index is the live state with all later entries undone (``past.py``).

Invariants
    I1  Every change to a tracked table after ``floor`` has a :class:`Version`.
    I2  A list only grows, or is replaced by a shorter copy: another thread may be reading it. It
        may therefore begin with a few items at or below ``floor``, which readers skip.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Hashable, Iterable, Iterator
from operator import attrgetter
from typing import Any, Final

import msgspec

from lictor.registry.errors import Gone, InvalidRequest
from lictor.registry.limits.budget import metered
from lictor.registry.model.history import Retention, timestamp
from lictor.registry.model.records import KVEntry

from .applied import Applied, Change
from .gc_untracked import untracked
from .table import Table, Topic

TOPIC: Final[Topic] = ("history",)
"""Touched when the past changes: by eviction or a purge."""

COMMIT_COST: Final = 200
VERSION_COST: Final = 300
DECODED_FACTOR: Final = 5
"""Estimates of memory: bytes of the two structs, and of a record per byte of its encoding."""

MAX_COMMIT_COST: Final = 64 << 20
"""A larger entry would not fit in a snapshot frame. The history begins anew after it."""

SLACK: Final = 16
"""A list is shortened once this fraction of it is evicted (I2)."""

INDEX: Final = attrgetter("index")
_TIME: Final = attrgetter("time")
_encode: Final = msgspec.msgpack.Encoder().encode


class Version(msgspec.Struct, array_like=True, gc=False):
    """``key`` held ``old`` until the entry at ``index``; ``None`` if it did not exist."""

    table: str
    key: Any
    index: int
    old: Any
    purged: bool = False
    """Whether it did exist, and ``old`` was erased."""


class Commit(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The changes of one log entry."""

    index: int
    time: int
    accessor: str
    cost: int
    versions: tuple[Version, ...]


class Gap(msgspec.Struct, frozen=True, array_like=True):
    """What lies between a snapshot and its restore, both excluded. The history does not have it."""

    saved_index: int
    saved_time: int
    restored_index: int
    restored_time: int


class Extent(msgspec.Struct, array_like=True):
    """How far back the history reaches."""

    floor: int = 0
    """The oldest index that can be read."""
    floor_time: int = 0
    purged_at: int = 0
    """The index of the last purge."""
    gaps: tuple[Gap, ...] = ()


class History:
    """The retained commits, and their versions by key."""

    def __init__(self, tables: Iterable[Table[Any]]) -> None:
        """``tables`` are the tracked ones. Only their definitions are used, not their rows."""
        self.extent = Extent()
        self.size_bytes = 0
        self.commits: list[Commit] = []
        self._evicted = 0
        """How many of ``commits`` are."""
        self._indexes = {table.name: table.public_indexes for table in tables}
        self.versions: dict[str, dict[Hashable, list[Version]]] = {n: {} for n in self._indexes}
        """By table and key, ascending."""
        self._former: dict[Topic, dict[Hashable, Version]] = {}
        """By entry of a secondary index and key: the last version whose old record was in it."""

    # -- reading ----------------------------------------------------------------------------------

    def resolve(self, index: int, time: int, *, now: int) -> int:
        """``index``, or the last index at ``time`` if that is given. ``now`` is the live index.

        Raises:
            Gone: the history does not have it.
            InvalidRequest: the index is in the future.
        """
        extent = self.extent
        if time:
            commits = self.commits
            at = bisect_right(commits, time, key=_TIME)
            restores = (gap.restored_index for gap in extent.gaps if gap.restored_time <= time)
            index = min(now, max(commits[at - 1].index if at else 0, extent.floor, *restores))
        if index > now:
            raise InvalidRequest(f"index {index} is in the future; the latest is {now}")
        if index < extent.floor or 0 < time < extent.floor_time:
            raise self.gone()
        for gap in extent.gaps:
            if gap.saved_index < index < gap.restored_index or (
                gap.saved_time < time < gap.restored_time
            ):
                raise Gone("A snapshot restore replaced that state", gap.restored_index)
        return index

    def gone(self) -> Gone:
        """The error for a read before the retained history."""
        since = timestamp(self.extent.floor_time)
        return Gone(f"The history begins at {since}", self.extent.floor)

    def after(self, table: str, key: Hashable, index: int) -> Version | None:
        """The first change of ``key`` after ``index``."""
        versions = self.versions[table].get(key)
        if versions is None:
            return None
        at = bisect_right(versions, index, key=INDEX)
        return versions[at] if at < len(versions) else None

    def of(self, table: str, key: Hashable, *, through: int) -> list[Version]:
        """The retained changes of ``key`` up to the index ``through``, ascending."""
        versions = self.versions[table].get(key, [])
        first = bisect_right(versions, self.extent.floor, key=INDEX)
        return versions[first : bisect_right(versions, through, key=INDEX)]

    def since(self, index: int, *, through: int) -> Iterator[Commit]:
        """The commits after ``index`` and up to ``through``, ascending."""
        commits = self.commits
        first, end = (bisect_right(commits, each, key=INDEX) for each in (index, through))
        return map(commits.__getitem__, range(first, end))

    def retained(self) -> list[Commit]:
        """A copy of the commits that are not evicted."""
        return untracked(self.commits[self._evicted :])

    def commit_at(self, index: int) -> Commit | None:
        """The commit with this index."""
        commits = self.commits
        at = bisect_left(commits, index, key=INDEX)
        return commits[at] if at < len(commits) and commits[at].index == index else None

    def former(self, table: str, index: str, entry: Hashable) -> list[Hashable]:
        """The keys of the retained records that were in one entry of a secondary index."""
        return list(self._former.get((table, index, entry), ()))

    # -- writing ----------------------------------------------------------------------------------

    def record(self, batch: Iterable[Applied], retention: Retention, now: int) -> bool:
        """Add the changes of ``batch``, and evict; return whether any of the past was dropped.

        The result does not depend on how the log is split into batches: what one entry would have
        evicted, a later one evicts too.
        """
        commits: list[Commit] = []
        is_cleared = False
        for applied in batch:
            index, changes = applied.index, applied.changes
            cost, versions = COMMIT_COST, []
            for table, key, old, _, _ in changes if len(changes) < 2 else _once_per_key(changes):
                if not table.has_history:
                    continue
                versions.append(Version(table.name, key, index, old))
                if type(old) is KVEntry:
                    cost += VERSION_COST + 2 * len(old.key) + len(old.value or b"")
                elif old is None:
                    cost += VERSION_COST + len(str(key))
                else:
                    cost += VERSION_COST + DECODED_FACTOR * len(_encode(old))
            if cost > MAX_COMMIT_COST:
                self.clear(index, applied.time)
                commits, is_cleared = [], True
            elif versions:
                accessor = applied.entry.origin.accessor
                commits.append(Commit(index, applied.time, accessor, cost, tuple(versions)))
        self.extend(commits)
        return self._evict(retention, now) or is_cleared

    def extend(self, commits: list[Commit]) -> None:
        """Append ``commits``, which may come from a snapshot."""
        by_table, indexes = self.versions, self._indexes
        for commit in commits:
            self.size_bytes += commit.cost
            for version in commit.versions:
                by_table[version.table].setdefault(version.key, []).append(version)
                if indexes[version.table] and version.old is not None:
                    self._add_former(version)
        self.commits += commits

    def _evict(self, retention: Retention, now: int) -> bool:
        """Drop the oldest commits while a limit is exceeded; return whether there were any."""
        commits, extent, end = self.commits, self.extent, self._evicted
        excess, oldest = self.size_bytes - retention.max_bytes, now - retention.max_age
        while end < len(commits) and (excess > 0 or commits[end].time < oldest):
            excess -= commits[end].cost
            end += 1
        if end == self._evicted:
            return False
        extent.floor, extent.floor_time = commits[end - 1].index, commits[end - 1].time
        self._forget(commits[self._evicted : end])
        self._evicted, self.size_bytes = end, retention.max_bytes + excess
        if extent.gaps:
            extent.gaps = tuple(gap for gap in extent.gaps if gap.restored_index > extent.floor)
        if end * SLACK >= len(commits):
            self.commits, self._evicted = untracked(commits[end:]), 0
        return True

    def clear(self, index: int, time: int) -> None:
        """Begin anew with the state at ``index``."""
        self.extent = Extent(index, time, self.extent.purged_at)
        self.commits, self._evicted, self.size_bytes = [], 0, 0
        self.versions = {name: {} for name in self.versions}
        self._former = {}

    def purge(self, table: str, keys: Iterable[Hashable], *, index: int) -> int:
        """Erase the past records of ``keys``; return their number."""
        count = 0
        for key in keys:
            for version in self.versions[table].get(key, ()):
                if version.old is not None:
                    count += version.index > self.extent.floor
                    self._drop_former(version)
                    version.purged, version.old = True, None
        self.extent.purged_at = index
        return count

    def _forget(self, commits: list[Commit]) -> None:
        """Remove the versions of ``commits``, which are the oldest, ascending."""
        by_table, indexes = self.versions, self._indexes
        for commit in commits:
            for version in commit.versions:
                by_key = by_table[version.table]
                versions = by_key[version.key]
                if versions[-1] is version:
                    del by_key[version.key]
                elif versions[slack := len(versions) // SLACK] is version:
                    by_key[version.key] = untracked(versions[slack + 1 :])
                if indexes[version.table] and version.old is not None:
                    self._drop_former(version)

    def _add_former(self, version: Version) -> None:
        table, former = version.table, self._former
        for name, entries_of in self._indexes[table].items():
            for entry in entries_of(version.old):
                former.setdefault((table, name, entry), {})[version.key] = version

    def _drop_former(self, version: Version) -> None:
        table, former = version.table, self._former
        for name, entries_of in self._indexes[table].items():
            for entry in entries_of(version.old):
                keys = former.get((table, name, entry))
                if keys and keys.get(version.key) is version:
                    del keys[version.key]
                    if not keys:
                        del former[table, name, entry]


def _once_per_key(changes: list[Change]) -> Iterable[Change]:
    """The first change of each key, in the order of their last changes."""
    first = {(change[0].name, change[1]): change for change in metered(reversed(changes))}
    return metered(reversed(first.values()))
