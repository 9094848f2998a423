"""The lists of rows on a client agent, each kept once however many tokens see it."""

from __future__ import annotations

from collections import Counter
from typing import Final, TypeAlias

from lictor.registry.model.questions.base import Question
from lictor.registry.queries.rows import RowList
from lictor.registry.queries.shared_rows import SharedRows
from lictor.registry.rpc.deltas import Diverged

ROW_COST: Final = 400
"""Estimated bytes of a row besides its record."""

_Name: TypeAlias = tuple[Question, int]


class SharedLists:
    """By question, without its token, and digest. The server says which token has which list."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self.packed_bytes = 0
        """The records' part of that."""
        self._lists: dict[_Name, SharedRows] = {}
        self._holders: Counter[_Name] = Counter()

    def find(self, question: Question, digest: int) -> SharedRows | None:
        """The list, if a copy has it."""
        return self._lists.get((question, digest))

    def rows(self, question: Question, digest: int) -> RowList:
        """The rows with this digest, or raise ``Diverged``."""
        if not digest:
            return RowList()
        if (shared := self.find(question, digest)) is None:
            raise Diverged("a delta is for a result that is gone")
        return shared.rows

    def replace(self, question: Question, old: SharedRows | None, new: SharedRows | None) -> None:
        """Note that a copy has ``new`` instead of ``old``."""
        for shared, step in ((new, 1), (old, -1)):
            if shared is not None:
                name, size = (question, shared.rows.digest), _size_of(shared.rows)
                if name not in self._lists:
                    self._lists[name] = shared
                    self.size_bytes += size
                    self.packed_bytes += shared.rows.size_bytes
                self._holders[name] += step
                if not self._holders[name]:
                    del self._holders[name], self._lists[name]
                    self.size_bytes -= size
                    self.packed_bytes -= shared.rows.size_bytes


def _size_of(rows: RowList) -> int:
    return rows.size_bytes + ROW_COST * len(rows)
