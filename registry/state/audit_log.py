"""The newest records of the audit log. Part of the replicated state, like the history."""

from __future__ import annotations

from typing import Final

import msgspec

from lictor.registry.model.audit import GENESIS, AuditRecord, sealed
from lictor.registry.model.history import Retention, timestamp

from .history import SLACK
from .table import Topic

TOPIC: Final[Topic] = ("audit",)

LINE_COST: Final = 150
"""Estimated bytes of memory for a record, besides its line."""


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

    def append(
        self,
        index: int,
        time: int,
        *,
        accessor: str,
        address: str,
        operation: str,
        objects: list[str],
        outcome: str,
    ) -> None:
        """Seal and add a record."""
        seq = self.last + 1
        line, self.hash = sealed(
            AuditRecord(
                seq,
                index,
                timestamp(time),
                accessor,
                address,
                operation,
                objects,
                outcome,
                self.hash,
            )
        )
        self.add(AuditLine(seq, index, time, line))

    def add(self, line: AuditLine) -> None:
        """Add a sealed record, which may come from a snapshot."""
        if not self.size_bytes:
            self._first = line.seq
        self._lines.append(line)
        self.last = line.seq
        self.size_bytes += LINE_COST + len(line.line)

    def evict(self, retention: Retention, time: int) -> None:
        """Drop the oldest records while a limit is exceeded."""
        lines = self._lines
        while self.size_bytes:
            oldest = lines[self._first - lines[0].seq]
            if (
                self.size_bytes <= retention.audit_max_bytes
                and oldest.time >= time - retention.max_age
            ):
                break
            self._first += 1
            self.size_bytes -= LINE_COST + len(oldest.line)
        if lines and (self._first - lines[0].seq) * SLACK >= len(lines):
            self._lines = lines[self._first - lines[0].seq :]

    def read(self, after: int, limit: int | None = None) -> list[AuditLine]:
        """The retained records after the number ``after``, at most ``limit``."""
        lines = self._lines
        if not lines:
            return []
        start = max(after + 1, self._first, lines[0].seq) - lines[0].seq
        return lines[start : None if limit is None else start + limit]
