"""The read-only start-up check of a Raft directory: what is intact, and what may be lost."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from lictor.raft.core.watermark import Watermark, changed, summary_of
from lictor.raft.errors import CorruptStorage, StorageError
from lictor.raft.messages import Entry, EntryKind, HardState, SnapshotHeader

from . import schema
from .interfaces import Recovered, check_recovered, position_of, salvage
from .schema import DATABASE, PAGE_BYTES, WAL
from .snapshot_files import SnapshotFiles
from .watermark_files import WatermarkFiles

_NOT_DAMAGE: Final = frozenset(
    {
        sqlite3.SQLITE_BUSY,
        sqlite3.SQLITE_CANTOPEN,
        sqlite3.SQLITE_FULL,
        sqlite3.SQLITE_IOERR,
        sqlite3.SQLITE_PERM,
    }
)
"""SQLite's primary result codes that say nothing about the content of a file."""

_HEADER: Final = {16: PAGE_BYTES.to_bytes(2, "big") + b"\2\2\0", 52: bytes(4), 64: bytes(4)}
"""By offset: page size, WAL mode and no reserved bytes; no auto-vacuum. SQLite reads a database
where these differ, and fails or writes wrongly later. Source: SQLite's file format, section 1.3."""


@dataclass(frozen=True)
class Findings:
    """The result of :func:`examine`."""

    recovered: Recovered
    mark: Watermark
    """The watermark to continue with."""
    damage: str = ""
    """Why acknowledged data may be lost, with the file's path; empty if none is."""
    is_unusable: bool = False
    """Whether the database must be recreated from ``recovered``."""
    warnings: tuple[str, ...] = ()
    """Damage that loses no data."""


@dataclass
class _Database:
    """What could be read of ``raft.db``, up to the first fault."""

    exists: bool = False
    fault: str = ""
    meta: dict[object, object] = field(default_factory=dict)
    hard: HardState = field(default_factory=HardState)
    snapshots: list[SnapshotHeader] = field(default_factory=list)
    entries: list[Entry] = field(default_factory=list)

    @property
    def node_id(self) -> int:
        stored = self.meta.get("node_id")
        return int.from_bytes(stored, "big") if type(stored) is bytes and len(stored) == 8 else 0

    @contextmanager
    def noting_fault(self) -> Iterator[None]:
        try:
            yield
        except (CorruptStorage, UnicodeDecodeError, sqlite3.Error) as error:
            if getattr(error, "sqlite_errorcode", 0) & 0xFF in _NOT_DAMAGE:
                raise
            self.fault = self.fault or ascii(str(error))[1:-1][:200]


def examine(
    directory: Path, files: SnapshotFiles, marks: WatermarkFiles, *, new_node_id: int
) -> Findings:
    """Check the database, the snapshots and the watermark in ``directory`` against each other.

    Raises:
        StorageError: a later version wrote the directory.
        OSError, sqlite3.Error: a file cannot be read, or another process has the database open.
    """
    mark, bad_copies = marks.read()
    found = _read(directory)
    name = f"{directory / DATABASE}" + (f" (with {WAL})" if (directory / WAL).exists() else "")
    if found.exists and not found.fault:
        _check_meta(found, mark, directory)
    if not found.exists and not found.fault:
        if (mark is None or mark.is_blank) and not files.paths():
            node_id = mark.node_id if mark is not None else new_node_id
            return Findings(Recovered(node_id, HardState(), None, []), Watermark(node_id))
        found.fault = "it is empty or missing"
    warnings: list[str] = []
    snapshot = None
    if not found.fault:
        with found.noting_fault():
            snapshot = _newest_snapshot(found, files, warnings)
            check_recovered(found.hard, snapshot, found.entries)
    if found.fault:
        damage = "; ".join([*warnings, f"{name} cannot be used: {found.fault}"])
        return _unusable(found, files, mark, damage, new_node_id=new_node_id)
    if mark is not None:
        warnings += [f"{path} is damaged or missing" for path in bad_copies]
    findings = _compare(found, snapshot, mark, name=name, bad_copies=bad_copies)
    return Findings(findings.recovered, findings.mark, findings.damage, warnings=tuple(warnings))


def _compare(
    found: _Database,
    snapshot: SnapshotHeader | None,
    mark: Watermark | None,
    *,
    name: str,
    bad_copies: list[Path],
) -> Findings:
    """Compare a database that is consistent in itself with the watermark."""
    if mark is None:
        mark = summary_of(Watermark(found.node_id), found.hard, snapshot, found.entries).mark
        damage = ""
        if schema.HAS_WATERMARK in found.meta and not mark.is_blank:
            mark = replace(mark, is_exact=False)
            paths = " and ".join(map(str, bad_copies))
            damage = f"{paths} are damaged or missing, so the log cannot be verified"
    else:
        shortfall = mark.shortfall(found.hard, position_of(snapshot, found.entries))
        damage = f"{name} has lost data: {shortfall}" if shortfall else ""
        if mark.recovering and not damage:
            damage = f"{name} was damaged, and no leader has repaired it yet"
    if not damage:
        return Findings(Recovered(mark.node_id, found.hard, snapshot, found.entries), mark)
    return _lost(salvage(mark, found.hard, snapshot, found.entries), damage, is_unusable=False)


def _unusable(
    found: _Database, files: SnapshotFiles, mark: Watermark | None, damage: str, *, new_node_id: int
) -> Findings:
    """Salvage the newest intact snapshot file, and the log after it."""
    if mark is not None and found.node_id != mark.node_id:
        found = _Database()  # it may be another server's
    snapshot = next(_intact_files(files), None) or next(
        (each for each in found.snapshots if not each.size and _is_intact(each, found)), None
    )
    if mark is None:
        # term and vote may be lost permanently, which is safe only under a new id
        voters = snapshot.configuration.all_voters if snapshot is not None else ()
        mark = Watermark(new_node_id, other_voters=max(0, len(voters) - 1), is_exact=False)
    if mark.is_blank:
        recovered = Recovered(mark.node_id, HardState(), None, [])
        return Findings(recovered, mark, damage, is_unusable=True)
    return _lost(salvage(mark, found.hard, snapshot, found.entries), damage, is_unusable=True)


def _lost(recovered: Recovered, damage: str, *, is_unusable: bool) -> Findings:
    assert recovered.lost is not None
    return Findings(recovered, recovered.lost, damage, is_unusable=is_unusable)


def _check_meta(found: _Database, mark: Watermark | None, directory: Path) -> None:
    version = found.meta.get("format")
    if mark is None and type(version) is bytes and version.isdigit() and int(version) > 1:
        raise StorageError(f"{directory / DATABASE} has a format this version cannot read")
    if version != schema.FORMAT:
        found.fault = "its format version is damaged"
    elif not found.node_id or (mark is not None and found.node_id != mark.node_id):
        found.fault = "it does not have the Raft id of this server"


def _newest_snapshot(
    found: _Database, files: SnapshotFiles, warnings: list[str]
) -> SnapshotHeader | None:
    """The newest intact snapshot; each newer, damaged one is added to ``warnings``.

    Raises:
        CorruptStorage: no intact snapshot can replace the newest.
    """
    for header in found.snapshots:
        if not header.size and not _is_intact(header, found):
            raise CorruptStorage("the first configuration is damaged")
        try:
            if header.size:
                files.verify(header)
        except CorruptStorage as error:
            warnings.append(str(error))
        else:
            if _leads_to(header, found.entries, found.snapshots[0]):
                return header
    if found.snapshots:
        raise CorruptStorage("its log does not follow an intact snapshot")
    return None


def _leads_to(older: SnapshotHeader, entries: list[Entry], newest: SnapshotHeader) -> bool:
    """Whether the log leads from ``older`` to the members of ``newest``, unlike ``peers.json``."""
    configuration = older.configuration
    for entry in entries:
        if older.index < entry.index <= newest.index and entry.kind == EntryKind.CHANGE:
            configuration = changed(configuration, entry)
    return configuration.all_voters == newest.configuration.all_voters


def _is_intact(first: SnapshotHeader, found: _Database) -> bool:
    crc = schema.crc_of(first)
    return found.meta.get(schema.BOOTSTRAP_CRC, crc) == crc


def _intact_files(files: SnapshotFiles) -> Iterator[SnapshotHeader]:
    for path in files.paths():
        try:
            yield files.describe(path)
        except CorruptStorage:
            continue  # it is moved aside with the database


def _read(directory: Path) -> _Database:
    found = _Database()
    path = directory / DATABASE
    if _size(path) < PAGE_BYTES:  # SQLite would delete the write-ahead log of an empty database
        if _size(path) or _size(directory / WAL):
            found.fault = "it is not a database, or is empty or missing"
        return found
    with path.open("rb") as file:
        header = file.read(100)
    with found.noting_fault(), _read_only(path) as db:
        found.exists = schema.exists(db)
        if not found.exists:
            return found
        with found.noting_fault():
            found.meta = schema.meta(db)
        with found.noting_fault():
            found.hard = schema.read_hard(db)
        with found.noting_fault():
            found.snapshots = schema.snapshots(db)
        with found.noting_fault():
            found.entries.extend(schema.entries(db))
        schema.check_structure(db)
        if any(not header.startswith(expected, offset) for offset, expected in _HEADER.items()):
            raise CorruptStorage("its header is damaged")
    return found


@contextmanager
def _read_only(path: Path) -> Iterator[sqlite3.Connection]:
    """A connection that changes no file and needs no free space.

    Reading a write-ahead log needs an index file. If that is empty and read-only, SQLite builds the
    index in memory.
    """
    index = path.with_name(f"{DATABASE}-shm")
    has_wal = path.with_name(WAL).exists()
    makes_index = has_wal and not index.exists()
    if makes_index:
        index.touch(mode=0o600)
    uri = f"{path.absolute().as_uri()}?mode=ro&{'readonly_shm' if has_wal else 'immutable'}=1"
    try:
        with closing(sqlite3.connect(uri, uri=True, isolation_level=None, timeout=0.0)) as db:
            db.execute("BEGIN")
            yield db
    finally:
        if makes_index:
            index.unlink(missing_ok=True)


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0
