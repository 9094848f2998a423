"""The retained records of the audit log. Part of the replicated state, like the history.

They are the newest records, without a gap, and before those the protected ones that still fit.

Invariants
    I1  Other records never displace the newest protected ones, up to :data:`RESERVED` of the limit.
    I2  The limits are applied after each record, so the result does not depend on batches.
    I3  Another thread may be reading. A list only grows or is replaced by a shorter copy, and a
        record is among the older ones before it leaves the consecutive ones.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from operator import attrgetter
from typing import Final

import msgspec

from lictor.registry.model.audit import GENESIS, Action, AuditRecord, sealed
from lictor.registry.model.history import Retention, timestamp
from lictor.registry.state.table import Topic

from .audit_rate_limit import RateLimit
from .changes import SLACK
from .gc_untracked import untracked

TOPIC: Final[Topic] = ("audit",)

LINE_COST: Final = 150
"""Estimated bytes of memory for a record, besides its line."""

RESERVED: Final = 0.75
HEADROOM: Final = 256
"""An eviction also frees the limit divided by this, so that most records cause none."""

_SEQ: Final = attrgetter("seq")


class AuditLine(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A sealed record."""

    seq: int
    index: int
    time: int
    line: bytes
    is_protected: bool = False


class AuditHead(msgspec.Struct, frozen=True, array_like=True):
    """What a snapshot needs besides the lines, once records are protected."""

    protected_hash: str
    first: int
    rations: RateLimit


def _second_of(time: int) -> tuple[int, str]:
    """An origin, and the timestamp of ``time`` up to the dot.

    The microseconds from that origin to ``time`` are a 1, and then the rest of the timestamp.
    """
    return ((time + 999) // 10**9 - 1) * 10**9 - 999, timestamp(time)[:-7]


class AuditLog:
    """Seals records, and evicts them."""

    def __init__(self) -> None:
        self.last = 0
        """The number of the newest record; it never goes back."""
        self.hash = GENESIS
        """The hash of that record."""
        self.protected_hash = ""
        """That of the newest protected record; empty until :meth:`protect`."""
        self.size_bytes = 0
        self._protected_bytes = 0
        self._rate_limit = RateLimit()
        self._second = _second_of(0)
        self._older: list[AuditLine] = []
        self._lines: list[AuditLine] = []
        """Consecutive. It may begin with a few that are evicted, or among the older ones."""
        self._first = 1
        """The number of the oldest of them that is neither."""

    def protect(self) -> None:
        """Protect and rate-limit records from now on. Before format version 8, all are equal."""
        self.protected_hash = self.protected_hash or GENESIS

    # -- writing ----------------------------------------------------------------------------------

    def record(self, actions: list[Action], retention: Retention) -> None:
        """Seal and add a record for each of ``actions``, and evict what exceeds the limits."""
        max_bytes, max_age = retention.audit_max_bytes, retention.max_age
        expiry = self._oldest_time() + max_age
        second, date = self._second
        admitted = self._rate_limit.admitted(actions) if self.protected_hash else actions
        for action in admitted:
            index, time, accessor, address, name, objects, outcome, is_protected, former = action
            micros = (time - second) // 1000
            if not 1_000_000 <= micros < 2_000_000:  # as timestamp(), but once in each second
                second, date = self._second = _second_of(time)
                micros = (time - second) // 1000
            seq, when = self.last + 1, f"{date}{str(micros)[1:]}Z"
            line, self.hash = sealed(
                AuditRecord(
                    seq,
                    index,
                    when,
                    accessor,
                    address,
                    name,
                    objects,
                    outcome,
                    self.hash,
                    self.protected_hash,
                    former,
                )
            )
            self._lines.append(AuditLine(seq, index, time, line, is_protected))
            self.last = seq
            self.size_bytes += LINE_COST + len(line)
            if is_protected:
                self.protected_hash = self.hash
                self._protected_bytes += LINE_COST + len(line)
            if self.size_bytes > max_bytes or time > expiry:
                self.evict(retention, time)
                expiry = self._oldest_time() + max_age

    def evict(self, retention: Retention, now: int) -> None:
        """Drop records while a limit is exceeded."""
        limit = retention.audit_max_bytes
        if self._oldest_time() < now - retention.max_age:
            self._drop(self.size_bytes, 0, before=now - retention.max_age)
        if self.size_bytes > limit:
            headroom = limit // HEADROOM if self.protected_hash else 0
            self._drop(limit - headroom, int(limit * RESERVED), before=0)

    def _drop(self, limit: int, reserved: int, *, before: int) -> None:
        """Drop the records of ``before`` that time, and the oldest until ``limit`` is met."""
        older, lines = self._older, self._lines
        start = self._first - lines[0].seq if lines else 0
        gone, end, size, protected = 0, start, self.size_bytes, self._protected_bytes
        while size:
            if protected <= reserved and not before:  # the usual case, quickly
                while size > limit and end < len(lines) and not (each := lines[end]).is_protected:
                    size -= LINE_COST + len(each.line)
                    end += 1
            if gone < len(older) and (
                older[gone].time < before
                or (size > limit and (protected > reserved or end == len(lines)))
            ):
                cost = LINE_COST + len(older[gone].line)
                gone, size, protected = gone + 1, size - cost, protected - cost
            elif end < len(lines) and (size > limit or lines[end].time < before):
                if lines[end].is_protected:
                    older.append(lines[end])
                else:
                    size -= LINE_COST + len(lines[end].line)
                end += 1
            else:
                break
        self._first += end - start
        self.size_bytes, self._protected_bytes = size, protected
        if gone:
            self._older = untracked(older[gone:])
        if end * SLACK >= len(lines):
            self._lines = untracked(lines[end:])

    def _oldest_time(self) -> int:
        """That of the oldest record; 0 without one."""
        if self._older:
            return self._older[0].time
        return self._lines[self._first - self._lines[0].seq].time if self._lines else 0

    # -- reading ----------------------------------------------------------------------------------

    def read(
        self, after: int, limit: int | None = None, *, with_older: bool = True
    ) -> list[AuditLine]:
        """The retained records after the number ``after``, at most ``limit``."""
        older, older_end, lines, start = self._parts()
        at = bisect_right(older, after, hi=older_end, key=_SEQ) if with_older else older_end
        start = bisect_right(lines, after, lo=start, key=_SEQ)
        if limit is None:
            return older[at:older_end] + lines[start:]
        found = older[at : min(older_end, at + limit)]
        return found + lines[start : start + limit - len(found)]

    def newest(self, limit: int, *, with_older: bool = True) -> list[AuditLine]:
        """The last ``limit`` retained records."""
        older, older_end, lines, start = self._parts()
        found = lines[max(start, len(lines) - limit) :][-limit:]
        missing = limit - len(found) if with_older else 0
        return older[max(0, older_end - missing) : older_end] + found

    def _parts(self) -> tuple[list[AuditLine], int, list[AuditLine], int]:
        """The older records with their end, and the consecutive ones with their start (I3)."""
        lines = self._lines
        first, older = self._first, self._older
        return (
            older,
            bisect_left(older, first, key=_SEQ),
            lines,
            bisect_left(lines, first, key=_SEQ),
        )

    # -- snapshots --------------------------------------------------------------------------------

    def head(self) -> AuditHead | None:
        """A copy for :meth:`resume`; ``None`` until :meth:`protect`."""
        if not self.protected_hash:
            return None
        return AuditHead(self.protected_hash, self._first, self._rate_limit.copy())

    def start_at(self, last: int, digest: str) -> None:
        """Begin to load a log whose newest record, retained or not, has this number and hash."""
        self.last, self.hash, self._first = last, digest, last + 1

    def resume(self, head: AuditHead) -> None:
        """Load ``head``, after :meth:`start_at` and before the lines."""
        self.protected_hash, self._first = head.protected_hash, head.first
        self._rate_limit = head.rations

    def extend(self, lines: list[AuditLine]) -> None:
        """Load the next retained records."""
        if lines and not self.protected_hash and not self._lines:
            self._first = lines[0].seq
        for each in lines:
            (self._older if each.seq < self._first else self._lines).append(each)
            self.size_bytes += LINE_COST + len(each.line)
            self._protected_bytes += (LINE_COST + len(each.line)) * each.is_protected
