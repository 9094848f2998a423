"""Snapshot files: a header, records of at most 1 MiB each with its CRC, a trailer with a SHA-256.

    magic | u32 length, header | (u32 length, u32 crc, record)* | u32 0, u64 records, sha256

The digest covers everything before the trailer. A file is written under a temporary name, synced
and renamed, and then its directory is synced. So a ``.snap`` file is complete, given a sound disk.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterable, Iterator
from hashlib import sha256
from pathlib import Path
from struct import Struct
from typing import BinaryIO
from zlib import crc32

import msgspec

from lictor.raft.errors import CorruptStorage, OutOfResources, StorageError
from lictor.raft.membership import Configuration, decode_configuration, encode
from lictor.raft.messages import SnapshotHeader
from lictor.runtime.directories import make_directory, sync_directory, sync_file

Write = Callable[[bytes], None]
Encoder = Callable[[Write], None]

MAGIC = b"lictor-snapshot-1\n"
RECORD_LIMIT = 1024 * 1024
"""Maximum size of a record, in bytes."""
RECORD_TARGET_BYTES = 64 * 1024
"""Smaller writes are buffered into records of this size, in bytes."""

SYNC_BYTES = 2 * 1024 * 1024
"""Bytes written between two syncs."""

_LENGTH = Struct(">I")
_RECORD = Struct(">II")
_TRAILER = Struct(">IQ")
_HEADER_LIMIT = 1024 * 1024


class _HeaderRecord(msgspec.Struct, frozen=True, array_like=True):
    index: int
    term: int
    configuration: bytes


def file_name(index: int, term: int) -> str:
    """The file name of the snapshot at ``index``; names sort in snapshot order."""
    return f"{term:020d}-{index:020d}.snap"


class _PeriodicSync:
    """Syncs a growing file periodically: one large sync at the end would delay the log's syncs."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self._unsynced = 0

    def wrote(self, size: int) -> None:
        self._unsynced += size
        if self._unsynced >= SYNC_BYTES:
            self._unsynced = 0
            self._stream.flush()
            sync_file(self._stream.fileno(), data_only=True)


class _Records:
    """Writes records and counts them."""

    def __init__(self, stream: BinaryIO, lead: bytes) -> None:
        self._stream = stream
        self._spread = _PeriodicSync(stream)
        self._digest = sha256()
        self._gathered: list[bytes] = []
        self._gathered_bytes = 0
        self._count = 0
        self.size = 0
        self._put(lead)

    def write(self, chunk: bytes) -> None:
        self._gathered.append(chunk)
        self._gathered_bytes += len(chunk)
        if self._gathered_bytes >= RECORD_TARGET_BYTES:
            self._flush()

    def finish(self) -> bytes:
        self._flush()
        digest = self._digest.digest()
        self._put(_TRAILER.pack(0, self._count) + digest)
        return digest

    def _flush(self) -> None:
        content = b"".join(self._gathered)
        self._gathered.clear()
        self._gathered_bytes = 0
        for start in range(0, len(content), RECORD_LIMIT):
            record = content[start : start + RECORD_LIMIT]
            self._put(_RECORD.pack(len(record), crc32(record)) + record)
            self._count += 1

    def _put(self, content: bytes) -> None:
        self._digest.update(content)
        self._stream.write(content)
        self.size += len(content)
        self._spread.wrote(len(content))


class SnapshotFiles:
    """The snapshot files in one directory. Calls block; the database knows which is current."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def prepare(self) -> None:
        """Create the directory, with access for its owner only."""
        make_directory(self._directory)

    def write(
        self, index: int, term: int, configuration: Configuration, encoder: Encoder
    ) -> SnapshotHeader:
        """Write the snapshot that ``encoder`` produces; it is durable when this returns."""
        header = msgspec.msgpack.encode(_HeaderRecord(index, term, encode(configuration)))
        name = file_name(index, term)
        partial = self._directory / f"{name}.tmp"
        try:
            with _create(partial) as stream:
                records = _Records(stream, MAGIC + _LENGTH.pack(len(header)) + header)
                encoder(records.write)
                digest = records.finish()
                stream.flush()
                sync_file(stream.fileno())
        except BaseException:
            partial.unlink(missing_ok=True)  # it may be what has filled the disk
            raise
        _rename_into_place(self._directory, partial, name)
        return SnapshotHeader(index, term, configuration, records.size, digest)

    def receive(self, header: SnapshotHeader) -> IncomingFile:
        """Start receiving a snapshot file from another member."""
        return IncomingFile(self._directory, header)

    def path(self, header: SnapshotHeader) -> Path:
        """The path of the snapshot ``header``."""
        return self._directory / file_name(header.index, header.term)

    def paths(self) -> list[Path]:
        """Every complete snapshot file, newest first."""
        return sorted(self._directory.glob("*.snap"), reverse=True)

    def describe(self, path: Path) -> SnapshotHeader:
        """The header of the snapshot in ``path``, from the file alone.

        Raises:
            CorruptStorage: it is damaged.
        """
        with path.open("rb") as stream:
            lead = stream.read(len(MAGIC) + _LENGTH.size)
            length = min(int.from_bytes(lead[len(MAGIC) :], "big"), _HEADER_LIMIT)
            index, term, configuration = _decode_header(stream.read(length), str(path))
            size = stream.seek(0, os.SEEK_END)
            stream.seek(max(0, size - sha256().digest_size))
            header = SnapshotHeader(index, term, configuration, size, stream.read())
        self.verify(header)
        return header

    def verify(self, header: SnapshotHeader) -> None:
        """Read the whole file and check every CRC and the digest.

        Raises:
            CorruptStorage: it is missing or damaged.
        """
        _verify(self.path(header), header)

    def read(self, header: SnapshotHeader) -> Iterator[bytes]:
        """The records, which need not be split as they were written.

        Raises:
            CorruptStorage: the file is missing or damaged; possible at any record.
        """
        return _records(self.path(header), header)

    def read_chunk(self, header: SnapshotHeader, offset: int, size: int) -> bytes:
        """Raw bytes of the file for sending; fewer than ``size`` at its end.

        Raises:
            CorruptStorage: the file cannot be read.
        """
        path = self.path(header)
        try:
            with path.open("rb") as stream:
                stream.seek(offset)
                return stream.read(size)
        except OSError as error:
            raise _unreadable(path, error) from error

    def remove_all_but(self, retained: Iterable[SnapshotHeader]) -> None:
        """Remove every file that is not in ``retained``, including unfinished ones."""
        names = {file_name(header.index, header.term) for header in retained}
        for path in sorted(self._directory.iterdir()):
            if path.name not in names:
                path.unlink()

    def remove_older(self, retained: Iterable[SnapshotHeader]) -> None:
        """Remove the snapshots that ``retained`` replaces.

        Unfinished and newer files stay: they are being written, or are about to be installed.
        """
        names = {file_name(header.index, header.term) for header in retained}
        for path in sorted(self._directory.glob("*.snap")):
            if path.name < max(names) and path.name not in names:
                path.unlink()


class IncomingFile:
    """A snapshot file that is being received; it is invisible until it is complete."""

    def __init__(self, directory: Path, header: SnapshotHeader) -> None:
        self._directory = directory
        self._header = header
        self._name = file_name(header.index, header.term)
        self._partial = directory / f"{self._name}.tmp"
        self._stream = _create(self._partial)
        self._spread = _PeriodicSync(self._stream)

    def write(self, piece: bytes) -> None:
        """Append ``piece``."""
        self._stream.write(piece)
        self._spread.wrote(len(piece))

    def finish(self) -> None:
        """Verify the snapshot, and make it durable.

        Raises:
            CorruptStorage: it does not match the header, and was discarded.
        """
        try:
            with self._stream:
                self._stream.flush()
                sync_file(self._stream.fileno())
            _verify(self._partial, self._header)
        except BaseException:
            self._partial.unlink(missing_ok=True)
            raise
        _rename_into_place(self._directory, self._partial, self._name)

    def abandon(self) -> None:
        """Discard what was received."""
        try:
            self._stream.close()
        finally:  # the final flush may fail on a full disk
            self._partial.unlink(missing_ok=True)


def _rename_into_place(directory: Path, partial: Path, name: str) -> None:
    partial.replace(directory / name)
    sync_directory(directory)


def _create(path: Path) -> BinaryIO:
    return os.fdopen(os.open(path, os.O_CREAT | os.O_TRUNC | os.O_WRONLY, 0o600), "wb")


def _verify(path: Path, header: SnapshotHeader) -> None:
    for _ in _records(path, header):
        pass


def _unreadable(path: Path, error: OSError) -> StorageError:
    is_temporary = error.errno in {errno.EMFILE, errno.ENFILE, errno.ENOMEM}
    kind = OutOfResources if is_temporary else CorruptStorage
    return kind(f"snapshot {path} cannot be read ({error.strerror})")


def _records(path: Path, header: SnapshotHeader) -> Iterator[bytes]:
    try:
        stream = path.open("rb")
    except OSError as error:
        raise _unreadable(path, error) from error
    with stream:
        yield from _parse(stream, str(path), header)


def _parse(stream: BinaryIO, name: str, header: SnapshotHeader) -> Iterator[bytes]:
    digest = sha256()

    def take(size: int) -> bytes:
        content = stream.read(size)
        if len(content) != size:
            raise CorruptStorage(f"snapshot {name} ends too early")
        return content

    lead = take(len(MAGIC) + _LENGTH.size)
    (length,) = _LENGTH.unpack(lead[len(MAGIC) :])
    if not lead.startswith(MAGIC) or length > _HEADER_LIMIT:
        raise CorruptStorage(f"snapshot {name} is not a snapshot of this version")
    head = take(length)
    digest.update(lead + head)
    if not _describes(header, *_decode_header(head, name)):
        raise CorruptStorage(f"snapshot {name} is not the one at index {header.index}")
    count = 0
    while length := _LENGTH.unpack(mark := take(_LENGTH.size))[0]:
        if length > RECORD_LIMIT:
            raise CorruptStorage(f"snapshot {name} has a record of {length} bytes")
        rest = take(_LENGTH.size + length)
        record = rest[_LENGTH.size :]
        if crc32(record) != _LENGTH.unpack(rest[: _LENGTH.size])[0]:
            raise CorruptStorage(f"snapshot {name} is damaged in record {count}")
        digest.update(mark + rest)
        count += 1
        yield record
    trailer = mark + take(_TRAILER.size - _LENGTH.size)
    end = take(sha256().digest_size)
    if _TRAILER.unpack(trailer)[1] != count or end != digest.digest() or end != header.sha256:
        raise CorruptStorage(f"snapshot {name} does not have the digest it was written with")
    if stream.tell() != header.size or stream.read(1):
        raise CorruptStorage(f"snapshot {name} does not have the size it was written with")


def _describes(header: SnapshotHeader, index: int, term: int, stored: Configuration) -> bool:
    if not header.configuration.cluster_id:  # an older server has registered a newer one's file
        stored = msgspec.structs.replace(stored, cluster_id=0)
    return (index, term, stored) == (header.index, header.term, header.configuration)


def _decode_header(head: bytes, name: str) -> tuple[int, int, Configuration]:
    try:
        record = msgspec.msgpack.decode(head, type=_HeaderRecord)
        return record.index, record.term, decode_configuration(record.configuration)
    except ValueError as error:
        raise CorruptStorage(f"snapshot {name} has no readable header") from error
