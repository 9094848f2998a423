"""The tables of ``raft.db``, and the statements that read and write them."""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final
from zlib import crc32

import msgspec

from lictor.raft.errors import CorruptStorage
from lictor.raft.membership import decode_configuration, encode
from lictor.raft.messages import Entry, HardState, SnapshotHeader

from .interfaces import Recovered
from .snapshot_files import file_name

DATABASE: Final = "raft.db"
WAL: Final = "raft.db-wal"
PAGE_BYTES: Final = 4096
ROWS_AT_ONCE: Final = 32
"""Entries that one statement inserts. Each statement has to reacquire the GIL."""

FORMAT: Final = b"1"
HAS_WATERMARK: Final = "watermark"
"""The key in ``meta`` of a database that has watermark files beside it."""
BOOTSTRAP_CRC: Final = "bootstrap_crc"
"""The key in ``meta`` for the CRC-32 of the empty first snapshot, which has no file to check."""
ERASED: Final = "erased"
"""The key in ``meta`` for the index up to which no trace of the log is left."""

_TABLES: Final = (
    "CREATE TABLE meta(key TEXT PRIMARY KEY, value BLOB) WITHOUT ROWID",
    """CREATE TABLE hard(id INTEGER PRIMARY KEY CHECK(id=1), term INTEGER, vote INTEGER,
                  commit_index INTEGER, crc INTEGER)""",
    """CREATE TABLE log(idx INTEGER PRIMARY KEY, term INTEGER, kind INTEGER, crc INTEGER, \
data BLOB)""",
    """CREATE TABLE snapshot(idx INTEGER, term INTEGER, config BLOB, file TEXT, size INTEGER,
                      sha256 BLOB, state TEXT)""",
)
"""Compared with what a database holds, character by character."""
_ROW: Final = "(?,?,?,?,?)"


def connect(path: Path) -> sqlite3.Connection:
    """Open ``path`` for writing; a missing file is created with access for its owner only."""
    os.close(os.open(path, os.O_CREAT | os.O_RDWR, 0o600))
    db = sqlite3.connect(path, isolation_level=None, timeout=0.0)
    try:
        db.execute("PRAGMA locking_mode=EXCLUSIVE")
        db.execute(f"PRAGMA page_size={PAGE_BYTES}")
        db.execute("PRAGMA journal_mode=WAL")
        db.execute("PRAGMA synchronous=NORMAL")  # the caller flushes each commit
        db.execute("PRAGMA fullfsync=ON")  # F_FULLFSYNC on macOS, no effect elsewhere
        db.execute("PRAGMA wal_autocheckpoint=0")
        db.execute("PRAGMA mmap_size=0")
        db.execute("PRAGMA temp_store=MEMORY")  # a write must not need another descriptor
    except BaseException:
        db.close()
        raise
    return db


def is_locked(error: BaseException) -> bool:
    """Whether ``error`` says that another process has the database open."""
    return getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_BUSY


def exists(db: sqlite3.Connection) -> bool:
    """Whether the database has any table."""
    return db.execute("SELECT 1 FROM sqlite_master").fetchone() is not None


def check_structure(db: sqlite3.Connection) -> None:
    """Check the tables' definitions, every b-tree and the list of free pages.

    Raises:
        CorruptStorage: one of them is damaged.
    """
    if {sql for (sql,) in db.execute("SELECT sql FROM sqlite_master")} != set(_TABLES):
        raise CorruptStorage("the schema is damaged")
    (verdict,) = db.execute("PRAGMA integrity_check(1)").fetchone()
    if verdict != "ok":
        raise CorruptStorage(f"the integrity check fails: {verdict.splitlines()[-1]}")


def create(db: sqlite3.Connection, content: Recovered) -> None:
    """Create the tables, and fill them with ``content``."""
    for statement in _TABLES:
        db.execute(statement)
    db.executemany(
        "INSERT INTO meta VALUES(?,?)",
        [("format", FORMAT), ("node_id", content.node_id.to_bytes(8, "big"))],
    )
    write_hard(db, content.hard)
    if content.snapshot is not None:
        insert_snapshot(db, content.snapshot)
    insert_entries(db, content.entries)


def upgrade(db: sqlite3.Connection) -> None:
    """Add the keys of ``meta`` that format version 1 lacks, and ignores."""
    db.execute("INSERT OR IGNORE INTO meta VALUES(?,?)", (HAS_WATERMARK, b"1"))
    for header in snapshots(db):
        if not header.size:
            db.execute("INSERT OR IGNORE INTO meta VALUES(?,?)", (BOOTSTRAP_CRC, crc_of(header)))


def meta(db: sqlite3.Connection) -> dict[object, object]:
    """The table ``meta``."""
    return dict(db.execute("SELECT key, value FROM meta").fetchall())


def erased_index(db: sqlite3.Connection) -> int:
    """The value of :data:`ERASED`; 0 without one."""
    index = meta(db).get(ERASED)
    return index if isinstance(index, int) else 0


def insert_entries(db: sqlite3.Connection, entries: Sequence[Entry]) -> None:
    """Append ``entries``, with one statement for every ``ROWS_AT_ONCE``."""
    for start in range(0, len(entries), ROWS_AT_ONCE):
        some = entries[start : start + ROWS_AT_ONCE]
        values: list[object] = []
        for entry in some:
            values += (entry.index, entry.term, entry.kind, entry.crc, entry.data)
        db.execute("INSERT INTO log VALUES" + ",".join([_ROW] * len(some)), values)


def entries(db: sqlite3.Connection) -> Iterator[Entry]:
    """The log, ascending. CRCs are not checked here.

    Raises:
        CorruptStorage: a row does not have the types of an entry.
    """
    for index, term, kind, crc, data in db.execute(
        "SELECT idx, term, kind, crc, data FROM log ORDER BY idx"
    ):
        if not (_are_counts(index, term, kind, crc) and kind < 256 and type(data) is bytes):
            raise CorruptStorage(f"entry {index} of the log is damaged")
        yield Entry(index, term, kind, data, crc)


def snapshots(db: sqlite3.Connection) -> list[SnapshotHeader]:
    """The registered snapshots, newest first.

    Raises:
        CorruptStorage: a row is damaged.
    """
    found = []
    for index, term, config, size, digest, state in db.execute(
        "SELECT idx, term, config, size, sha256, state FROM snapshot ORDER BY idx DESC"
    ):
        is_typed = _are_counts(index, term, size) and type(config) is type(digest) is bytes
        if not is_typed or state != "ready" or bool(size) != bool(digest):
            raise CorruptStorage("a row of the snapshot table is damaged")
        try:
            found.append(SnapshotHeader(index, term, decode_configuration(config), size, digest))
        except (ValueError, msgspec.DecodeError) as error:
            raise CorruptStorage("a snapshot's configuration is damaged") from error
    return found


def insert_snapshot(db: sqlite3.Connection, header: SnapshotHeader) -> None:
    """Register ``header``, replacing any other snapshot of its index."""
    file = file_name(header.index, header.term) if header.size else ""
    configuration = encode(header.configuration)
    db.execute("DELETE FROM snapshot WHERE idx = ?", (header.index,))
    db.execute(
        "INSERT INTO snapshot VALUES(?,?,?,?,?,?,'ready')",
        (header.index, header.term, configuration, file, header.size, header.sha256),
    )
    if not header.size:
        db.execute("INSERT OR REPLACE INTO meta VALUES(?,?)", (BOOTSTRAP_CRC, crc_of(header)))


def forget_snapshots_after(db: sqlite3.Connection, header: SnapshotHeader | None) -> None:
    """Delete the rows of the snapshots newer than ``header``, which are damaged."""
    db.execute("DELETE FROM snapshot WHERE idx > ?", (header.index if header else 0,))


def crc_of(header: SnapshotHeader) -> int:
    """The CRC-32 of a snapshot's index, term and configuration."""
    return crc32(f"{header.index} {header.term} ".encode() + encode(header.configuration))


def write_hard(db: sqlite3.Connection, hard: HardState) -> None:
    """Replace term, vote and commit index."""
    db.execute(
        "INSERT OR REPLACE INTO hard VALUES(1,?,?,?,?)",
        (hard.term, hard.vote, hard.commit, _hard_crc(hard)),
    )


def read_hard(db: sqlite3.Connection) -> HardState:
    """Term, vote and commit index.

    Raises:
        CorruptStorage: they are missing or damaged.
    """
    row = db.execute("SELECT term, vote, commit_index, crc FROM hard").fetchone()
    if row is None:
        raise CorruptStorage("term and vote are missing")
    hard = HardState(*row[:3])
    if not _are_counts(*row) or row[3] != _hard_crc(hard):
        raise CorruptStorage("term and vote are damaged")
    return hard


def _hard_crc(hard: HardState) -> int:
    return crc32(f"{hard.term} {hard.vote} {hard.commit}".encode())


def _are_counts(*values: object) -> bool:
    return all(type(value) is int and value >= 0 for value in values)
