"""Receives and validates an uploaded archive, and splits it into parts for the log.

Nothing reaches the log until the whole archive has arrived, its checksums match and every record
has been decoded.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path
from struct import Struct
from typing import BinaryIO, Final

import structlog
from msgspec.structs import replace

from lictor.registry.errors import Refused, RegistryError
from lictor.registry.model.acl import ACLToken
from lictor.registry.model.records import AutopilotSettings, UsedSeeds
from lictor.registry.state.commands.format_hold import (
    autopilot_to_restore,
    recorded_format,
    require_supported,
)
from lictor.registry.state.commands.mesh.ca import has_intermediate
from lictor.registry.state.snapshots import Loader, StateCopy, with_rows
from lictor.registry.state.store import ONLY, State
from lictor.runtime.decoding import compiled
from lictor.runtime.interfaces import Disk, Runtime

from .archive import CHUNK_BYTES, STATE_LIMIT, Damaged, Meta, Unpacker, is_consul_state, packed
from .former_ids import FormerIDs, former_ids, with_former_ids
from .losses import Loss, counted, line, listed

log = structlog.get_logger("snapshot")


MAX_LOGGED_LOSSES: Final = 100
"""Losses that are logged by name; the response has all."""

PART_BYTES: Final = 128 * 1024
"""The maximum size of one part; a longer frame is split. Other writes wait behind a few parts."""

CHECK_STEP_BYTES: Final = 1024 * 1024
"""Bytes of records that are validated in one step."""

_LENGTH: Final = Struct(">I")


class Upload:
    """An archive being uploaded for a restore."""

    def __init__(
        self,
        runtime: Runtime,
        *,
        directory: Path | None,
        limit: int = STATE_LIMIT,
    ) -> None:
        """``directory`` holds the scratch files; ``limit`` is the state's size limit in bytes."""
        self._disk: Disk = runtime.disk
        self._directory = directory
        self._limit = limit
        self._file: BinaryIO | None = None
        self._unpacker: Unpacker | None = None
        self.meta = Meta()
        self._digest = hashlib.sha256()
        self.losses: Sequence[Loss] = ()
        """What the conversion of a Consul snapshot could not keep."""
        self.differences: Sequence[Loss] = ()
        self.interruptions: Sequence[Loss] = ()
        """Of a Consul snapshot, as in :class:`~.losses.Report`."""
        self.required_settings: Sequence[Loss] = ()
        self.tokens: Sequence[ACLToken] = ()
        self.host_accessors: frozenset[object] = frozenset()
        self.hosts: frozenset[object] = frozenset()
        """The primary keys of its hosts."""
        self._autopilot: AutopilotSettings | None = None
        self.seeds: UsedSeeds | None = None
        self.format_version = 1
        self.has_history = self.has_intermediate = False
        """Set by :meth:`check`, like ``losses``."""

    async def feed(self, chunk: bytes) -> None:
        """Consume the next bytes.

        Raises:
            Refused: the archive is invalid.
            RegistryError: the disk failed.
        """
        await self._aside(lambda: self._feed(chunk))

    def _feed(self, chunk: bytes) -> None:
        self._begun().feed(chunk)

    def _begun(self) -> Unpacker:
        if self._unpacker is None:
            self._file = self._disk.scratch(self._directory)
            self._unpacker = Unpacker(self._file.write, limit=self._limit)
        return self._unpacker

    async def check(self) -> Meta:
        """Validate the complete upload.

        Raises:
            Refused: the archive is incomplete, or this version cannot decode it.
            RegistryError: the disk failed.
        """
        async for _ in self.check_in_steps():
            pass
        return self.meta

    async def check_in_steps(self) -> AsyncIterator[None]:
        """:meth:`check`, which yields after each short step."""
        self.meta = await self._aside(self._finish)
        steps = self._check_state()
        while await self._aside(lambda: next(steps, False)):
            yield

    def _finish(self) -> Meta:
        unpacker = self._begun()
        meta = unpacker.finish()
        if meta.version != 1:
            raise Damaged(_not_restored(f"it has the unknown version {meta.version}"))
        if meta.size != unpacker.size:
            reason = f"its state has {unpacker.size} bytes, and its metadata says {meta.size}"
            raise Damaged(_not_restored(reason))
        return meta

    def _check_state(self) -> Iterator[bool]:
        """Decode every record, a few per step; a Consul snapshot is converted."""
        try:
            chunks = self._chunks(CHECK_STEP_BYTES)
            first = next(chunks, b"")
            if is_consul_state(first):
                yield from self._translate(chain([first], chunks))
                return
            state = State()
            read = (
                state.ca_signers,
                state.tokens,
                state.hosts,
                state.autopilot,
                state.cluster_format,
                state.seeds,
            )
            loader = Loader(state, store_records=False, always=tuple(each.name for each in read))
            for chunk in chain([first], chunks):
                loader.feed(chunk)
                self._digest.update(chunk)
                yield True
            loader.finish()
            self.tokens = list(state.tokens.rows.values())
            self.host_accessors = frozenset(state.hosts.entries("token"))
            self.hosts = frozenset(state.hosts.rows)
            self.has_intermediate = has_intermediate(state)
            self._autopilot = next(iter(state.autopilot.rows.values()), None)
            self.seeds = state.seeds.rows.get(ONLY)
            self.format_version = max(loader.format_version, recorded_format(state))
            require_supported(self.format_version)
            self.has_history = bool(
                state.retention.max_bytes or state.audit.last or state.history.extent.purged_at
            )
        except ValueError as error:
            raise Damaged(_not_restored(str(error))) from error

    def _translate(self, chunks: Iterable[bytes]) -> Iterator[bool]:
        from .consul.differences import differences
        from .consul.interruptions import interruptions
        from .consul.reader import Reader  # loads OpenSSL
        from .consul.settings import required_settings

        state = State()
        for table in state.tables:
            compiled(table.record)  # the reader converts records in this thread
        reader = Reader(state)
        for chunk in chunks:
            for start in range(0, len(chunk), CHUNK_BYTES):
                reader.feed(chunk[start : start + CHUNK_BYTES])
                yield True
        state = reader.finish()
        self.differences = differences(state)
        self.required_settings = list(required_settings(state))
        self.interruptions = list(interruptions(state))
        copied, self.has_intermediate = StateCopy(state), has_intermediate(state)
        theirs, self._file = self._file, self._disk.scratch(self._directory)
        if theirs is not None:
            theirs.close()
        for frame in copied.frames():
            self._file.write(frame)
            self._digest.update(frame)
            yield True
        self.meta = replace(self.meta, size=self._file.tell())
        self.losses = reader.losses
        self.seeds = state.seeds.rows.get(ONLY)
        self._autopilot = next(iter(state.autopilot.rows.values()), None)
        self.tokens = list(state.tokens.rows.values())

    def _chunks(self, size: int) -> Iterator[bytes]:
        assert self._file is not None
        self._file.seek(0)
        while chunk := self._file.read(size):
            yield chunk

    async def archive(self) -> AsyncIterator[bytes]:
        """The state that :meth:`check` has validated, as an archive in Lictor's format."""
        digest = self._digest.hexdigest()
        chunks = packed(self.meta, self._chunks(CHUNK_BYTES), sha256=digest, wall=0)
        while chunk := await self._aside(lambda: next(chunks, b"")):
            yield chunk

    async def parts(
        self, replacing: State | None = None, former: FormerIDs | None = None
    ) -> AsyncIterator[bytes]:
        """The state in parts for the log. Call :meth:`check` first.

        They carry the hold of the state that they are ``replacing``: a server of format 10 would
        not keep it by itself. They also carry the cluster's ``former`` IDs, in place of their own.
        """
        chunks = self._chunks(CHUNK_BYTES)
        if replacing is not None:
            settings = autopilot_to_restore(replacing, self._autopilot)
            if settings != self._autopilot:
                chunks = with_rows(chunks, replacing.autopilot.name, [settings])
            if former is not None and former != former_ids(self.seeds):
                seeds = with_former_ids(self.seeds, former)
                chunks = with_rows(chunks, replacing.seeds.name, [seeds])
        parts = self._parts(chunks)
        while part := await self._aside(lambda: next(parts, b"")):
            yield part

    def _parts(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        buffer = bytearray()
        for chunk in chunks:
            buffer += chunk
            while end := _whole_frames(buffer):
                if end < PART_BYTES and len(buffer) < CHUNK_BYTES:
                    break
                yield from _cut(buffer, end)
        while end := _whole_frames(buffer):
            yield from _cut(buffer, end)

    async def close(self) -> None:
        """Discard the upload. Idempotent, and safe at any time."""
        file, self._file = self._file, None
        if file is not None:
            with suppress(OSError):  # the final flush may hit a full disk
                await self._disk.run_aside(file.close)

    async def _aside[T](self, action: Callable[[], T]) -> T:
        try:
            return await self._disk.run_aside(action)
        except Damaged as error:
            raise Refused(str(error)) from error
        except OSError as error:
            message = f"the snapshot could not be read: {error.strerror or error}"
            raise RegistryError(message) from error


def log_losses(losses: Sequence[Loss]) -> None:
    """Log what a restore has left out."""
    if losses:
        log.warning(
            "snapshot restore skipped unsupported records", left_out=listed(counted(losses))
        )
    for loss in losses[:MAX_LOGGED_LOSSES]:
        log.warning("snapshot record not imported whole", record=line(loss))


def _whole_frames(buffer: bytearray) -> int:
    """The length of the leading whole frames: up to one part, or a single larger frame."""
    at = 0
    while len(buffer) - at >= _LENGTH.size:
        end = at + _LENGTH.size + _LENGTH.unpack_from(buffer, at)[0]
        if end > len(buffer) or (at and end > PART_BYTES):
            break
        at = end
    return at


def _cut(buffer: bytearray, end: int) -> Iterator[bytes]:
    """Remove the first ``end`` bytes from ``buffer``, in parts that fit the log."""
    for start in range(0, end, PART_BYTES):
        yield bytes(buffer[start : min(end, start + PART_BYTES)])
    del buffer[:end]


def _not_restored(text: str) -> str:
    return f"the snapshot was not restored: {text}"
