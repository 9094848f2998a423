"""Snapshot archives: a gzipped tar of ``meta.json``, ``state.bin`` and ``SHA256SUMS``.

Written and read as streams, since a snapshot may be larger than memory. An archive is accepted only
if every checksum matches.

Invariants
    A1  For any input, memory is bounded by :data:`CHUNK_BYTES` and the limits below, and output by
        ``limit`` bytes.
"""

from __future__ import annotations

import hashlib
import tarfile
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import IO, Any, Final

import msgspec

BLOCK: Final = 512
_FILES: Final = frozenset({tarfile.REGTYPE, tarfile.AREGTYPE, tarfile.CONTTYPE})
_EXTENSIONS: Final = frozenset({b"x", b"g", tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK})
"""Types of pax and GNU headers that only describe the next one; they are skipped."""

META: Final = "meta.json"
STATE: Final = "state.bin"
SUMS: Final = "SHA256SUMS"
MAX_TEXT_BYTES: Final = 4 << 20
"""The size limit of the metadata file and of the checksum file."""

MAX_PADDING_BYTES: Final = 1 << 20
"""Zero bytes allowed after the archive's end: tar pads to its blocking factor."""

CHUNK_BYTES: Final = 256 * 1024
GZIP_HEADER_BYTES: Final = 10
GZIP_MAGIC: Final = b"\x1f\x8b\x08"
GZIP_LEVEL: Final = 3
"""Gives most of the compression of higher levels in a third of the time."""

PROBE_BYTES: Final = 64 * 1024
"""Bytes of an archive within which its state begins."""

STATE_LIMIT: Final = 8 << 30
"""The size limit of ``state.bin`` in bytes."""

NO_GZIP: Final = "this is not a snapshot: it does not begin with a gzip header"


class Peer(msgspec.Struct, frozen=True, rename="pascal"):
    """One server of the Raft configuration in an archive."""

    suffrage: int
    """0 for a voter, 1 for a learner."""

    id: str = msgspec.field(name="ID")
    address: str


class Peers(msgspec.Struct, frozen=True, rename="pascal"):
    """The servers at the time of the snapshot. Informational; a restore ignores them."""

    servers: tuple[Peer, ...] = ()


class Meta(msgspec.Struct, frozen=True, rename="pascal"):
    """The content of ``meta.json``, with Consul's fields and three of Lictor's own."""

    version: int = 0
    id: str = msgspec.field(name="ID", default="")
    index: int = 0
    term: int = 0
    peers: str = ""
    """The server addresses as a MessagePack list, in base64."""

    configuration: Peers | None = None
    configuration_index: int = 0
    size: int = 0
    """Bytes of ``state.bin``."""

    datacenter: str = ""
    cluster_id: str = msgspec.field(name="ClusterID", default="")
    """In hex. Consul, and releases before format version 10, leave both empty."""
    former_cluster_ids: dict[str, int] = msgspec.field(
        name="FormerClusterIDs", default_factory=dict
    )
    """See :data:`~.former_ids.FormerIDs`."""


class Damaged(Exception):
    """The archive is truncated, corrupt or not a snapshot."""


def packed(meta: Meta, state: Iterable[bytes], *, sha256: str, wall: float) -> Iterator[bytes]:
    """The archive as a stream of chunks. ``sha256`` is the digest of ``state`` in hex."""
    text = msgspec.json.encode(meta) + b"\n"
    lines = f"{hashlib.sha256(text).hexdigest()}  {META}\n{sha256}  {STATE}\n".encode()
    zipper = zlib.compressobj(GZIP_LEVEL, wbits=31)
    parts = (
        _member(META, len(text), [text], wall),
        _member(STATE, meta.size, state, wall),
        _member(SUMS, len(lines), [lines], wall),
        [bytes(2 * BLOCK)],
    )
    for part in parts:
        for chunk in part:
            compressed = zipper.compress(chunk)
            if compressed:
                yield compressed
    yield zipper.flush()


def _member(name: str, size: int, content: Iterable[bytes], wall: float) -> Iterator[bytes]:
    header = tarfile.TarInfo(name)
    header.size, header.mode, header.mtime = size, 0o600, int(wall)
    yield header.tobuf(tarfile.GNU_FORMAT)
    yield from content
    yield bytes(-size % BLOCK)


class Unpacker:
    """A streaming archive reader that passes ``state.bin`` to ``write`` undecoded.

    Every method raises :class:`Damaged` for an invalid archive.
    """

    def __init__(self, write: Callable[[bytes], Any], *, limit: int = STATE_LIMIT) -> None:
        """``limit`` is the size limit of ``state.bin`` in bytes."""
        self._write = write
        self._limit = limit
        self._zipped = b""
        self._fed = 0
        self._inflater: Any = None
        self._blocks = bytearray()
        self._entry: tarfile.TarInfo | None = None
        self._left = 0
        self._texts: dict[str, bytearray] = {}
        self._digests = {META: hashlib.sha256(), STATE: hashlib.sha256()}
        self._meta: Meta | None = None
        self._ended = False
        self._padding = 0
        self._is_zero = True
        self.size = 0
        """Bytes of ``state.bin`` so far."""

    @property
    def unverified_meta(self) -> Meta | None:
        """The metadata, once it has been read."""
        return self._meta

    def feed(self, chunk: bytes) -> None:
        """Consume the next bytes of the archive."""
        self._fed += len(chunk)
        self._zipped += chunk
        while self._zipped:
            if self._inflater is None:
                if len(self._zipped) < GZIP_HEADER_BYTES:
                    return
                if not self._zipped.startswith(GZIP_MAGIC):
                    first = self._fed == len(self._zipped)
                    raise (
                        Damaged(NO_GZIP)
                        if first
                        else self._damaged("other data follows the gzip stream")
                    )
                self._inflater = zlib.decompressobj(wbits=31)
            self._inflate()

    def _inflate(self) -> None:
        inflater = self._inflater
        try:
            content = inflater.decompress(self._zipped, CHUNK_BYTES)
        except zlib.error as error:
            raise self._damaged("it cannot be decompressed") from error
        self._zipped = inflater.unused_data if inflater.eof else inflater.unconsumed_tail
        if inflater.eof:
            self._inflater = None  # another member may follow, as in Go
        self._untar(content)

    def _damaged(self, fault: str) -> Damaged:
        where = f" in {self._entry.name}" if self._entry is not None else ""
        return Damaged(f"the snapshot is damaged{where}: {fault}")

    def _untar(self, content: bytes) -> None:
        at = 0
        while at < len(content):
            if self._ended:
                self._pad(content[at:])
                return
            if self._left:
                part = content[at : at + self._left]
                self._keep(part)
                self._left -= len(part)
                at += len(part)
                if not self._left:
                    self._close_entry()
                continue
            part = content[at : at + BLOCK - len(self._blocks)]
            self._blocks += part
            at += len(part)
            if len(self._blocks) == BLOCK:
                block = bytes(self._blocks)
                self._blocks.clear()
                self._open_entry(block)

    def _parse_header(self, block: bytes) -> tarfile.TarInfo:
        with suppress(tarfile.HeaderError):
            entry = tarfile.TarInfo.frombuf(block, "utf-8", "replace")
            if entry.isdir():
                entry.name += "/"  # as the header has it
            if entry.size >= 0:
                return entry
        raise self._damaged("a tar header is unreadable")

    def _open_entry(self, block: bytes) -> None:
        if not any(block):
            self._ended = True
            return
        entry = self._parse_header(block)
        if entry.type in _EXTENSIONS:
            if entry.size > MAX_TEXT_BYTES:
                raise self._damaged(f"a tar header has {entry.size} bytes")
        elif entry.type not in _FILES or entry.name not in {META, STATE, SUMS}:
            message = f'the snapshot has the unknown file "{entry.name}"'
            raise Damaged(message)
        elif entry.name == STATE and self.size + entry.size > self._limit:
            message = f"the snapshot's state has {entry.size} bytes; at most {self._limit} are read"
            raise Damaged(message)
        elif entry.name != STATE and entry.size > MAX_TEXT_BYTES:
            raise self._damaged(f"{entry.name} has {entry.size} bytes")
        self._entry = entry
        self._left = entry.size + -entry.size % BLOCK
        if entry.type not in _EXTENSIONS:
            self._texts[entry.name] = bytearray()
        if not self._left:
            self._close_entry()

    def _keep(self, part: bytes) -> None:
        entry = self._entry
        assert entry is not None
        remaining = self._left - (-entry.size % BLOCK)
        part = part[: max(0, remaining)]
        if entry.type in _EXTENSIONS:
            return
        if entry.name in self._digests:
            self._digests[entry.name].update(part)
        if entry.name == STATE:
            self.size += len(part)
            self._write(part)
        else:
            self._texts[entry.name] += part

    def _close_entry(self) -> None:
        entry, self._entry = self._entry, None
        if entry is None or entry.type in _EXTENSIONS or entry.name != META:
            return
        text = bytes(self._texts[META])
        try:
            self._meta = msgspec.json.decode(text, type=Meta | None) or Meta()
        except ValueError as error:
            raise self._damaged(f"{META} is invalid: {error}") from error

    def _pad(self, rest: bytes) -> None:
        self._padding += len(rest)
        self._is_zero = self._is_zero and not any(rest)
        if self._padding > MAX_PADDING_BYTES:
            raise Damaged(f"the snapshot has {self._padding} bytes after the end of its archive")

    def finish(self) -> Meta:
        """Verify the checksums after the last chunk and return the metadata."""
        if not self._fed:
            raise Damaged("the snapshot is empty")
        if self._zipped or self._inflater is not None or self._left or self._blocks:
            begun = self._inflater is not None or self._fed > len(self._zipped)
            raise self._damaged("it ends early") if begun else Damaged(NO_GZIP)
        if not self._is_zero:
            raise Damaged(f"the snapshot has {self._padding} bytes after the end of its archive")
        self._check_sums()
        assert self._meta is not None
        return self._meta

    def _check_sums(self) -> None:
        prefix = "the snapshot is damaged: "
        listed: list[str] = []
        for line in bytes(self._texts.get(SUMS, b"")).decode("utf-8", "replace").splitlines():
            digest, _, name = line.partition("  ")
            if digest.strip("0123456789abcdef"):
                raise Damaged(f"{prefix}{SUMS} has a line without a checksum")
            if name not in self._digests:
                raise Damaged(f'{prefix}{SUMS} lists the unknown file "{name}"')
            if self._digests[name].hexdigest() != digest:
                raise Damaged(f'{prefix}"{name}" has the wrong checksum')
            listed.append(name)
        for name in self._digests:
            if name not in listed:
                raise Damaged(f'{prefix}{SUMS} does not list "{name}"')
        if self._meta is None:
            raise Damaged(f'{prefix}it lacks "{META}"')


def verify(file: IO[bytes], write: Callable[[bytes], Any] = len) -> Meta:
    """Read the archive in ``file``, verify its checksums and pass its state to ``write``.

    Raises:
        Damaged: it is not a complete, valid snapshot.
    """
    unpacker = Unpacker(write)
    while chunk := file.read(CHUNK_BYTES):
        unpacker.feed(chunk)
    return unpacker.finish()


def peek_meta(archive: bytes) -> Meta | None:
    """The unverified metadata in the first :data:`PROBE_BYTES` of ``archive``, if it is there."""
    unpacker, step = Unpacker(len), 2 * BLOCK
    with suppress(Damaged):  # whatever reads all of it reports that
        for at in range(0, min(len(archive), PROBE_BYTES), step):
            unpacker.feed(archive[at : at + step])
            if unpacker.unverified_meta is not None:
                break
    return unpacker.unverified_meta


def is_consul_state(start: bytes) -> bool:
    """Whether ``start`` begins a Consul ``state.bin``, which starts with a map."""
    return bool(start) and (start[0] & 0xF0 == 0x80 or start[0] in {0xDE, 0xDF})


def is_consul_archive(archive: bytes) -> bool:
    """Whether Consul saved ``archive``, of which :data:`PROBE_BYTES` are enough."""
    start = bytearray()
    with suppress(Damaged):  # whatever reads all of it reports that
        Unpacker(lambda chunk: start.extend(b"" if start else chunk[:1])).feed(
            archive[:PROBE_BYTES]
        )
    return is_consul_state(bytes(start))
