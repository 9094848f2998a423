"""One table: records under a primary key, secondary indexes, and what each change touches.

Callers never list what a change affects: :meth:`Table.put` and :meth:`Table.delete` return the
topics, derived from the index entries whose content changed.

A topic is a tuple: ``(table,)`` for any change, ``(table, "key", k)`` for one primary key, and
``(table, index, k)`` for one entry of a secondary index. A reader of an ordered table may also
watch ``(table, "prefix", p)``, which every key topic whose key begins with ``p`` stands for.
``(table, index, k, key)`` says which record has left an entry; the state no longer shows that.

Invariants
    I1  ``rows[key_of(r)] is r`` for every record, and each index entry of ``r`` holds ``r``.
    I2  ``keys`` of an ordered table has exactly the keys of ``rows``, ascending.
    I3  The reported index of an entry's last change never decreases. It comes from the record, then
        from ``_tombstones`` and ``_changed``, then from ``reaped`` or ``floor``, as they go.
    I4  A container that a fork can see is never changed: the table that writes copies it first.
    I5  ``size_bytes`` is the sum of ``size_of`` over ``rows``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping
from copy import copy
from itertools import chain, compress, filterfalse, islice, repeat, takewhile
from operator import attrgetter
from typing import Any, Final, TypeAlias

import msgspec
from sortedcontainers import SortedList

from lictor.registry.limits.budget import metered, spend

from .history.holes import entry_name, key_name, prefix_name
from .reaping import Floors, crowded_prefixes, deciding_tombstones
from .sizes import size_of_entry, size_of_record
from .sorted_keys import SortedKeys, range_end
from .tombstones import Tombstones

Topic: TypeAlias = tuple[Hashable, ...]

MANY_KEYS: Final = 4_096
"""Above this many keys, a prefix is scanned only if all its keys are requested."""

MAX_TOMBSTONES: Final = 65_536
"""Tombstones per table; beyond it the oldest is folded into the floor."""

JOURNAL: Final = 1_024
"""Changes that a table with a journal can list without a scan."""


def plain(record: Any, create_index: int, modify_index: int) -> Any:
    """``record`` with the given create and modify indexes."""
    return msgspec.structs.replace(record, create_index=create_index, modify_index=modify_index)


def in_order_of(rows: Iterable[Hashable], keys: Collection[Hashable]) -> list[Hashable]:
    """``keys`` in the order in which a scan of ``rows`` finds them; one key takes no scan.

    An old log must give a command's changes in the order that a scan gave them.
    """
    if len(keys) < 2:
        return list(keys)
    return list(islice(filter(set(keys).__contains__, metered(rows)), len(keys)))


class Table[R]:
    """Records of one kind.

    ``key_of`` gives a record's primary key, ``created`` and ``modified`` its Raft indexes, and
    ``indexes`` its entries in each secondary index. An ``ordered`` table has string keys and can be
    read by prefix. ``private`` indexes leave no trace in snapshots or in the history: their
    changes are not tracked and cannot be watched. ``bulk`` gives the work units of large records.
    ``has_history`` keeps past versions of the records, so never set it for tokens or private keys.
    ``since`` is the format version that added the table; only its commands may write to it.
    ``has_journal`` makes :meth:`changed_since` cheap for recent changes. ``size_of`` estimates the
    memory of a record; ``size_of_all`` is a quicker way to its sum.
    ``rank`` gives a record's place in :attr:`ranking`, or ``None`` to leave it out.
    """

    def __init__(
        self,
        name: str,
        *,
        record: type[R],
        key_of: Callable[[R], Hashable],
        created: Callable[[R], int] = attrgetter("create_index"),
        modified: Callable[[R], int] = attrgetter("modify_index"),
        stamped: Callable[[R, int, int], R] = plain,
        indexes: Mapping[str, Callable[[R], Collection[Hashable]]] | None = None,
        private: Collection[str] = (),
        ordered: bool = False,
        bulk: Callable[[list[R]], int] | None = None,
        has_history: bool = False,
        since: int = 1,
        has_journal: bool = False,
        rank: Callable[[R], Any] | None = None,
        size_of: Callable[[R], int] = size_of_record,
        size_of_all: Callable[[list[R]], int] | None = None,
    ) -> None:
        self.name = name
        self.has_history = has_history
        self.since = since
        self._topic: Topic = (name,)
        self.record = record
        self.key_of = key_of
        self.created = created
        self.modified = modified
        self.stamped = stamped
        """``stamped(record, create_index, modify_index)``: the record with these indexes."""
        self.ordered = ordered
        self.bulk = bulk
        self.size_of = size_of
        self._size_of_all = size_of_all or (lambda records: sum(map(size_of, records)))
        self.size_bytes = 0
        self._emptied_entry_bytes = 0
        self.index = 0
        """The index of the last change to any record."""
        self.floor = 0
        """An upper bound on the index of every change that is no longer tracked by name."""
        self.reaped: Floors | None = None
        """Upper bounds on the indexes that :meth:`reap` dropped."""
        self.rows: dict[Hashable, R] = {}
        self.keys = SortedKeys()
        self._rank = rank
        self.ranking: SortedList[tuple[Any, ...]] = SortedList()
        """The rank and the key of each record that has a rank, ascending."""
        self._unsorted: list[str] = []
        """Keys of records that are being loaded; empty at any other time."""
        self._indexes = dict(indexes or {})
        self._private = frozenset(private)
        self.public_indexes = {n: of for n, of in self._indexes.items() if n not in private}
        self._entries: dict[str, dict[Hashable, dict[Hashable, R]]] = {n: {} for n in self._indexes}
        self._tombstones = Tombstones(ordered=ordered)
        self._folded = 0
        """Tombstones folded into the floor since ``_changed`` was last pruned."""
        self._changed: dict[tuple[str, Hashable], int] = {}
        self._journal: deque[tuple[int, Hashable]] | None = None
        """The index and key of the latest changes in this process, oldest first."""
        if has_journal:
            self._journal = deque(maxlen=JOURNAL)
        self._token = object()
        self._sharers = {self._token}
        """Tokens of the tables that share these containers; other threads may discard theirs."""
        self._owned: set[tuple[str, Hashable]] | None = None
        """The index entries that were copied since the last fork; ``None`` before the first."""

    # -- copy on write ----------------------------------------------------------------------------

    def fork(self) -> Table[R]:
        """A copy, in constant time. It may be used by another thread; :meth:`release` it after."""
        if self.ranking:  # it builds an index on first use, which two threads must not race for
            self.ranking.bisect_left(self.ranking[-1])
        self._owned = set()
        fork = copy(self)
        fork._share()  # noqa: SLF001 - another of the same
        return fork

    def _share(self) -> None:
        self._token = object()
        self._sharers.add(self._token)
        self._owned = set()

    def release(self) -> None:
        """Mark this table as no longer used, so that its forks need not copy on write."""
        self._sharers.discard(self._token)

    def _detach(self) -> None:
        """Copy the shared containers (I4), except for the entries of secondary indexes."""
        self.rows = self.rows.copy()
        self.keys = self.keys.copy()
        self.ranking = self.ranking.copy()
        self._entries = {name: entries.copy() for name, entries in self._entries.items()}
        self._tombstones = self._tombstones.copy()
        self._changed = self._changed.copy()
        self._journal = copy(self._journal)
        self.release()
        self._sharers = {self._token}

    def _writable(self, index: str, entry: Hashable) -> dict[Hashable, R]:
        """One entry of a secondary index, created or copied as needed (I4)."""
        entries, owned = self._entries[index], self._owned
        if owned is not None and (index, entry) not in owned:
            owned.add((index, entry))
            entries[entry] = entries[entry].copy() if entry in entries else {}
        return entries.setdefault(entry, {})

    # -- reading; what a View builds on ---------------------------------------------------------

    def by(self, index: str, entry: Hashable) -> Iterable[R]:
        """The records in one entry of a secondary index, oldest first."""
        rows = self._entries[index].get(entry)
        return rows.values() if rows else ()

    def by_within(self, index: str, entry: Hashable, _: tuple[str, Hashable], /) -> Iterable[R]:
        """:meth:`by` for a private index. A table of the past searches the given public entry."""
        return self.by(index, entry)

    def entry(self, index: str, entry: Hashable) -> Mapping[Hashable, R]:
        """The records in one entry of a secondary index, by primary key."""
        return self._entries[index].get(entry) or {}

    def count(self, index: str, entry: Hashable) -> int:
        """How many records one entry of a secondary index has."""
        return len(self._entries[index].get(entry, ()))

    def entries(self, index: str) -> Collection[Hashable]:
        """The entries of a secondary index that hold a record now."""
        return self._entries[index].keys()

    def ranked_below(self, rank: object) -> list[Hashable]:
        """The keys of the records with a lower rank, the lowest first."""
        return [key for _, key in self.ranking.irange(maximum=(rank,))]

    def first_rank_from(self, rank: object) -> Any:
        """The lowest rank that is at least ``rank``; ``None`` if there is none."""
        return next(self.ranking.irange(minimum=(rank,)), (None,))[0]

    def remembers(self, index: str, entry: Hashable) -> bool:
        """Whether an entry of a non-private secondary index has a record, or recently had one."""
        return entry in self._entries[index] or (index, entry) in self._changed

    def entry_index(self, index: str, entry: Hashable) -> int:
        """The index of the last change to an entry of a non-private secondary index."""
        assert index not in self._private
        if self.reaped is None or (index, entry) in self._changed:
            return self._changed.get((index, entry), self.floor)
        if entry in self._entries[index]:  # unchanged since a restore
            return self.floor
        return max(self.floor, self.reaped.of(entry_name("", index, entry)))

    def key_index(self, key: Hashable) -> int:
        """The index of the last change to a primary key, its deletion included."""
        record = self.rows.get(key)
        if record is not None:
            return self.modified(record)
        if self.reaped is None or key in self._tombstones.deleted_at:
            return self._tombstones.deleted_at.get(key, self.floor)
        return max(self.floor, self.reaped.of(_name_of(key)))

    @property
    def horizon(self) -> int:
        """Every deletion after this index has its tombstone."""
        return self.floor if self.reaped is None else max(self.floor, self.reaped.newest)

    @property
    def tombstone_bytes(self) -> int:
        """The size of deleted keys and emptied index entries. Callers choose how long these are."""
        return self._tombstones.size_bytes + self._emptied_entry_bytes

    def new_entry_bytes(self, record: R) -> int:
        """The bytes of the index entries that ``record`` would create, and leave behind."""
        return sum(
            size_of_entry(entry)
            for name in self.public_indexes
            for entry in self._indexes[name](record)
            if entry not in self._entries[name] and (name, entry) not in self._changed
        )

    def count_departed(self) -> int:
        """About how many deleted keys and emptied index entries the table remembers."""
        in_use = sum(len(self._entries[name]) for name in self.public_indexes)
        return len(self._tombstones.deleted_at) + max(0, len(self._changed) - in_use)

    def changed_since(self, index: int) -> Collection[Hashable]:
        """The keys that were written after ``index``, or deleted after it and the horizon."""
        if self.index <= index:
            return ()
        journal = self._journal
        keys: Iterable[Hashable]
        if journal and journal[0][0] <= index:
            keys = (key for _, key in takewhile(lambda each: each[0] > index, reversed(journal)))
        else:
            keys = chain(self.rows, self._tombstones.deleted_at)
        rows, tombstones = self.rows, self._tombstones.deleted_at
        return {
            key: None
            for key in metered(keys)
            if (self.modified(rows[key]) if key in rows else tombstones.get(key, 0)) > index
        }

    def prefix_keys(
        self, prefix: str, *, first: str | None = None, end: str | None = None
    ) -> Iterator[str]:
        """Keys that begin with ``prefix``, ascending (ordered tables only).

        ``first`` and ``end``, both under ``prefix``, restrict them to the range [first, end).
        """
        return self.keys.between(*_bounds(prefix, first, end))

    def count_prefix(self, prefix: str, *, first: str | None = None, end: str | None = None) -> int:
        """How many keys :meth:`prefix_keys` gives, without reading them."""
        return self.keys.count(*_bounds(prefix, first, end))

    def prefix_cuts(self, prefix: str, every: int) -> list[str]:
        """The keys that split ``prefix`` into ranges of ``every`` keys; each starts a range.

        The first range has no cut, so the list is empty if one range suffices.
        """
        return self.keys.every(every, prefix, range_end(prefix))[1:]

    def has_many(self, prefix: str) -> bool:
        """Whether more than :data:`MANY_KEYS` keys begin with ``prefix`` (ordered tables only)."""
        return len(self.keys) > MANY_KEYS and self.count_prefix(prefix) > MANY_KEYS

    def names(self, prefix: str, separator: str, *, first: str | None = None) -> Iterator[str]:
        """The keys that begin with ``prefix``, cut after the next ``separator``, each name once.

        Takes time in proportion to the names, not to the keys. ``first`` leaves out keys before it.
        """
        start: str | None = prefix if first is None else first
        while start is not None:
            spend(1)
            key = self.keys.first_from(start)
            if key is None or not key.startswith(prefix):
                break
            cut = key.find(separator, len(prefix))
            name = key if cut < 0 else key[: cut + len(separator)]
            yield name
            start = key + "\0" if cut < 0 else range_end(name)

    def deleted_keys(self, prefix: str) -> Iterator[str]:
        """Absent keys below ``prefix``, ascending: at least those deleted after the horizon."""
        return self._tombstones.below(prefix)

    def remembers_prefix(self, prefix: str) -> bool:
        """Whether a key or a tombstone begins with ``prefix`` (ordered tables only)."""
        return self.keys.has_prefix(prefix) or self._tombstones.keys.has_prefix(prefix)

    def tombstone_index(self, prefix: str) -> int:
        """The highest tombstone index below ``prefix``; 0 if there is none.

        With too many to scan, returns the table's index: higher, and just as valid for blocking.
        So it does if reaping may have left nothing below ``prefix``.
        """
        deleted = self._tombstones.keys
        if (
            self.reaped is not None
            and self.reaped.overlap(prefix_name("", prefix))
            and not self.remembers_prefix(prefix)
        ):
            return self.index
        if not deleted:
            return 0
        if len(deleted) > MANY_KEYS and deleted.count(prefix, range_end(prefix)) > MANY_KEYS:
            return self.index
        below = self._tombstones.below(prefix)
        return max(map(self._tombstones.deleted_at.__getitem__, below), default=0)

    # -- writing; a Transaction's part ------------------------------------------------------------

    def put(self, record: R, *, index: int) -> list[Topic]:
        """Insert or replace ``record``; return the touched topics."""
        key = self.key_of(record)
        return self.replace(key, self.rows.get(key), record, index)

    def replace(self, key: Hashable, old: R | None, record: R, index: int) -> list[Topic]:
        """:meth:`put` for a caller that knows the ``key`` and its current record ``old``."""
        if len(self._sharers) > 1:
            self._detach()
        self.size_bytes += self.size_of(record) - (0 if old is None else self.size_of(old))
        self.rows[key] = record
        if self._rank is not None:
            self._rerank(key, old, record)
        if self._journal is not None:
            self._note(key, index)
        self.index = index
        if old is None:
            if self.ordered:
                self.keys.add(key)  # type: ignore[arg-type]  # keys of ordered tables are text
            if key in self._tombstones.deleted_at:
                self._tombstones.discard(key)
        return self._reindex(key, old, record, index)

    def replace_all(
        self, keys: list[str], olds: list[R | None], records: list[R], index: int
    ) -> list[Topic]:
        """:meth:`replace` for one or more distinct ``keys``.

        Only for a table as in :meth:`delete_all`, and for records that are in no index.
        """
        if len(self._sharers) > 1:
            self._detach()
        added = sorted(filterfalse(self.rows.__contains__, keys))
        self.size_bytes += self._size_of_all(records)
        if len(added) < len(keys):
            self.size_bytes -= self._size_of_all(list(filter(None, olds)))
        self.rows.update(zip(keys, records, strict=True))
        self.index = index
        self.keys.add_all(added)
        for key in filter(self._tombstones.deleted_at.__contains__, added):
            self._tombstones.discard(key)
        return [self._topic, *zip(repeat(self.name), repeat("key"), keys)]

    def _rerank(self, key: Hashable, old: R | None, new: R | None) -> None:
        assert self._rank is not None
        if old is not None and (rank := self._rank(old)) is not None:
            self.ranking.remove((rank, key))
        if new is not None and (rank := self._rank(new)) is not None:
            self.ranking.add((rank, key))

    def _note(self, key: Hashable, index: int) -> None:
        """Add a change to the journal. Its first item marks the index at which it begins."""
        assert self._journal is not None
        if not self._journal:
            self._journal.append((self.index, key))
        self._journal.append((index, key))

    def _reindex(self, key: Hashable, old: R | None, record: R, index: int) -> list[Topic]:
        touched: list[Topic] = [self._topic, (self.name, "key", key)]
        for name, entries_of in self._indexes.items():
            now = entries_of(record)
            before = entries_of(old) if old is not None else ()
            if not now and not before:
                continue
            for entry in now:
                if entry not in self._entries[name] and (name, entry) in self._changed:
                    self._emptied_entry_bytes -= size_of_entry(entry)
                self._writable(name, entry)[key] = record
            gone = () if now == before else set(before).difference(now)
            for entry in gone:
                self._leave(name, entry, key)
            if name in self._private:
                continue
            for entry in (*now, *gone):
                self._changed[name, entry] = index
                touched.append((self.name, name, entry))
            if gone:
                touched += [(self.name, name, entry, key) for entry in gone]
        return touched

    def delete(self, key: Hashable, *, index: int) -> list[Topic]:
        """Remove the record under ``key``, if any; return the touched topics."""
        if key not in self.rows:
            return []
        if len(self._sharers) > 1:
            self._detach()
        old = self.rows.pop(key)
        if self._rank is not None:
            self._rerank(key, old, None)
        self.size_bytes -= self.size_of(old)
        if self._journal is not None:
            self._note(key, index)
        self.index = index
        if self.ordered:
            self.keys.remove_all([key])  # type: ignore[list-item]
        self._add_tombstone(key, index)
        touched: list[Topic] = [self._topic, (self.name, "key", key)]
        for name, entries_of in self._indexes.items():
            for entry in set(entries_of(old)):
                self._leave(name, entry, key)
                if name not in self._private:
                    self._changed[name, entry] = index
                    touched += ((self.name, name, entry), (self.name, name, entry, key))
        return touched

    def delete_all(self, keys: list[str], *, index: int) -> tuple[list[R], list[Topic]]:
        """:meth:`delete` for one or more existing ``keys``, ascending; also return their records.

        Only for an ordered table without a journal, a rank or public indexes.
        """
        assert self._journal is None
        assert self._rank is None
        assert not self.public_indexes
        if len(self._sharers) > 1:
            self._detach()
        records = list(map(self.rows.pop, keys))
        self.size_bytes -= self._size_of_all(records)
        self.index = index
        self.keys.remove_all(keys)
        for name, entries_of in self._indexes.items():
            for record in filter(entries_of, records) if self._entries[name] else ():
                for entry in set(entries_of(record)):
                    self._leave(name, entry, self.key_of(record))
        self._tombstones.add_all(keys, index)
        if (excess := min(len(keys), len(self._tombstones.deleted_at) - MAX_TOMBSTONES)) > 0:
            self.floor = max(self.floor, self._tombstones.pop_many(excess))  # I3
        return records, [self._topic, *zip(repeat(self.name), repeat("key"), keys)]

    def revert(self, key: Hashable, old: R | None, *, index: int, tombstone: int | None) -> None:
        """Undo one change of the newest transaction: ``key`` held ``old`` before it."""
        if old is None:
            self.delete(key, index=index)
            self._tombstones.discard(key)
            if tombstone is not None:
                self._add_tombstone(key, tombstone)
        else:
            self.put(old, index=index)

    def tombstone_of(self, key: Hashable) -> int | None:
        """The index at which ``key`` was deleted, if its tombstone still exists."""
        return self._tombstones.deleted_at.get(key)

    def tombstones_of(self, keys: Iterable[Hashable]) -> Iterator[int | None]:
        """:meth:`tombstone_of` each of ``keys``."""
        return map(self._tombstones.deleted_at.get, keys)

    def _leave(self, index: str, entry: Hashable, key: Hashable) -> None:
        rows = self._writable(index, entry)
        del rows[key]
        if not rows:
            del self._entries[index][entry]
            if index not in self._private:
                self._emptied_entry_bytes += size_of_entry(entry)
            if self._owned:
                self._owned.discard((index, entry))

    def _add_tombstone(self, key: Hashable, at: int) -> None:
        """Record that the absent ``key`` was deleted at index ``at``."""
        self._tombstones.add(key, at)
        if len(self._tombstones.deleted_at) > MAX_TOMBSTONES:
            self.floor = max(self.floor, self._tombstones.pop_oldest())  # I3
            self._folded += 1
            if self._folded * 2 > MAX_TOMBSTONES:
                self._forget_changes()

    def _forget_changes(self) -> None:
        """Prune the change indexes of empty entries that the floor covers (I3)."""
        self._folded = 0
        floor, entries = self.floor, self._entries
        old = [
            it for it, at in self._changed.items() if at <= floor and it[1] not in entries[it[0]]
        ]
        for entry in old:
            del self._changed[entry]
            self._emptied_entry_bytes -= size_of_entry(entry[1])

    # -- reaping ----------------------------------------------------------------------------------

    def tombstone_cuts(self, every: int) -> set[int]:
        """The deletion indexes that split the tombstones into parts of about ``every``."""
        return set(islice(self._tombstones.deleted_at.values(), every, None, every))

    def reap(self, *, through: int) -> None:
        """Replace tombstones and emptied index entries up to the index ``through`` by floors.

        The index of a record, and of an entry or a prefix that has one, stays as it is.
        """
        if len(self._sharers) > 1:
            self._detach()
        deletions = [*self._reap_tombstones(through), *self._reap_entries(through)]
        # servers differ in when they have pruned what the floor covers
        if deletions := [each for each in deletions if each[1] > self.floor]:
            self.reaped = (self.reaped or Floors(())).raised(deletions)

    def _reap_tombstones(self, through: int) -> list[tuple[str, int]]:
        old = {key: at for key, at in metered(self._tombstones.deleted_at.items()) if at <= through}
        if self.ordered:
            for key in deciding_tombstones(old, self.keys):
                del old[key]
        if not old:
            return []
        crowded = crowded_prefixes(self._tombstones.keys, MANY_KEYS)
        self._tombstones.remove_all(old)
        for prefix in crowded:  # I3: tombstone_index() has reported the table's index for these
            key = prefix + "\0"
            while key in self.rows:
                key += "\0"
            self._tombstones.discard(key)
            self._add_tombstone(key, self.index)
        return [(_name_of(key), at) for key, at in metered(old.items())]

    def _reap_entries(self, through: int) -> list[tuple[str, int]]:
        kept, deletions = {}, []
        for (index, entry), at in metered(self._changed.items()):
            if at > through or entry in self._entries[index]:
                kept[index, entry] = at
            else:
                deletions.append((entry_name("", index, entry), at))
                self._emptied_entry_bytes -= size_of_entry(entry)
        self._changed = kept
        return deletions

    # -- snapshots --------------------------------------------------------------------------------

    def memory(self) -> tuple[int, int, dict[Any, int], dict[tuple[str, Hashable], int]]:
        """A copy of the table's metadata for a snapshot: index, floor, tombstones, changes."""
        return self.index, self.floor, dict(self._tombstones.deleted_at), dict(self._changed)

    def extend(self, records: list[R], *, at_once: bool = True) -> None:
        """Add new records from a snapshot, without touching any topic.

        Without ``at_once``, keys may be sorted later in bulk, which is faster overall but takes
        longer at a time; :meth:`settle` sorts the rest.

        Raises:
            ValueError: a key is duplicated. The table is then unusable.
        """
        keys = list(map(self.key_of, records))
        expected = len(self.rows) + len(keys)
        self.rows.update(zip(keys, records, strict=True))
        if len(self.rows) != expected:
            raise ValueError(f"the snapshot has a record of {self.name} twice")
        self.size_bytes += self._size_of_all(records)
        if self.ordered:
            self._unsorted += keys  # type: ignore[arg-type]  # keys of ordered tables are text
            if at_once or len(self._unsorted) * 4 >= len(self.keys):
                self.settle()
        if self._rank is not None:
            for key, record in zip(keys, records, strict=True):
                self._rerank(key, None, record)
        for name, entries_of in self._indexes.items():
            entries = self._entries[name]
            of_each = list(map(entries_of, records))
            for key, record, its in compress(zip(keys, records, of_each, strict=True), of_each):
                for entry in its:
                    if entry not in entries and (name, entry) in self._changed:
                        self._emptied_entry_bytes -= size_of_entry(entry)
                    entries.setdefault(entry, {})[key] = record

    def settle(self) -> None:
        """Sort the keys that :meth:`extend` left unsorted."""
        self._unsorted.sort()
        self.keys.add_all(self._unsorted)
        self._unsorted.clear()

    def load_changes(
        self, tombstones: Mapping[Any, int], changed: Mapping[tuple[str, Hashable], int]
    ) -> None:
        """Load tombstones and secondary index changes from a snapshot."""
        self._tombstones.load(tombstones)
        for (index, entry), at in changed.items():
            if index not in self._private:
                self._changed[index, entry] = at
                if entry not in self._entries.get(index, ()):
                    self._emptied_entry_bytes += size_of_entry(entry)

    def forget(self, index: int) -> None:
        """Record that everything may have changed at ``index``, replacing individual changes."""
        self.index = self.floor = index
        self.reaped = None
        self._tombstones = Tombstones(ordered=self.ordered)
        self._emptied_entry_bytes = 0
        self._changed.clear()


def _bounds(prefix: str, first: str | None, end: str | None) -> tuple[str, str | None]:
    return prefix if first is None else first, range_end(prefix) if end is None else end


def _name_of(key: Hashable) -> str:
    """The name of a primary key among the floors. Some keys have a number as a part."""
    return key_name("", tuple(map(str, key)) if isinstance(key, tuple) else str(key))
