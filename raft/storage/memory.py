"""In-memory storage: for ``-dev``, for tests, and as the model of a disk that can lose writes.

A transaction is *pending* until :meth:`MemoryStorage.sync`. A crash keeps a prefix of the pending
transactions, each of them whole, as SQLite does with its write-ahead log.
:meth:`MemoryStorage.roll_back` models damage: it removes synced writes, but not their watermark.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator, Sequence

from lictor.raft.core.watermark import Summary, Watermark, summary_of
from lictor.raft.errors import CorruptStorage, DiskFull, OutOfResources, StorageError
from lictor.raft.membership import Configuration
from lictor.raft.messages import Entry, HardState, SnapshotHeader, size_of

from .interfaces import (
    SNAPSHOTS_RETAINED,
    CommitNote,
    Recovered,
    check_recovered,
    emptied,
    position_of,
    salvage,
    with_note,
)
from .snapshot_files import Encoder

PLENTY_BYTES = 2**40


class DiskImage:
    """What one disk holds."""

    def __init__(self) -> None:
        self.summary = Summary(Watermark(0))
        self.hard = HardState()
        self.note = CommitNote()
        self.log: dict[int, Entry] = {}
        self.last = 0
        self.erased_index = 0
        self.snapshots: dict[int, tuple[SnapshotHeader, tuple[bytes, ...]]] = {}

    def copy(self) -> DiskImage:
        """An independent copy."""
        copied = DiskImage()
        copied.summary, copied.hard, copied.last = self.summary, self.hard, self.last
        copied.note, copied.erased_index = self.note, self.erased_index
        copied.log = dict(self.log)
        copied.snapshots = dict(self.snapshots)
        return copied

    def newest(self) -> SnapshotHeader | None:
        """The newest snapshot."""
        return self.snapshots[max(self.snapshots)][0] if self.snapshots else None

    def truncate(self, first: int) -> None:
        """Drop the entries from ``first`` on."""
        for index in range(first, self.last + 1):
            self.log.pop(index, None)
        self.last = min(self.last, first - 1)

    def compact(self, index: int) -> None:
        """Drop the entries up to ``index``."""
        for gone in [each for each in self.log if each <= index]:
            del self.log[gone]


class _Incoming:
    """A snapshot that is being received."""

    def __init__(
        self, staged: dict[tuple[int, int], tuple[bytes, ...]], header: SnapshotHeader
    ) -> None:
        self._staged = staged
        self._header = header
        self._chunks: list[bytes] = []

    def write(self, piece: bytes) -> None:
        self._chunks.append(piece)

    def finish(self) -> None:
        header = self._header
        if max(1, sum(map(len, self._chunks))) != header.size:
            raise CorruptStorage(f"the snapshot at {header.index} has another size")
        self._staged[header.term, header.index] = tuple(self._chunks)

    def abandon(self) -> None:
        self._chunks.clear()


Transaction = Callable[[DiskImage], None]


class MemoryStorage:
    """In-memory storage. Its content survives :meth:`close`, and the synced part :meth:`crash`.

    With ``autosync`` every transaction is synced at once; with ``inline`` calls run on the event
    loop. ``check_space`` returns the free bytes after a write of the given size, or raises OSError.
    ``check_open`` raises OSError if a snapshot's file could not be opened for lack of descriptors.
    """

    notes_inline = True

    def __init__(
        self,
        *,
        autosync: bool = True,
        inline: bool = True,
        check_space: Callable[[int], int] | None = None,
        check_open: Callable[[], None] = lambda: None,
    ) -> None:
        self.inline = inline
        self._check_open = check_open
        self._check_space = check_space
        self.failure: OSError | None = None
        """Raised by every write while it is set, to simulate a failing disk."""
        self._autosync = autosync
        self._durable = DiskImage()
        self._live = self._durable if autosync else DiskImage()
        self._pending: list[Transaction] = []
        self._staged: dict[tuple[int, int], tuple[bytes, ...]] = {}
        self._is_open = False
        self.diverged: list[DiskImage] = []
        """What :meth:`set_aside` has moved away."""

    @property
    def pending(self) -> int:
        """Transactions that are not synced."""
        return len(self._pending)

    @property
    def size_bytes(self) -> int:
        """The approximate size on disk."""
        state = self._live
        size = size_of(list(state.log.values()))
        return size + sum([header.size for header, _ in state.snapshots.values()])

    @property
    def durable(self) -> tuple[HardState, int]:
        """What a power cut would leave: term and vote, and the last index of the log."""
        return self._durable.hard, self._durable.last

    def sync(self) -> None:
        """Make the pending transactions durable."""
        for transaction in self._pending:
            transaction(self._durable)
        self._pending.clear()

    def drop(self) -> None:
        """Never make the pending transactions durable, although reads still see them."""
        self._pending.clear()

    def crash(self, *, keep: int = 0) -> None:
        """Lose all pending transactions except the first ``keep``, and close."""
        del self._pending[keep:]
        self.sync()
        if not self._autosync:
            self._live = self._durable.copy()
        self._staged.clear()
        self._is_open = False

    def image(self) -> DiskImage:
        """A copy of what is on disk now, for :meth:`roll_back`."""
        return self._durable.copy()

    def roll_back(self, image: DiskImage | None = None) -> None:
        """Replace the log of a closed storage by an older ``image``, or by nothing."""
        older = image.copy() if image is not None else DiskImage()
        older.summary = self._durable.summary
        self.replace(older)

    def replace(self, image: DiskImage) -> None:
        """Replace all of a closed storage by ``image``, including the watermark."""
        self._durable = image.copy()
        self._live = self._durable if self._autosync else image.copy()

    def open(self, *, new_node_id: int, accept_loss: bool = False) -> Recovered:
        """Open and check everything. See :meth:`Storage.open` for damage."""
        state = self._live
        stored = state.summary.mark
        mark = stored if stored.node_id else Watermark(new_node_id)
        entries = [state.log[index] for index in sorted(state.log)]
        snapshot = state.newest()
        check_recovered(state.hard, snapshot, entries)
        recovered = Recovered(mark.node_id, state.hard, snapshot, entries)
        shortfall = mark.shortfall(state.hard, position_of(snapshot, entries))
        if shortfall or mark.recovering:
            if mark.is_alone and not accept_loss:
                raise CorruptStorage(shortfall or "the log was damaged, and is not repaired")
            recovered = salvage(mark, state.hard, snapshot, entries)
        summary = summary_of(recovered.lost or mark, recovered.hard, snapshot, entries)

        def write(state: DiskImage) -> None:
            state.summary, state.hard = summary, recovered.hard

        self._is_open = True
        if summary.mark != stored or recovered.lost is not None:
            self._transact(write)
        return with_note(recovered, state.note)

    def note_commit(self, note: CommitNote) -> None:
        """Store ``note``. Without ``autosync``, a crash loses it."""
        self._live.note = note

    def set_aside(self, reason: str) -> tuple[str, Recovered]:
        """See :class:`~.interfaces.ConflictStorage`."""
        del reason
        recovered = emptied(self._live.summary.mark)
        assert recovered.lost is not None
        summary = Summary(recovered.lost)
        self.diverged.append(self._live.copy())

        def write(state: DiskImage) -> None:
            vars(state).update(vars(DiskImage()), summary=summary, hard=recovered.hard)

        self._transact(write)
        self._staged.clear()
        return "memory", recovered

    def set_recovering(self, *, recovering: bool) -> None:
        """Record that the member may have lost entries, or that it is up to date again."""

        def write(state: DiskImage) -> None:
            state.summary = state.summary.flagged(recovering=recovering)

        self._transact(write)

    def bootstrap(self, configuration: Configuration) -> SnapshotHeader:
        """Bootstrap a cluster: store the empty state at index 1, term 1."""
        if not self._live.summary.mark.is_blank:
            raise StorageError("a cluster cannot be bootstrapped where there is state already")
        header = SnapshotHeader(1, 1, configuration)

        def write(state: DiskImage) -> None:
            state.snapshots[1] = (header, ())
            state.hard = HardState(term=1, vote=0, commit=1)
            state.last = 1
            state.summary = state.summary.installed(header, state.hard)

        self._transact(write)
        return header

    def save(self, hard: HardState | None, entries: Sequence[Entry]) -> None:
        """Replace the log from the first index of ``entries`` on, and the hard state."""
        retained = tuple(entries)

        def write(state: DiskImage) -> None:
            if retained:
                state.truncate(retained[0].index)
                for entry in retained:
                    state.log[entry.index] = entry
                state.last = retained[-1].index
            if hard is not None:
                state.hard = hard
            state.summary = state.summary.saved(hard, retained)

        self._transact(write, size=size_of(retained))

    def write_snapshot(
        self, index: int, term: int, configuration: Configuration, encoder: Encoder
    ) -> SnapshotHeader:
        """Write a local snapshot; it takes effect with :meth:`keep_snapshot`."""
        self._open_file()
        chunks: list[bytes] = []
        encoder(chunks.append)
        self._check(sum(map(len, chunks)))
        self._staged[term, index] = tuple(chunks)
        return SnapshotHeader(index, term, configuration, max(1, sum(map(len, chunks))))

    def receive_snapshot(self, header: SnapshotHeader) -> _Incoming:
        """Start receiving a snapshot; it takes effect with :meth:`install_snapshot`."""
        self._open_file()
        self._check(header.size)
        return _Incoming(self._staged, header)

    def keep_snapshot(self, header: SnapshotHeader, *, compact_to: int) -> None:
        """Make ``header`` the current snapshot; the log up to ``compact_to`` may be deleted."""
        chunks = self._staged.pop((header.term, header.index))

        def write(state: DiskImage) -> None:
            state.snapshots[header.index] = (header, chunks)
            for old in sorted(state.snapshots)[:-SNAPSHOTS_RETAINED]:
                del state.snapshots[old]
            state.compact(min(min(state.snapshots), compact_to))

        self._transact(write)

    def install_snapshot(self, header: SnapshotHeader, hard: HardState) -> None:
        """Replace the log and all snapshots by ``header``."""
        name = (header.term, header.index)
        retained = self._live.snapshots.get(header.index, (header, ()))[1]  # on a retry
        chunks = self._staged.get(name, retained) if header.size else ()

        def write(state: DiskImage) -> None:
            state.log.clear()
            state.last = header.index
            state.snapshots = {header.index: (header, chunks)}
            state.hard = hard
            state.summary = state.summary.installed(header, hard)

        self._transact(write)
        self._staged.pop(name, None)

    @property
    def erased_index(self) -> int:
        """See :class:`~.interfaces.ErasableStorage`."""
        return self._live.erased_index

    def erase(self, through: int) -> None:
        """See :class:`~.interfaces.ErasableStorage`."""

        def write(state: DiskImage) -> None:
            state.snapshots = {at: each for at, each in state.snapshots.items() if at >= through}
            state.compact(through)
            state.erased_index = through

        self._transact(write)

    def read_snapshot(self, header: SnapshotHeader) -> Iterator[bytes]:
        """The records of a snapshot."""
        self._open_file()
        return iter(self._live.snapshots[header.index][1])

    def snapshot_piece(self, header: SnapshotHeader, offset: int, size: int) -> bytes:
        """Raw bytes of a snapshot for sending; fewer than ``size`` at its end."""
        self._open_file()
        if header.index not in self._live.snapshots:
            raise StorageError(f"there is no snapshot at {header.index} any more")
        content = b"".join(self._live.snapshots[header.index][1])
        return content[offset : offset + size]

    def checkpoint(self) -> None:
        """Do nothing."""

    def free_bytes(self) -> int:
        """Bytes that can still be written."""
        return PLENTY_BYTES if self._check_space is None else self._check_space(0)

    def disk_bytes(self) -> int:
        """A large, fixed size."""
        return PLENTY_BYTES

    def close(self) -> None:
        """Close; what is stored stays."""
        self._is_open = False

    def _transact(self, transaction: Transaction, *, size: int = 1) -> None:
        self._check(size)
        if not self._is_open:
            raise StorageError("the storage is closed")
        transaction(self._live)
        if not self._autosync:
            self._pending.append(transaction)

    def _open_file(self) -> None:
        try:
            self._check_open()
        except OSError as error:
            raise OutOfResources(str(error)) from error

    def _check(self, size: int) -> None:
        """Check that ``size`` bytes can be written."""
        try:
            if self.failure is not None:
                raise self.failure
            if self._check_space is not None:
                self._check_space(max(1, size))
        except OSError as error:
            kind = DiskFull if error.errno == errno.ENOSPC else StorageError
            raise kind(str(error)) from error
