"""The results that the agent cache holds: their size, and their passing instances."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass
from typing import Final

from lictor.connect.discovery.chain import Chain
from lictor.registry.model.records import PASSING, CheckServiceNode
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.rows import RowList
from lictor.registry.queries.shared_rows import SharedRows

ROW_BYTES: Final = 400
"""Estimated bytes of a row besides its record."""

UNIT_BYTES: Final = 256
"""Estimated bytes of a large result for each unit of its weight."""


@dataclass(frozen=True, slots=True)
class PassingRows:
    """The passing instances among ``source``."""

    source: RowList
    shared: SharedRows


@dataclass(slots=True)
class _Held:
    size_bytes: int
    holders: int = 0
    passing: PassingRows | None = None


def is_passing(instance: CheckServiceNode) -> bool:
    """Whether all its checks are passing."""
    return all(check.status == PASSING for check in instance.checks)


def is_empty(answer: Answer) -> bool:
    """Whether it is what any unknown name gets: no records, or the default discovery chain."""
    if answer.rows is not None:
        return not answer.rows
    if answer.is_large:
        return False
    value = answer.value
    return value.default if isinstance(value, Chain) else not value


class CachedResults:
    """The answers of all entries. Rows that several tokens share count once."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._held: dict[Hashable, _Held] = {}

    def replace(self, old: Answer | None, new: Answer | None) -> None:
        """Note that an entry has ``new`` instead of ``old``."""
        if new is not None:
            if new.encodings not in self._held:
                held = self._held[new.encodings] = _Held(size_of(new))
                self.size_bytes += held.size_bytes
            self._held[new.encodings].holders += 1
        if old is not None:
            self._held[old.encodings].holders -= 1
            if not self._held[old.encodings].holders:
                self.size_bytes -= self._held.pop(old.encodings).size_bytes

    def passing(self, answer: Answer, rows: RowList, earlier: PassingRows | None) -> PassingRows:
        """The passing ``rows`` of ``answer``. Only those that ``earlier`` has not seen are read."""
        held = self._held.get(answer.encodings) or _Held(0)  # its entry may just have been evicted
        if held.passing is None:
            earlier = earlier or PassingRows(RowList(), SharedRows(RowList()))
            changes = {
                key: row if row is not None and is_passing(row.value) else None
                for key, row in rows.changes_since(earlier.source).items()
            }
            held.passing = PassingRows(rows, SharedRows(earlier.shared.rows.updated(changes)))
        return held.passing


def size_of(answer: Answer) -> int:
    """The estimated bytes of a result."""
    if answer.rows is not None:
        return answer.rows.size_bytes + ROW_BYTES * len(answer.rows)
    return UNIT_BYTES * answer.weight if answer.is_large else 2 * len(answer.packed)
