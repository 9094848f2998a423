"""The newest records of the audit log. Part of the replicated state, like the history."""

from __future__ import annotations

from collections.abc import Iterable
from operator import attrgetter
from typing import Final, TypeAlias

import msgspec

from lictor.registry.model.audit import GENESIS, AuditRecord, sealed
from lictor.registry.model.history import Retention, timestamp

from .gc_untracked import untracked
from .history import SLACK
from .table import Topic

TOPIC: Final[Topic] = ("audit",)

LINE_COST: Final = 150
"""Estimated bytes of memory for a record, besides its line."""

Action: TypeAlias = tuple[int, int, str, str, str, list[str], str]
"""What a record says: index, log time, accessor, address, operation, objects and outcome."""

_LINE: Final = attrgetter("line")


class AuditLine(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A sealed record."""

    seq: int
    index: int
    time: int
    line: bytes


class AuditLog:
    """Consecutive records. Its list may be read by other threads, as those of the history."""

    def __init__(self) -> None:
        self.last = 0
        """The number of the newest record; it never goes back."""
        self.hash = GENESIS
        """The hash of that record."""
        self.size_bytes = 0
        self._lines: list[AuditLine] = []
        self._first = 1
        """The number of the oldest record that is not evicted."""

    def record(self, actions: Iterable[Action]) -> None:
        """Seal and add a record for each of ``actions``."""
        lines, seq, digest = [], self.last, self.hash
        for index, time, accessor, address, operation, objects, outcome in actions:
            seq += 1
            when = timestamp(time)
            line, digest = sealed(
                AuditRecord(
                    seq, index, when, accessor, address, operation, objects, outcome, digest
                )
            )
            lines.append(AuditLine(seq, index, time, line))
        self.hash = digest
        self.extend(lines)

    def extend(self, lines: list[AuditLine]) -> None:
        """Add sealed records, which may come from a snapshot."""
        if not lines:
            return
        if not self.size_bytes:
            self._first = lines[0].seq
        self._lines += lines
        self.last = lines[-1].seq
        self.size_bytes += sum(map(len, map(_LINE, lines)), LINE_COST * len(lines))

    def evict(self, retention: Retention, now: int) -> None:
        """Drop the oldest records while a limit is exceeded."""
        if not self.size_bytes:
            return
        lines = self._lines
        end = self._first - lines[0].seq
        excess, oldest = self.size_bytes - retention.audit_max_bytes, now - retention.max_age
        while end < len(lines) and (excess > 0 or lines[end].time < oldest):
            excess -= LINE_COST + len(lines[end].line)
            end += 1
        self._first, self.size_bytes = lines[0].seq + end, retention.audit_max_bytes + excess
        if end * SLACK >= len(lines):
            self._lines = untracked(lines[end:])

    def read(self, after: int, limit: int | None = None) -> list[AuditLine]:
        """The retained records after the number ``after``, at most ``limit``."""
        lines = self._lines
        if not lines:
            return []
        start = max(after + 1, self._first, lines[0].seq) - lines[0].seq
        return lines[start : None if limit is None else start + limit]
