"""The history: for each log entry, the records that it replaced. Bounded by age and size.

It is part of the replicated state and a pure function of the log, so every server has the same.
The state at an index is the live state with all later entries undone (``past.py``).

Age raises ``floor``. Lack of memory does not: the oldest whole commits are *sifted*, which keeps
the last changes of each record, and the sifted ones are *thinned* if they fill their part of it.

Invariants
    I1  Every change to a tracked table after ``floor`` has a :class:`Version`, or holes that cover
        the name of its key, and those of the index entries that its old record was in.
    I2  A list only grows, or is replaced by a shorter copy: another thread may be reading it. It
        may therefore begin with a few items at or below ``floor``, which readers skip.
    I3  A key loses its oldest versions first, and only after the hole is visible. So a reader that
        finds no hole when it has finished has missed nothing (``coverage.py``).
    I4  A sifted commit has one version; several may have the same index.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Generator, Hashable, Iterable, Iterator
from itertools import chain, compress, islice, repeat
from math import inf
from operator import attrgetter, itemgetter
from typing import Any, Final, cast

import msgspec

from lictor.prefixes import common_prefix
from lictor.registry.errors import Gone, InvalidRequest
from lictor.registry.limits.budget import batches, metered
from lictor.registry.model.commands.kv import DeleteKeys
from lictor.registry.model.history import Retention, timestamp
from lictor.registry.state.table import Table, Topic

from .applied import Applied, Change
from .gc_untracked import untracked
from .holes import Holes, entry_name, key_names, prefix_name
from .records import (
    COMMIT_COST,
    VERSION_COST,
    Commit,
    DeleteStep,
    Extent,
    Sifted,
    Version,
    cost_of,
    costs_of,
    part_of,
    parts_of,
)
from .thinning import changes_to_drop

TOPIC: Final[Topic] = ("history",)
"""Touched when the past changes: by eviction or a purge."""

KV: Final = "kv"

MAX_COMMIT_COST: Final = 64 << 20
"""A larger entry would not fit in a snapshot frame, and is sifted at once."""

KEPT_VERSIONS: Final = 10
"""How many of a record's last changes pass the sifting."""

MAX_STEP: Final = 4 << 20
MAX_SIFTED: Final = 32 << 20
MAX_HOLES: Final = 512 << 10
"""Bytes that are sifted at once, of sifted commits and of holes. They bound the longest pause."""

FEW_CHANGES: Final = 8
"""More keys of one entry are quicker to record together."""

SLACK: Final = 16
"""A list is shortened once this fraction of it is evicted (I2)."""

INDEX: Final = attrgetter("index")
_TIME: Final = attrgetter("time")
_COST: Final = attrgetter("cost")
_ACCESSOR: Final = attrgetter("accessor")
_TABLE: Final = itemgetter(0)
_KEY: Final = itemgetter(1)
_OLD: Final = itemgetter(2)


def sifted_budget(max_bytes: int) -> int:
    """The bytes that sifted commits may take. The rest is for the newest, which are whole."""
    return min(max_bytes // 2, MAX_SIFTED)


class History:
    """The retained commits, and their versions by key."""

    def __init__(self, tables: Iterable[Table[Any]]) -> None:
        """``tables`` are the tracked ones. Only their definitions are used, not their rows."""
        self.extent = Extent()
        self.sifted = Sifted()
        self.holes = Holes()
        self._commit_bytes = 0
        self.commits: list[Commit] = []
        self._evicted = 0
        """How many of ``commits`` are."""
        self._indexes = {table.name: table.public_indexes for table in tables}
        self.versions: dict[str, dict[Hashable, list[Version]]] = {n: {} for n in self._indexes}
        """By table and key, ascending."""
        self._former: dict[Topic, dict[Hashable, Version]] = {}
        """By entry of a secondary index and key: the last version whose old record was in it."""

    # -- reading ----------------------------------------------------------------------------------

    @property
    def size_bytes(self) -> int:
        """The estimated memory of commits and holes."""
        return self._commit_bytes + self.holes.size_bytes

    @property
    def complete_since(self) -> tuple[int, int]:
        """The index and time after which no change was dropped, other than the excluded ones."""
        extent, sifted = self.extent, self.sifted
        return max((extent.floor, extent.floor_time), (sifted.dropped, sifted.dropped_time))

    def resolve(self, index: int, time: int, *, now: int) -> int:
        """``index``, or the last known index at ``time`` if that is given. ``now`` is the live one.

        Whether the records of that index are known depends on which are read (``coverage.py``).

        Raises:
            Gone: the history does not have it.
            InvalidRequest: the index is in the future.
        """
        extent = self.extent
        if time:
            commits = self.commits
            at = bisect_right(commits, time, key=_TIME)
            restores = (gap.restored_index for gap in extent.gaps if gap.restored_time <= time)
            complete, since = self.complete_since
            known = complete if since <= time else extent.floor
            index = min(now, max(commits[at - 1].index if at else 0, known, *restores))
        if index > now:
            raise InvalidRequest(f"index {index} is in the future; the latest is {now}")
        if 0 < time < extent.floor_time:
            raise self.gone()
        for gap in extent.gaps:
            if gap.saved_index < index < gap.restored_index or (
                gap.saved_time < time < gap.restored_time
            ):
                cause = "A snapshot restore" if gap.saved_index else "A migration from Consul"
                raise Gone(f"{cause} replaced that state", gap.restored_index)
        return index

    def gone(self) -> Gone:
        """The error for a read before the retained history."""
        index, time = self.complete_since
        return Gone(f"The history begins at {timestamp(time)}", index)

    def after(self, table: str, key: Hashable, index: int) -> Version | None:
        """The first retained change of ``key`` after ``index``."""
        versions = self.versions[table].get(key)
        if versions is None:
            return None
        at = bisect_right(versions, max(index, self.extent.floor), key=INDEX)
        return versions[at] if at < len(versions) else None

    def of(self, table: str, key: Hashable, *, through: int) -> list[Version]:
        """The retained changes of ``key`` up to the index ``through``, ascending."""
        versions = self.versions[table].get(key, [])
        first = bisect_right(versions, self.extent.floor, key=INDEX)
        return versions[first : bisect_right(versions, through, key=INDEX)]

    def since(self, index: int, *, through: int, newest_first: bool = False) -> Iterator[Commit]:
        """The retained commits after ``index`` and up to ``through``."""
        commits = self.commits
        first, end = (bisect_right(commits, each, key=INDEX) for each in (index, through))
        return map(commits.__getitem__, range(first, end)[:: -1 if newest_first else 1])

    def retained(self) -> list[Commit]:
        """A copy of the commits that are not evicted."""
        return untracked(self.commits[self._evicted :])

    def commit_at(self, index: int) -> Commit | None:
        """A commit with this index."""
        commits = self.commits
        at = bisect_left(commits, index, key=INDEX)
        return commits[at] if at < len(commits) and commits[at].index == index else None

    def former(self, table: str, index: str, entry: Hashable) -> list[Hashable]:
        """The keys of the retained records that were in one entry of a secondary index."""
        return list(self._former.get((table, index, entry), ()))

    # -- writing ----------------------------------------------------------------------------------

    def record(self, batch: Iterable[Applied], retention: Retention, now: int) -> Iterator[int]:
        """Add the changes of ``batch``, and evict. It yields only if any of the past is dropped.

        The result does not depend on how the log is split into batches: room is made after the
        very entry that exceeds the limit, and what one entry would have evicted, a later one does.
        The history is not to be read until this has ended (``backlog.py``).
        """
        commits, keys = self.commits, self.versions[KV]
        is_plain, added, room = not retention.exclude, 0, retention.max_bytes - self.size_bytes
        for applied in batch:
            changes, write = applied.changes, applied.entry.command
            is_step = type(write) is DeleteKeys
            if len(changes) == 1 and is_plain and changes[0][0].name == KV and not is_step:
                # the usual write: what _add() does, with less work
                key: Any
                _, key, old, _, _ = changes[0]
                version = Version(KV, key, applied.index, old)
                cost = COMMIT_COST + VERSION_COST
                cost += len(key) if old is None else 2 * len(key) + len(old.value or b"")
                if (versions := keys.get(key)) is None:
                    keys[key] = [version]
                else:
                    versions.append(version)
                accessor = applied.entry.origin.accessor
                commits.append(Commit(applied.index, applied.time, accessor, cost, (version,)))
                added += cost
                if added <= room and cost <= MAX_COMMIT_COST:
                    continue
            else:
                if type(write) is DeleteKeys and write.crowded and retention.fair:
                    changes = self._skip_crowded(applied, write.crowded)
                    yield 0
                cost = self._add(applied, changes, retention.exclude)
            self._commit_bytes += added
            if cost > MAX_COMMIT_COST or self.size_bytes > retention.max_bytes:
                yield from self._fit(applied, retention, is_huge=cost > MAX_COMMIT_COST)
                commits, keys = self.commits, self.versions[KV]
            added, room = 0, retention.max_bytes - self.size_bytes
        self._commit_bytes += added
        if self._evict(retention, now):
            yield 0

    def _skip_crowded(self, applied: Applied, prefixes: tuple[str, ...]) -> list[Change]:
        """Make holes for the deletions below ``prefixes``; return those that are to be added.

        A key that has versions gets one more (I3).
        """
        changes, known = applied.changes, self.versions[KV]
        keys: list[str] = list(map(_KEY, changes))
        is_added = [True] * len(keys)
        for prefix in metered(prefixes):
            start = bisect_left(keys, prefix)
            end = bisect_right(keys, prefix, start, key=itemgetter(slice(len(prefix))))
            is_added[start:end] = map(known.__contains__, keys[start:end])
            if not all(is_added[start:end]):
                # the keys decide, so that a command cannot hide the past of what it leaves
                shared = common_prefix(keys[start], keys[end - 1])
                self.holes.add(prefix_name(KV, shared), applied.index)
                self.sifted = Sifted(self.sifted.through, applied.index, applied.time)
        return list(compress(changes, is_added))

    def _add(self, applied: Applied, changes: list[Change], excluded: tuple[str, ...]) -> int:
        """Add the commit of one entry's ``changes``, if it has one; return its cost."""
        index = applied.index
        cost, versions = COMMIT_COST, list[Version]()
        if len(changes) > FEW_CHANGES and _are_distinct_keys(changes, excluded):
            for some in batches(changes):
                made = list(
                    map(Version, repeat(KV), map(_KEY, some), repeat(index), map(_OLD, some))
                )
                versions += made
                cost += sum(costs_of(made))
            changes = []
        for table, key, old, _, _ in changes if len(changes) < 2 else _once_per_key(changes):
            if not table.has_history:
                continue
            if excluded and table.name == KV and str(key).startswith(excluded):
                self.holes.add(prefix_name(KV, next(filter(str(key).startswith, excluded))), index)
                continue
            versions.append(Version(table.name, key, index, old))
            cost += cost_of(key, old)
        if versions:
            fields = index, applied.time, applied.entry.origin.accessor, cost, tuple(versions)
            if type(write := applied.entry.command) is DeleteKeys and write.after:
                self.extend([DeleteStep(*fields, write.after, write.prefix, write.end is None)])
            else:
                self.extend([Commit(*fields)])
        return cost

    def _fit(self, applied: Applied, retention: Retention, *, is_huge: bool) -> Iterator[int]:
        """Restore the bounds after ``applied``."""
        if retention.fair:
            self._evict(retention, applied.time)
            yield 0
            if is_huge or self.size_bytes > retention.max_bytes:
                through = applied.index if is_huge else 0
                yield from self._make_room(retention.max_bytes, through=through)
        elif is_huge:  # else size is left to the end of the batch
            self.clear(applied.index, applied.time)
            yield 0

    def extend(self, commits: list[Commit]) -> None:
        """Append ``commits``, which may come from a snapshot."""
        by_table, indexes = self.versions, self._indexes
        for commit in commits:
            self._commit_bytes += commit.cost
            for version in commit.versions:
                table = version.table
                if (versions := by_table[table].get(version.key)) is None:
                    by_table[table][version.key] = [version]
                else:
                    versions.append(version)
                if indexes[table] and version.old is not None:
                    self._add_former(version)
        self.commits += commits

    def _evict(self, retention: Retention, now: int) -> bool:
        """Raise the floor while a limit is exceeded; return whether it was.

        Size counts only without fair retention, as on servers before format version 8.
        """
        commits, extent, end = self.commits, self.extent, self._evicted
        excess = 0 if retention.fair else self.size_bytes - retention.max_bytes
        oldest = now - retention.max_age
        while end < len(commits) and (excess > 0 or commits[end].time < oldest):
            excess -= commits[end].cost
            end += 1
        if end == self._evicted:
            return False
        extent.floor, extent.floor_time = commits[end - 1].index, commits[end - 1].time
        self._forget(evicted := commits[self._evicted : end])
        self._evicted = end
        self._commit_bytes -= sum(map(_COST, evicted))
        if extent.gaps:  # a migration's stays: its keys have indexes from before they were here
            extent.gaps = tuple(
                gap
                for gap in extent.gaps
                if gap.restored_index > extent.floor or not gap.saved_index
            )
        if end * SLACK >= len(commits):
            self.commits, self._evicted = untracked(commits[end:]), 0
        return True

    def _make_room(self, max_bytes: int, *, through: int) -> Iterator[int]:
        """Sift and thin until the history fits in ``max_bytes``, and at least up to ``through``."""
        step, part = min(max_bytes // 16, MAX_STEP), sifted_budget(max_bytes)
        commits, room = self.commits, min(max_bytes // 8, MAX_HOLES)
        end = bisect_right(commits, self.sifted.through, self._evicted, key=INDEX)
        sifted = commits[self._evicted : end]
        sifted_bytes = sum(map(_COST, sifted))
        whole_bytes = self._commit_bytes - sifted_bytes
        while True:
            start, size = end, 0
            while end < len(commits) and size <= step:
                size += commits[end].cost
                end += 1
            whole_bytes -= size
            passed, lost = self._sift(commits[start:end])
            yield len(passed) + len(lost)
            if sifted and min(map(INDEX, lost), default=inf) <= sifted[-1].index:
                sifted = _without(sifted, lost)
                sifted_bytes = sum(map(_COST, sifted))
            sifted += passed
            sifted_bytes += sum(map(_COST, passed))
            if sifted_bytes > part:
                sifted = yield from self._thin(sifted, part)
                sifted_bytes = sum(map(_COST, sifted))
            if self.holes.size_bytes > room:
                self.holes = self.holes.within(room * 3 // 4, floor=self.extent.floor)
            self._commit_bytes = sifted_bytes + whole_bytes
            if self.size_bytes <= max_bytes and self.sifted.through >= through:
                break
        self.commits, self._evicted = untracked(chain(sifted, islice(commits, end, None))), 0

    def _sift(self, whole: list[Commit]) -> tuple[list[Commit], list[Version]]:
        """Those changes that are among the last of their records, and the dropped versions."""
        by_table, passed = self.versions, []
        lost: dict[str, dict[Hashable, Version]] = {name: {} for name in by_table}
        for commit in metered(whole):
            kept = []
            for version in commit.versions:
                versions = by_table[version.table][version.key]
                if len(versions) > KEPT_VERSIONS and versions[-KEPT_VERSIONS].index > version.index:
                    lost[version.table][version.key] = version
                elif len(commit.versions) == 1:
                    passed.append(commit)
                else:
                    kept.append(version)
            if kept:
                passed += parts_of(commit, kept)
        last = [version for by_key in lost.values() for version in by_key.values()]
        for name, version in zip(key_names(last), metered(last), strict=True):
            self.holes.add(name, version.index)
        if whole:
            self.sifted = msgspec.structs.replace(self.sifted, through=whole[-1].index)
        self._note_dropped(max(map(INDEX, last), default=0))
        return passed, self._cut(last)

    def _thin(self, sifted: list[Commit], max_bytes: int) -> Generator[int, None, list[Commit]]:
        """Those of ``sifted`` that get a part of ``max_bytes``."""
        versions = [commit.versions[0] for commit in sifted]
        costs, writers = list(map(_COST, sifted)), list(map(_ACCESSOR, sifted))
        yield len(sifted)
        names = key_names(versions)
        yield len(sifted)
        lost: list[int] = []
        for name, positions in changes_to_drop(names, costs, writers, max_bytes):
            self.holes.add(name, versions[positions[-1]].index)
            lost += positions
        lost.sort(reverse=True)  # in the order of their allocation, which caches like
        self._note_dropped(versions[lost[0]].index if lost else 0)
        yield len(sifted)
        gone: list[Version] = []
        for some in batches(map(versions.__getitem__, lost)):
            gone += self._cut(some)
            yield len(some)
        if len(gone) > len(lost):  # earlier versions of their records went with them
            return _without(sifted, gone)
        stays = [True] * len(sifted)
        for at in lost:
            stays[at] = False
        return list(compress(sifted, stays))

    def _note_dropped(self, index: int) -> None:
        if index > self.sifted.dropped and (commit := self.commit_at(index)):
            self.sifted = Sifted(self.sifted.through, index, commit.time)

    def _cut(self, last: list[Version]) -> list[Version]:
        """Remove each of ``last`` and all before it from the lists by key; return them."""
        by_table, indexes, gone = self.versions, self._indexes, []
        for version in metered(last):
            by_key, key = by_table[version.table], version.key
            versions = by_key.get(key)
            if versions is None or versions[0].index > version.index:
                continue
            cut = len(versions)
            if cut == 1 and not indexes[version.table]:
                gone += by_key.pop(key)
                continue
            if versions[-1] is not version:
                cut = bisect_right(versions, version.index, key=INDEX)
            if indexes[version.table]:
                self._leave_entries(versions[:cut])
            if cut == len(versions):
                gone += versions
                del by_key[key]
            else:
                gone += versions[:cut]
                by_key[key] = untracked(versions[cut:]) if len(versions) > 64 else versions[cut:]
        return gone

    def _leave_entries(self, versions: list[Version]) -> None:
        """Make holes in the index entries that ``versions``, all of one key, were in."""
        table, floor = versions[0].table, self.extent.floor
        last = {
            (name, entry): version
            for name, entries_of in self._indexes[table].items()
            for version in versions
            if version.old is not None and version.index > floor
            for entry in entries_of(version.old)
        }
        for (name, entry), version in last.items():
            self.holes.add(entry_name(table, name, entry), version.index)
        for version in {each.index: each for each in last.values()}.values():
            self._drop_former(version)

    def exclude(self, prefixes: tuple[str, ...]) -> None:
        """Drop all changes of the keys below ``prefixes``."""
        last: list[Version] = []
        for prefix in prefixes:
            known = cast("dict[str, list[Version]]", self.versions[KV])
            found = [each[-1] for key, each in metered(known.items()) if key.startswith(prefix)]
            if (newest := max(map(INDEX, found), default=0)) > self.extent.floor:
                self.holes.add(prefix_name(KV, prefix), newest)
                last += (version for version in found if version.index > self.extent.floor)
        if not last:
            return
        ids, commits = set(map(id, self._cut(last))), []
        for commit in metered(self.retained()):
            rest = tuple(each for each in commit.versions if id(each) not in ids)
            if len(rest) == len(commit.versions):
                commits.append(commit)
            elif rest:
                commits.append(part_of(commit, *rest))
        self.commits, self._evicted = untracked(commits), 0
        self._commit_bytes = sum(map(_COST, commits))

    def clear(self, index: int, time: int) -> None:
        """Begin anew with the state at ``index``."""
        self.extent = Extent(index, time, self.extent.purged_at)
        self.sifted, self.holes = Sifted(), Holes()
        self.commits, self._evicted, self._commit_bytes = [], 0, 0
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


def _are_distinct_keys(changes: list[Change], excluded: tuple[str, ...]) -> bool:
    """Whether each change is of another KV key, and none of an excluded one."""
    keys: set[str] = set()
    for some in batches(changes):
        if any(table.name != KV for table in set(map(_TABLE, some))):
            return False
        if excluded and any(map(str.startswith, map(_KEY, some), repeat(excluded))):
            return False
        keys.update(map(_KEY, some))
    return len(keys) == len(changes)


def _without(sifted: list[Commit], versions: list[Version]) -> list[Commit]:
    ids = set(map(id, versions))
    return [commit for commit in sifted if id(commit.versions[0]) not in ids]


def _once_per_key(changes: list[Change]) -> Iterable[Change]:
    """The first change of each key, in the order of their last changes."""
    first = {(change[0].name, change[1]): change for change in metered(reversed(changes))}
    return metered(reversed(first.values()))
