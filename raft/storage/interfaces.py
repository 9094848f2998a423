"""The storage protocol, and the checks that every storage makes on loaded data."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Protocol, runtime_checkable

import msgspec
from msgspec.structs import replace

from lictor.raft.core.watermark import Position, Watermark
from lictor.raft.errors import CorruptStorage
from lictor.raft.membership import Configuration
from lictor.raft.messages import Entry, HardState, SnapshotHeader, TermStart, is_intact

from .snapshot_files import Encoder

SNAPSHOTS_RETAINED: Final = 2


class CommitNote(msgspec.Struct, frozen=True, array_like=True):
    """What a member knows to be committed. It is stored without a flush, and so may be behind."""

    position: Position = Position()
    compacted_terms: tuple[TermStart, ...] = ()


class Recovered(msgspec.Struct, frozen=True):
    """A member's state as loaded at start-up."""

    node_id: int
    hard: HardState
    snapshot: SnapshotHeader | None
    """The newest snapshot with a valid digest."""
    entries: list[Entry]
    """Ascending without gap; the first is at or before the one after the snapshot."""
    lost: Watermark | None = None
    """What the member had acknowledged, if it may have lost some of that; it is then recovering."""
    compacted_terms: tuple[TermStart, ...] = ()

    @property
    def is_new(self) -> bool:
        """Whether this member has no Raft state yet."""
        is_empty = self.snapshot is None and not self.entries and self.hard.term == 0
        return is_empty and self.lost is None


class IncomingSnapshot(Protocol):
    """A snapshot that is being received from another member. Disk errors are ``OSError``."""

    def write(self, piece: bytes) -> None:
        """Append ``piece``."""

    def finish(self) -> None:
        """Verify the snapshot, and make it durable.

        Raises:
            CorruptStorage: it does not match the header, and was discarded.
        """

    def abandon(self) -> None:
        """Discard what was received."""


class Storage(Protocol):
    """The stable storage of a member. Calls block, and are made one at a time by one thread.

    The first :class:`StorageError` stops the member, unless it is :class:`DiskFull`. Only
    :meth:`write_snapshot`, :meth:`read_snapshot`, :meth:`snapshot_piece` and the result of
    :meth:`receive_snapshot` may be used concurrently with the other calls.
    """

    @property
    def inline(self) -> bool:
        """Whether calls never block, so that they may run on the event loop."""

    def open(self, *, new_node_id: int, accept_loss: bool = False) -> Recovered:
        """Open, verify and clean up. ``new_node_id`` is used if there is no id yet.

        A damaged storage keeps what is intact and reports the rest as ``lost``.

        Raises:
            CorruptStorage: it is damaged, no other voter could repair it, and the caller does not
                ``accept_loss``. Nothing was changed.
        """

    def set_recovering(self, *, recovering: bool) -> None:
        """Record that the member may have lost entries, or that it is up to date again."""

    def bootstrap(self, configuration: Configuration) -> SnapshotHeader:
        """Bootstrap a cluster: store the empty state at index 1, term 1.

        Raises:
            StorageError: there is state already.
        """

    def save(self, hard: HardState | None, entries: Sequence[Entry]) -> None:
        """Replace the log from the first index of ``entries`` on, and the hard state."""

    def write_snapshot(
        self, index: int, term: int, configuration: Configuration, encoder: Encoder
    ) -> SnapshotHeader:
        """Write a local snapshot; it takes effect with :meth:`keep_snapshot`."""

    def receive_snapshot(self, header: SnapshotHeader) -> IncomingSnapshot:
        """Start receiving a snapshot; it takes effect with :meth:`install_snapshot`."""

    def keep_snapshot(self, header: SnapshotHeader, *, compact_to: int) -> None:
        """Make ``header`` the current snapshot; the log up to ``compact_to`` may be deleted."""

    def install_snapshot(self, header: SnapshotHeader, hard: HardState) -> None:
        """Replace the log and all snapshots by ``header``."""

    def read_snapshot(self, header: SnapshotHeader) -> Iterator[bytes]:
        """The records of a snapshot, which need not be split as they were written."""

    def snapshot_piece(self, header: SnapshotHeader, offset: int, size: int) -> bytes:
        """Raw bytes of a snapshot for sending; fewer than ``size`` at its end."""

    def checkpoint(self) -> None:
        """Do maintenance while the storage is idle."""

    def free_bytes(self) -> int:
        """Bytes that can still be written."""

    def disk_bytes(self) -> int:
        """The size of the disk."""

    def close(self) -> None:
        """Close; further calls are errors."""


@runtime_checkable
class ConflictStorage(Protocol):
    """Optional methods of a :class:`Storage`, for logs that conflict after a rollback.

    Without them, a restart forgets the latest commits, and a conflict stops the member.
    """

    @property
    def notes_inline(self) -> bool:
        """Whether :meth:`note_commit` never blocks, so that it may run on the event loop."""

    def note_commit(self, note: CommitNote) -> None:
        """Store ``note`` for :meth:`Storage.open`, cheaply. A power failure may lose it."""

    def set_aside(self, reason: str) -> tuple[str, Recovered]:
        """Move the log and the snapshots to a safe place; return its name, and what is left.

        That is an empty, recovering member with the same id, term and vote.
        """


@runtime_checkable
class ErasableStorage(Protocol):
    """Optional methods of a :class:`Storage`, for data that must leave no trace."""

    @property
    def erased_index(self) -> int:
        """The index of the last :meth:`erase` that completed; 0 if none. It never blocks."""

    def erase(self, through: int) -> None:
        """Remove every byte of the entries up to ``through``, and of the snapshots before it.

        The current snapshot is at or after that index.

        Raises:
            DiskFull, OutOfResources: it may be repeated.
        """


def with_note(recovered: Recovered, note: CommitNote) -> Recovered:
    """``recovered`` with the commit index of ``note``, if its log has that entry."""
    if recovered.lost is not None:
        return recovered
    term, index = note.position
    entries = recovered.entries
    at = index - entries[0].index if entries else -1
    commit = recovered.hard.commit
    if 0 <= at < len(entries) and entries[at].term == term:
        commit = max(commit, index)
    terms = tuple(each for each in note.compacted_terms if each[1] <= commit)
    return replace(recovered, hard=replace(recovered.hard, commit=commit), compacted_terms=terms)


def emptied(mark: Watermark) -> Recovered:
    """The state of a member with the watermark ``mark`` whose log was set aside."""
    others = max(1, mark.other_voters)
    lost = Watermark(mark.node_id, mark.term, mark.vote, Position(), others, is_exact=False)
    return salvage(lost, HardState(), None, ())


def check_recovered(
    hard: HardState, snapshot: SnapshotHeader | None, entries: Sequence[Entry]
) -> None:
    """Check that log, snapshot and hard state are consistent.

    Raises:
        CorruptStorage: acknowledged data may be missing or changed.
    """
    base = snapshot.index if snapshot is not None else 0
    last_term = snapshot.term if snapshot is not None else 0
    if entries and not entries[0].index <= base + 1 <= entries[-1].index + 1:
        raise CorruptStorage(
            f"the log has {entries[0].index} to {entries[-1].index}, the snapshot ends at {base}"
        )
    expected, term = (entries[0].index, 0) if entries else (0, 0)
    for entry in entries:
        if entry.index != expected:
            raise CorruptStorage(f"the log has {entry.index} where {expected} belongs")
        if not is_intact(entry):
            raise CorruptStorage(f"entry {entry.index} of the log is damaged")
        if entry.term < term or (entry.index == base and entry.term != last_term):
            raise CorruptStorage(f"entry {entry.index} of the log has term {entry.term}")
        expected, term = expected + 1, entry.term
    if hard.term < max(term, last_term):
        raise CorruptStorage(f"the term is {hard.term}, but the log has {max(term, last_term)}")


def position_of(snapshot: SnapshotHeader | None, entries: Sequence[Entry]) -> Position:
    """Where a log of ``snapshot`` and ``entries`` ends."""
    base = Position(snapshot.term, snapshot.index) if snapshot is not None else Position()
    return max(base, Position(entries[-1].term, entries[-1].index)) if entries else base


def salvage(
    mark: Watermark, hard: HardState, snapshot: SnapshotHeader | None, entries: Iterable[Entry]
) -> Recovered:
    """The usable state of a damaged storage: ``snapshot``, and the log up to its first fault.

    Only the snapshot counts as committed. An entry may be a stale one that a leader has since
    replaced; the leader detects that as for any follower.
    """
    base = last = position_of(snapshot, ())
    retained: list[Entry] = []
    for entry in entries:
        if entry.index <= base.last_index and not retained:
            continue
        if entry.index != last.last_index + 1 or entry.term < last.term or not is_intact(entry):
            break
        retained.append(entry)
        last = Position(entry.term, entry.index)
    hard = mark.raised(hard)
    vote = hard.vote if hard.term >= last.term else 0
    hard = HardState(max(hard.term, last.term), vote, base.last_index)
    return Recovered(mark.node_id, hard, snapshot, retained, replace(mark, recovering=True))
