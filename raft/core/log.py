"""The in-memory Raft log: the stable entries, and the unstable ones that are not yet on disk.

Every entry since the last compaction is in memory, so no read waits for the disk. Compaction limits
the length and the size.

Invariants
    L1  ``_entries[i].index == base_index + 1 + i``: no gap. The last has ``last_index``.
    L2  applied <= committed <= last_index, and base_index <= applied.
    L3  No committed entry is ever replaced.
    L4  ``stable`` is the last index known to be on disk *in this form*. Replacing an entry lowers
        ``stable``, and also ``writing``: the write in flight does not contain the new entry.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from operator import attrgetter
from struct import pack
from zlib import crc32

from lictor.raft.messages import (
    ENTRY_OVERHEAD,
    MAX_TERM_STARTS,
    Checksum,
    Entry,
    EntryKind,
    SnapshotHeader,
    TermStart,
    size_of,
)

CHECKED_ENTRIES = 16_384
"""The latest entries that a new leader compares with each follower's, by checksum."""

_COMMAND = int(EntryKind.COMMAND)


class Log:
    """The entries after ``base_index``, whose term is ``base_term``."""

    __slots__ = (
        "_entries",
        "applied",
        "base_index",
        "base_term",
        "committed",
        "compacted_terms",
        "last_index",
        "pending_snapshot",
        "size_bytes",
        "stable",
        "writing",
    )

    def __init__(
        self,
        *,
        base_index: int = 0,
        base_term: int = 0,
        entries: Sequence[Entry] = (),
        applied: int | None = None,
        compacted_terms: tuple[TermStart, ...] = (),
    ) -> None:
        self.base_index = base_index
        self.base_term = base_term
        self._entries = list(entries)
        self.last_index = base_index + len(self._entries)
        """The last index; ``base_index`` while there are no entries."""
        self.compacted_terms = compacted_terms
        """Where the latest terms of the compacted entries begin, ascending."""
        self.applied = base_index if applied is None else applied
        self.committed = self.applied
        self.stable = self.last_index
        self.writing = self.stable
        self.size_bytes = size_of(entries)
        self.pending_snapshot: SnapshotHeader | None = None
        """A snapshot that replaced the log and is not yet installed on disk."""
        expected = base_index + 1
        for entry in self._entries:
            assert entry.index == expected, f"gap in the log at {expected}"  # L1
            expected += 1

    @property
    def first_index(self) -> int:
        """The index of the first entry that is not compacted."""
        return self.base_index + 1

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return self._entries[-1].term if self._entries else self.base_term

    def term(self, index: int) -> int | None:
        """The term at ``index``; ``None`` if it is compacted or beyond the log."""
        offset = index - self.base_index
        if offset == 0:
            return self.base_term
        return self._entries[offset - 1].term if 0 < offset <= len(self._entries) else None

    def matches(self, index: int, term: int) -> bool:
        """Whether the entry at ``index`` has ``term``."""
        return self.term(index) == term

    def checksums(self, last: int) -> tuple[Checksum, ...]:
        """Checksums of ever longer runs of the entries up to ``last``, newest first.

        A follower that has compacted more can still compare the shorter ones.
        """
        found: list[Checksum] = []
        first, end = max(self.first_index, last + 1 - CHECKED_ENTRIES), last + 1
        while end > first:
            start = max(first, end - (1 << len(found)))
            found.append((start, self._checksum(start, end)))
            end = start
        return tuple(found)

    def mismatch(self, last: int, checksums: Sequence[Checksum]) -> int | None:
        """The start of the oldest run that differs from another log's :meth:`checksums`."""
        found, end = None, last + 1
        for start, crc in checksums:
            if not max(self.first_index, last + 1 - CHECKED_ENTRIES) <= start < end:
                break
            if self._checksum(start, end) != crc:
                found = start
            end = start
        return found

    def _checksum(self, start: int, end: int) -> int:
        # a forced configuration empties the membership changes of one log, and not of another
        run = self._entries[start - self.first_index : end - self.first_index]
        crcs = [entry.crc for entry in run if entry.kind == _COMMAND]
        return crc32(pack(f">{len(crcs)}I", *crcs))

    def differs(self, entry: Entry) -> bool:
        """Whether this log has another command at the index and term of ``entry``."""
        if entry.index <= self.base_index or not self.matches(entry.index, entry.term):
            return False
        ours = self._entries[entry.index - self.first_index]
        return _COMMAND in (ours.kind, entry.kind) and ours.crc != entry.crc

    def contradicts(self, index: int, term: int) -> bool:
        """Whether a log with this entry cannot contain what is committed here.

        Raft rules that out, unless a majority has lost what it acknowledged. Terms never decrease
        along a log, which decides for entries that are compacted or not committed here.
        """
        ours = self.term(index)
        if ours == term:
            return False
        if index > self.committed:
            return term < (self.term(self.committed) or 0)
        return ours is not None or term > self.base_term

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Whether a candidate with this last entry may have our vote.

        Source: Raft paper, section 5.4.1.
        """
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def slice(self, low: int, high: int, *, max_bytes: int, max_entries: int) -> list[Entry]:
        """Entries from ``low`` to ``high`` (exclusive), within both limits but at least one.

        Raises:
            IndexError: part of the range is compacted or beyond the log.
        """
        if low > high or low <= self.base_index or high > self.last_index + 1:
            raise IndexError(f"[{low}, {high}) is not in the log")
        start = low - self.base_index - 1
        chosen = self._entries[start : min(high - self.base_index - 1, start + max_entries)]
        if size_of(chosen) <= max_bytes:
            return chosen
        size = 0
        for count, entry in enumerate(chosen):
            size += len(entry.data) + ENTRY_OVERHEAD
            if size > max_bytes and count > 0:
                return chosen[:count]
        return chosen

    def append(self, entries: Sequence[Entry]) -> int:
        """Append ``entries``, truncating the log at their first index; return the last index."""
        if not entries:
            return self.last_index
        after = entries[0].index - 1
        assert self.committed <= after <= self.last_index, (  # L1, L3
            f"append after {after} with {self.committed} committed and {self.last_index} last"
        )
        if after < self.last_index:
            keep = after - self.base_index
            self.size_bytes -= size_of(self._entries[keep:])
            del self._entries[keep:]
            self.stable = min(self.stable, after)  # L4
            self.writing = min(self.writing, after)  # L4
        self._entries.extend(entries)
        self.last_index = after + len(entries)
        self.size_bytes += size_of(entries)
        return self.last_index

    def maybe_append(
        self, prev_index: int, prev_term: int, entries: Sequence[Entry], commit: int
    ) -> int | None:
        """Append a leader's entries if the previous one matches; return the last matching index.

        Only conflicting entries are replaced: a late duplicate must not shorten the log.
        """
        if not self.matches(prev_index, prev_term):
            return None
        for position, entry in enumerate(entries):
            if not self.matches(entry.index, entry.term):
                assert entry.index > self.committed, f"conflict at committed {entry.index}"  # L3
                self.append(entries[position:])
                break
        proven = prev_index + len(entries)
        self.commit_to(min(commit, proven))
        return proven

    def find_conflict_by_term(self, index: int, term: int) -> tuple[int, int]:
        """The last (index, term) up to ``index`` with a term of at most ``term``; 0 if unknown."""
        while index > 0:
            ours = self.term(index)
            if ours is None:
                return index, 0
            if ours <= term:
                return index, ours
            index -= 1
        return 0, 0

    def commit_to(self, index: int) -> None:
        """Raise the commit index, never lower it."""
        if index > self.committed:
            assert index <= self.last_index, f"commit {index} is beyond {self.last_index}"  # L2
            self.committed = index

    def maybe_commit(self, index: int, term: int) -> bool:
        """Commit ``index`` if it is new and of ``term``; return whether it was.

        Source: Raft paper, section 5.4.2: earlier terms are committed only along with this one.
        """
        if index > self.committed and self.term(index) == term:
            self.commit_to(index)
            return True
        return False

    def unstable(self) -> list[Entry]:
        """The entries that are not yet on disk."""
        return self._entries[self.stable - self.base_index :]

    def next_committed(self, *, max_bytes: int, max_entries: int) -> list[Entry]:
        """Committed entries that are not applied, within both limits but at least one."""
        if self.pending_snapshot is not None or self.applied >= self.committed:
            return []
        return self.slice(
            self.applied + 1, self.committed + 1, max_bytes=max_bytes, max_entries=max_entries
        )

    def durable_committed(self, after: int, *, max_bytes: int, max_entries: int) -> list[Entry]:
        """Committed entries after ``after`` that are on the local disk, within both limits."""
        until = min(self.committed, self.stable)
        if self.pending_snapshot is not None or after >= until:
            return []
        return self.slice(after + 1, until + 1, max_bytes=max_bytes, max_entries=max_entries)

    def has_next_committed(self) -> bool:
        """Whether something waits to be applied."""
        return self.applied < self.committed and self.pending_snapshot is None

    def start_write(self) -> None:
        """Record that the unstable entries are being written."""
        self.writing = self.last_index

    def finish_write(self) -> None:
        """Record that the write in flight is on disk."""
        self.stable = max(self.stable, self.writing)  # L4

    def apply_to(self, index: int) -> None:
        """Advance the applied index."""
        assert self.applied <= index <= self.committed, f"applied {index} out of order"  # L2
        self.applied = index

    def restore(self, snapshot: SnapshotHeader) -> None:
        """Replace the whole log by ``snapshot``."""
        self._entries.clear()
        self.size_bytes = 0
        self.base_index = self.last_index = snapshot.index
        self.base_term = snapshot.term
        self.committed = snapshot.index
        self.stable = snapshot.index
        self.writing = snapshot.index
        self.pending_snapshot = snapshot

    def compact(self, index: int) -> None:
        """Discard the entries up to ``index``, which a snapshot covers."""
        index = min(index, self.applied, self.stable)  # L2, and what is unwritten must stay
        if index <= self.base_index:
            return
        drop = index - self.base_index
        term = self._entries[drop - 1].term
        self._remember_terms(drop)
        self.size_bytes -= size_of(self._entries[:drop])
        del self._entries[:drop]
        self.base_index = index
        self.base_term = term

    def _remember_terms(self, count: int) -> None:
        """Add the terms that begin in the first ``count`` entries to ``compacted_terms``."""
        starts = list(self.compacted_terms)
        latest = starts[-1][0] if starts else 0
        while (at := bisect_right(self._entries, latest, hi=count, key=attrgetter("term"))) < count:
            latest = self._entries[at].term
            starts.append((latest, self._entries[at].index))
        self.compacted_terms = tuple(starts[-MAX_TERM_STARTS:])

    def trailing(self, index: int, *, entries: int, size_bytes: int) -> int:
        """The index to compact to, so that the entries retained up to ``index`` fit both limits."""
        low = max(self.base_index, index - entries)
        if self.size_bytes <= size_bytes:
            return low
        size = 0
        for position in range(min(index, self.last_index), low, -1):
            size += len(self._entries[position - self.base_index - 1].data) + ENTRY_OVERHEAD
            if size > size_bytes:
                return position
        return low
