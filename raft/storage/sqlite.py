"""The Raft log, term and vote in SQLite, with snapshot files and a watermark next to it.

One thread opens, uses and closes the only connection: SQLite before 3.51.3 can corrupt a WAL that
two connections share, and exclusive locking also keeps a second server out of the directory.

Invariants
    S1  One :meth:`Storage.save` is one transaction and then the watermark, both on disk when it
        returns.
    S2  Nothing is written after the first error: the kernel may have dropped the pages that an
        fsync failed to write, and the next fsync would succeed anyway. The exception is a full
        disk, which rejects the transaction at once and so loses nothing later.
    S3  The log reaches back to the oldest retained snapshot, so a damaged newer one loses nothing.
    S4  No file is changed before ``check.py`` has examined them all. SQLite itself discards
        a damaged write-ahead log when it opens or closes a database for writing.
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path

import structlog

from lictor.raft.config import DIVERGED
from lictor.raft.core.watermark import Summary, Watermark, summary_of
from lictor.raft.errors import (
    CorruptStorage,
    DataDirectoryInUse,
    DiskFull,
    OutOfResources,
    StorageError,
)
from lictor.raft.membership import Configuration
from lictor.raft.messages import Entry, HardState, SnapshotHeader
from lictor.runtime.directories import sync_directory, sync_file

from . import commit_file, schema, watermark_files
from .check import Findings, examine
from .commit_file import CommitFile
from .interfaces import (
    SNAPSHOTS_RETAINED,
    CommitNote,
    IncomingSnapshot,
    Recovered,
    emptied,
    with_note,
)
from .schema import DATABASE, PAGE_BYTES, ROWS_AT_ONCE, WAL
from .snapshot_files import Encoder, SnapshotFiles
from .watermark_files import WatermarkFiles

log = structlog.get_logger("raft")

WAL_LIMIT_BYTES = 8 * 1024 * 1024
"""A larger write-ahead log is checkpointed between two writes, not only when idle."""
PREALLOCATE_FACTOR = 64
"""The write-ahead log is preallocated only if this multiple of its size is free."""

DAMAGED = "damaged-"
"""Begins the name of a directory with files that could not be used."""

RECOVERY_ADVICE = (
    "No other server can repair it, and nothing was changed. To restore a backup, move {directory} "
    "away, start the server and run `lictor snapshot restore`. To go on with what is intact and "
    "give up the rest, copy the directory and list this server alone in {directory}/peers.json"
)


def _error_class(error: sqlite3.Error | OSError) -> type[StorageError]:
    """The Raft error class for ``error``."""
    if isinstance(error, OSError):
        return DiskFull if error.errno == errno.ENOSPC else StorageError
    code = getattr(error, "sqlite_errorcode", None)
    return DiskFull if code == sqlite3.SQLITE_FULL else StorageError


def _transaction[T](action: Callable[[sqlite3.Connection], T]) -> Callable[[sqlite3.Connection], T]:
    """``action`` as one transaction."""

    def transaction(db: sqlite3.Connection) -> T:
        db.execute("BEGIN IMMEDIATE")
        result = action(db)
        db.execute("COMMIT")
        return result

    return transaction


class SqliteStorage:
    """Storage in ``directory``: ``raft.db``, its side files and ``snapshots/``, owner only."""

    inline = notes_inline = False

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._files = SnapshotFiles(directory / "snapshots")
        self._marks = WatermarkFiles(directory)
        self._commit = CommitFile(directory)
        self._lock: int | None = None
        self._connection: sqlite3.Connection | None = None
        self._wal: int | None = None
        self._flushed_changes = 0
        self._failed = False
        self._summary = Summary(Watermark(0))
        self._unchecked_bytes = 0
        self.erased_index = 0
        """See :class:`ErasableStorage`."""

    def open(self, *, new_node_id: int, accept_loss: bool = False) -> Recovered:
        """Open, verify and clean up. See :meth:`Storage.open` for damage.

        Raises:
            DataDirectoryInUse: another process has it open.
            CorruptStorage: it is damaged, and no other voter could repair it.
            StorageError: a disk operation failed.
        """
        try:
            self._files.prepare()
            self._lock = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY)
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            found = examine(self._directory, self._files, self._marks, new_node_id=new_node_id)
            if found.recovered.lost is not None and found.mark.is_alone and not accept_loss:
                advice = RECOVERY_ADVICE.format(directory=self._directory)
                raise CorruptStorage(f"{found.damage}. {advice}")
            self._open(found)
            note = self._commit.open()
        except (sqlite3.Error, OSError) as error:
            self.close()
            if isinstance(error, BlockingIOError) or schema.is_locked(error):
                raise DataDirectoryInUse(f"{self._directory} is in use") from error
            raise StorageError(f"{self._directory}: {error}") from error
        except StorageError:
            self.close()
            raise
        return with_note(found.recovered, note)

    def _open(self, found: Findings) -> None:
        """Bring the files in line with what was ``found``; a crash meanwhile loses nothing more."""
        recovered = found.recovered
        self._summary = summary_of(
            found.mark, recovered.hard, recovered.snapshot, recovered.entries
        )
        for warning in found.warnings:
            log.warning("damaged file ignored", error=warning)
        self._marks.open(self._summary.mark)  # first: it records that the member is recovering
        sync_directory(self._directory)
        if found.damage:
            moved = self._quarantine(recovered.snapshot) if found.is_unusable else ""
            log.error("raft storage is damaged", error=found.damage, files_moved_to=str(moved))
        db = self._connection = schema.connect(self._directory / DATABASE)
        db.execute("BEGIN EXCLUSIVE")
        if not schema.exists(db):
            schema.create(db, recovered)
        elif recovered.lost is not None:
            schema.write_hard(db, recovered.hard)
        schema.upgrade(db)
        schema.forget_snapshots_after(db, recovered.snapshot)
        db.execute("COMMIT")
        self._wal = os.open(self._directory / WAL, os.O_WRONLY)
        self._flushed_changes = -1  # a killed process may have left a commit unflushed
        self._flush(db)
        sync_directory(self._directory)
        self._files.remove_all_but(schema.snapshots(db))
        self.erased_index = schema.erased_index(db)

    def _quarantine(self, usable: SnapshotHeader | None) -> Path:
        """Move the database, and every snapshot file but ``usable``, into a new directory."""
        target = self._new_directory(DAMAGED)
        retained = self._files.path(usable) if usable is not None else None
        database = [self._directory / WAL, self._directory / DATABASE]
        for path in [*database, *self._files.paths()]:
            if path != retained and path.exists():
                path.replace(target / path.name)
        sync_directory(target)
        sync_directory(self._directory)
        return target

    def _new_directory(self, prefix: str) -> Path:
        target = next(
            path for n in count(1) if not (path := self._directory / f"{prefix}{n}").exists()
        )
        target.mkdir(mode=0o700)
        return target

    def set_aside(self, reason: str) -> tuple[str, Recovered]:
        """See :class:`ConflictStorage`. The new directory is a complete Raft directory itself.

        After a crash meanwhile, :meth:`open` treats what is left as damaged, and deletes nothing.
        """
        recovered = emptied(self._summary.mark)
        assert recovered.lost is not None
        self._close_files()
        try:
            target = self._new_directory(DIVERGED)
            (target / "reason").write_text(reason + "\n")
            for name in watermark_files.NAMES:
                shutil.copy(self._directory / name, target)
            for name in (DATABASE, WAL, commit_file.NAME, "snapshots"):
                with suppress(FileNotFoundError):
                    (self._directory / name).replace(target / name)
            sync_directory(target)
            self._files.prepare()
            self._open(Findings(recovered, recovered.lost))
            self._commit.open()
        except (sqlite3.Error, OSError) as error:
            self._failed = True
            raise StorageError(f"{self._directory}: {error}") from error
        return str(target), recovered

    def note_commit(self, note: CommitNote) -> None:
        """Store ``note`` without a flush. After a failure, the previous note or none is used."""
        if self._connection is not None and not self._failed:
            with suppress(OSError):  # the next write of the log reports a failing disk
                self._commit.write(note)

    def set_recovering(self, *, recovering: bool) -> None:
        """Record that the member may have lost entries, or that it is up to date again."""
        self._write(self._summary.flagged(recovering=recovering), lambda _: None)

    def bootstrap(self, configuration: Configuration) -> SnapshotHeader:
        """Bootstrap a cluster: store the empty state at index 1, term 1."""
        header = SnapshotHeader(1, 1, configuration)
        hard = HardState(term=1, vote=0, commit=1)
        if not self._summary.mark.is_blank:
            raise StorageError("a cluster cannot be bootstrapped where there is state already")

        def write(db: sqlite3.Connection) -> None:
            schema.insert_snapshot(db, header)
            schema.write_hard(db, hard)

        self._write(self._summary.installed(header, hard), _transaction(write))
        return header

    def save(self, hard: HardState | None, entries: Sequence[Entry]) -> None:
        """Replace the log from the first index of ``entries`` on, and the hard state."""
        replaces = bool(entries) and entries[0].index <= self._summary.position.last_index

        def write(db: sqlite3.Connection) -> None:
            if replaces:
                db.execute("DELETE FROM log WHERE idx >= ?", (entries[0].index,))
            schema.insert_entries(db, entries)
            if hard is not None:
                schema.write_hard(db, hard)

        is_one_statement = hard is None and len(entries) <= ROWS_AT_ONCE and not replaces
        after = self._summary.saved(hard, entries)
        self._write(after, write if is_one_statement else _transaction(write))
        pages = 1 if hard is not None else 0
        if entries:
            # the last leaf page, its parent, and the new leaves
            pages += 2 + sum([len(entry.data) + 64 for entry in entries]) // PAGE_BYTES
        self._unchecked_bytes += pages * PAGE_BYTES
        if self._unchecked_bytes > WAL_LIMIT_BYTES:
            self.checkpoint()

    def _write(self, after: Summary, action: Callable[[sqlite3.Connection], None]) -> None:
        """Run ``action``, which leads to ``after``, and then store the watermark (S1)."""

        def write(db: sqlite3.Connection) -> None:
            self._marks.write(self._summary.mark.floor(after.mark))
            action(db)
            self._flush(db)
            self._summary = after  # even if the next line finds the disk full and is retried
            self._marks.write(after.mark)

        self._guarded(write)

    def write_snapshot(
        self, index: int, term: int, configuration: Configuration, encoder: Encoder
    ) -> SnapshotHeader:
        """Write a local snapshot; it takes effect with :meth:`keep_snapshot`."""
        try:
            return self._files.write(index, term, configuration, encoder)
        except OSError as error:
            raise _error_class(error)(f"snapshot at {index}: {error}") from error

    def receive_snapshot(self, header: SnapshotHeader) -> IncomingSnapshot:
        """Start receiving a snapshot; it takes effect with :meth:`install_snapshot`."""
        try:
            return self._files.receive(header)
        except OSError as error:
            raise _error_class(error)(f"snapshot at {header.index}: {error}") from error

    def keep_snapshot(self, header: SnapshotHeader, *, compact_to: int) -> None:
        """Make ``header`` the current snapshot; the log up to ``compact_to`` may be deleted."""

        def write(db: sqlite3.Connection) -> list[SnapshotHeader]:
            schema.insert_snapshot(db, header)
            retained = schema.snapshots(db)[:SNAPSHOTS_RETAINED]
            oldest = retained[-1].index
            db.execute("DELETE FROM snapshot WHERE idx < ?", (oldest,))
            db.execute("DELETE FROM log WHERE idx <= ?", (min(oldest, compact_to),))  # S3
            return retained

        try:
            retained = self._guarded(_transaction(write))
        except DiskFull:
            self._files.path(header).unlink()  # it may be what has filled the disk
            raise
        self._remove_old_snapshots(retained)

    def install_snapshot(self, header: SnapshotHeader, hard: HardState) -> None:
        """Replace the log and all snapshots by ``header``."""

        def write(db: sqlite3.Connection) -> None:
            db.execute("DELETE FROM log")
            db.execute("DELETE FROM snapshot")
            schema.insert_snapshot(db, header)
            schema.write_hard(db, hard)

        self._write(self._summary.installed(header, hard), _transaction(write))
        self._remove_old_snapshots([header])

    def erase(self, through: int) -> None:
        """See :class:`ErasableStorage`. Files that were set aside are the operator's to delete."""

        def delete(db: sqlite3.Connection) -> list[SnapshotHeader]:
            db.execute("DELETE FROM snapshot WHERE idx < ?", (through,))
            db.execute("DELETE FROM log WHERE idx <= ?", (through,))
            retained = schema.snapshots(db)
            assert retained, "no snapshot stands in for the entries"
            return retained

        def rewrite(db: sqlite3.Connection) -> None:
            # deleted rows stay in free pages, in the unused parts of others, and in the WAL
            db.execute("VACUUM")
            db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()
            db.execute("INSERT OR REPLACE INTO meta VALUES(?,?)", (schema.ERASED, through))
            self._preallocate_wal()

        retained = self._guarded(_transaction(delete))
        try:
            self._files.remove_older(retained)
            aside = [*self._directory.glob(f"{DAMAGED}*"), *self._directory.glob(f"{DIVERGED}*")]
        except OSError as error:
            raise OutOfResources(f"old snapshots not removed: {error}") from error
        self._guarded(rewrite)
        self.erased_index = through
        for path in sorted(aside):
            log.warning("purged data may remain in a directory that was set aside", path=str(path))

    def read_snapshot(self, header: SnapshotHeader) -> Iterator[bytes]:
        """The records of a snapshot, which need not be split as they were written."""
        return self._files.read(header) if header.size else iter(())

    def snapshot_piece(self, header: SnapshotHeader, offset: int, size: int) -> bytes:
        """Raw bytes of a snapshot for sending; fewer than ``size`` at its end."""
        return self._files.read_chunk(header, offset, size)

    def checkpoint(self) -> None:
        """Move the write-ahead log into the database file, as far as that needs no waiting."""
        if self._unchecked_bytes:
            with suppress(DiskFull):  # the write-ahead log grows until there is space
                self._guarded(self._checkpoint)
                self._unchecked_bytes = 0

    def free_bytes(self) -> int:
        """Bytes that can still be written, including pages that compaction freed in the file."""
        pages: int = self._guarded(lambda db: db.execute("PRAGMA freelist_count").fetchone()[0])
        return self._unused_bytes() + pages * PAGE_BYTES

    def _unused_bytes(self) -> int:
        """Free bytes of the file system."""
        try:
            status = os.statvfs(self._directory)
        except OSError as error:
            raise StorageError(str(error)) from error
        return status.f_bavail * status.f_frsize

    def disk_bytes(self) -> int:
        """The size of the disk."""
        status = os.statvfs(self._directory)
        return status.f_blocks * status.f_frsize

    def close(self) -> None:
        """Close the connection. Must be called by the thread that opened it."""
        self._close_files()
        lock, self._lock = self._lock, None
        if lock is not None:
            os.close(lock)

    def _close_files(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()
        wal, self._wal = self._wal, None
        if wal is not None:
            os.close(wal)
        self._marks.close()
        self._commit.close()

    def _guarded[T](self, action: Callable[[sqlite3.Connection], T]) -> T:
        if self._connection is None or self._failed:
            raise StorageError("the storage is closed, or has failed before")
        try:
            result = action(self._connection)
            self._flush(self._connection)
        except (sqlite3.Error, OSError) as error:
            kind = _error_class(error)
            if kind is DiskFull and self._connection.in_transaction:
                self._connection.rollback()
            self._failed = kind is not DiskFull  # S2
            raise kind(f"{self._directory}: {error}") from error
        finally:
            if self._connection.in_transaction:
                self._failed = True
                self._connection.rollback()
        return result

    def _flush(self, db: sqlite3.Connection) -> None:
        """Make the commits durable.

        Some builds of SQLite would use fsync, which also writes the file system's journal.
        """
        if db.total_changes == self._flushed_changes:
            return
        assert self._wal is not None
        try:
            sync_file(self._wal, data_only=True)
        except OSError as error:
            self._failed = True  # S2, even if the disk is full
            raise StorageError(f"{self._directory}: disk I/O error: {error}") from error
        self._flushed_changes = db.total_changes

    def _checkpoint(self, db: sqlite3.Connection) -> None:
        db.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
        self._preallocate_wal()

    def _preallocate_wal(self) -> None:
        """Preallocate the write-ahead log, so that a commit is one disk write.

        A commit that extends the file takes two, as the file system records the new length. SQLite
        treats the zeros as invalid frames and overwrites them.
        """
        try:
            file = (self._directory / WAL).open("r+b", buffering=0)
        except OSError as error:  # the next checkpoint tries again
            log.warning("write-ahead log not preallocated", error=str(error))
            return
        with file:
            missing = WAL_LIMIT_BYTES - file.seek(0, os.SEEK_END)
            if missing <= 0 or self._unused_bytes() < PREALLOCATE_FACTOR * missing:
                return
            zeros = bytes(min(missing, 1024 * 1024))
            while missing > 0:
                missing -= file.write(zeros[:missing])
            sync_file(file.fileno(), data_only=True)

    def _remove_old_snapshots(self, retained: Sequence[SnapshotHeader]) -> None:
        try:
            self._files.remove_older(retained)
        except OSError as error:  # the next snapshot or start removes them
            log.warning("old snapshots not removed", error=str(error))
