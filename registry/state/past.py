"""The state at a retained index: the live tables, seen through the history. Nothing is copied."""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping
from copy import copy
from heapq import merge
from itertools import groupby
from typing import Any, cast, override

from lictor.registry.limits.budget import metered, ordered, spend

from .coverage import Coverage
from .store import State
from .table import Table


def state_at(coverage: Coverage) -> State:
    """A read-only view of the state at an index. A table without a history is current.

    What is read through it is noted in ``coverage``, and is exact only if that verifies.
    """
    past = copy(coverage.state)
    for name, table in vars(coverage.state).items():
        if isinstance(table, Table) and table.has_history:
            setattr(past, name, PastTable(table, coverage))
    return past


class PastRows[R](Mapping[Hashable, R]):
    """The records of a table at an index. A purged record is absent."""

    def __init__(self, live: Table[R], coverage: Coverage) -> None:
        self._live = live
        self._coverage = coverage
        self._history = coverage.state.history
        self._index = coverage.index
        self._all: dict[Hashable, R] | None = None

    @override
    def get(self, key: Hashable, default: Any = None) -> Any:
        live = self._live
        row = live.rows.get(key)
        if row is None or live.modified(row) > self._index:
            self._coverage.keys[live].add(key)
            version = self._history.after(live.name, key, self._index)
            row = row if version is None else version.old
        return default if row is None else row

    @override
    def __getitem__(self, key: Hashable) -> R:
        row: R | None = self.get(key)
        if row is None:
            raise KeyError(key)
        return row

    @override
    def __iter__(self) -> Iterator[Hashable]:
        return iter(self._whole())

    @override
    def __len__(self) -> int:
        return len(self._whole())

    @override
    def values(self) -> Any:
        return self._whole().values()

    def _whole(self) -> dict[Hashable, R]:
        if self._all is None:
            self._coverage.add_table(self._live)
            spend(len(self._live.rows))
            self._all = rows = dict(self._live.rows)
            for key in metered(list(self._history.versions[self._live.name])):
                if (row := self.get(key)) is None:
                    rows.pop(key, None)
                else:
                    rows[key] = row
        return self._all


class PastTable[R](Table[R]):
    """The reading methods of a table, at an index. Its change indexes are those of the live one."""

    def __init__(self, live: Table[R], coverage: Coverage) -> None:
        self.__dict__.update(live.__dict__)
        self._live = live
        self._coverage = coverage
        self._history = coverage.state.history
        self._at = coverage.index
        if live.index > self._at:
            self.rows = cast("dict[Hashable, R]", PastRows(live, coverage))

    @override
    def by(self, index: str, entry: Hashable) -> Iterable[R]:
        live = self._live
        if index in self._private:  # the history does not know its past entries
            return [
                row for row in metered(self.rows.values()) if entry in self._indexes[index](row)
            ]
        if live.entry_index(index, entry) <= self._at:
            return live.by(index, entry)
        self._coverage.add_entry(live, index, entry)
        keys = {*map(live.key_of, live.by(index, entry))}
        keys.update(self._history.former(live.name, index, entry))
        entries_of = live.public_indexes[index]
        rows = map(self.rows.get, metered(keys))
        return [row for row in rows if row is not None and entry in entries_of(row)]

    @override
    def by_within(self, index: str, entry: Hashable, within: tuple[str, Hashable]) -> Iterable[R]:
        return [row for row in metered(self.by(*within)) if entry in self._indexes[index](row)]

    @override
    def count(self, index: str, entry: Hashable) -> int:
        return len(list(self.by(index, entry)))

    @override
    def entries(self, index: str) -> Collection[Hashable]:
        entries_of = self._live.public_indexes[index]
        return {entry for row in metered(self.rows.values()) for entry in entries_of(row)}

    @override
    def prefix_keys(
        self, prefix: str, *, first: str | None = None, end: str | None = None
    ) -> Iterator[str]:
        return filter(self.rows.get, self.candidates(prefix, first=first, end=end))

    def candidates(
        self, prefix: str, *, first: str | None = None, end: str | None = None
    ) -> Iterator[str]:
        """The keys below ``prefix`` that exist now, and at least those that existed, ascending."""
        live = self._live
        self._coverage.prefixes.add(prefix)
        deleted: Iterable[str] = live.deleted_keys(prefix)
        if self._at < live.horizon:  # tombstones of that time may be gone
            changed = cast("list[str]", list(self._history.versions[live.name]))
            deleted = ordered(k for k in metered(changed) if k.startswith(prefix))
        deleted = [
            key
            for key in metered(deleted)
            if (first is None or key >= first) and (end is None or key < end)
            if key not in live.rows
        ]
        keys = live.prefix_keys(prefix, first=first, end=end)
        return metered(merge(keys, deleted) if deleted else keys)

    @override
    def names(self, prefix: str, separator: str, *, first: str | None = None) -> Iterator[str]:
        def name_of(key: str) -> str:
            cut = key.find(separator, len(prefix))
            return key if cut < 0 else key[: cut + len(separator)]

        return (name for name, _ in groupby(self.prefix_keys(prefix, first=first), key=name_of))
