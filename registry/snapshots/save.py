"""Streams a copy of the state as a snapshot archive, while the server keeps serving.

The state first goes to an unnamed scratch file, because an archive gives its size and checksum
before its content. It is then compressed as fast as the reader consumes it. Both run off the event
loop in small steps, so that concurrent exports interleave.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from io import BytesIO
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final, Protocol

import msgspec

from lictor.registry.state.snapshots import StateCopy
from lictor.runtime.interfaces import Runtime

from .archive import CHUNK_BYTES, Meta, Peer, Peers, packed

FRAMES_PER_STEP: Final = 32
"""Frames written in one step."""


class ArchiveReader(Protocol):
    """An archive that is read chunk by chunk."""

    @property
    def index(self) -> int:
        """The index of the state in it."""

    @property
    def known_leader(self) -> bool:
        """Whether the server that made it knew a leader."""

    @property
    def last_contact(self) -> float:
        """Seconds since that server had heard from the leader."""

    async def next(self) -> bytes:
        """The next chunk; empty at the end.

        Raises:
            RegistryError: the rest is unavailable.
            OSError: the disk failed.
        """

    async def close(self) -> None:
        """Release the archive. Idempotent, and safe at any time."""


@dataclass(frozen=True, slots=True)
class Cluster:
    """The cluster metadata of an archive."""

    term: int
    peers: tuple[Peer, ...]
    datacenter: str = ""
    id: str = ""
    former_ids: dict[str, int] = field(default_factory=dict)

    @property
    def identity(self) -> Meta:
        """The part of an archive's metadata that names this cluster."""
        return Meta(
            configuration=Peers(self.peers),
            datacenter=self.datacenter,
            cluster_id=self.id,
            former_cluster_ids=self.former_ids,
        )


class Export:
    """An archive being exported."""

    def __init__(
        self,
        copied: StateCopy,
        cluster: Cluster,
        runtime: Runtime,
        *,
        directory: Path | None,
        known_leader: bool,
        last_contact: float,
    ) -> None:
        """``directory`` holds the scratch files."""
        self.index = copied.index
        self.known_leader = known_leader
        self.last_contact = last_contact
        self.meta = Meta()
        """Set by :meth:`prepare`."""
        self._cluster = cluster
        self._disk = runtime.disk
        self._wall = runtime.clock.wall()
        self._directory = directory
        self._frames: Iterator[bytes] | None = copied.frames()
        self._file: BinaryIO | None = None
        self._digest = sha256()
        self._size = 0
        self._archive: Iterator[bytes] = iter(())

    async def prepare(self, *, in_memory: bool = False) -> None:
        """Write the state to the scratch file, or keep it ``in_memory``.

        Raises:
            OSError: the disk failed.
        """
        new_file = BytesIO if in_memory else partial(self._disk.scratch, self._directory)
        self._file = await self._disk.run_aside(new_file)
        while await self._disk.run_aside(self._write_some):
            pass
        term, index = self._cluster.term, self.index
        addresses = [peer.address.encode() for peer in self._cluster.peers]
        self.meta = msgspec.structs.replace(
            self._cluster.identity,
            version=1,
            id=f"{term}-{index}-{int(self._wall * 1000)}",
            index=index,
            term=term,
            peers=base64.b64encode(msgspec.msgpack.encode(addresses)).decode(),
            configuration_index=1,
            size=self._size,
        )
        self._file.seek(0)
        self._archive = packed(
            self.meta,
            iter(partial(self._file.read, CHUNK_BYTES), b""),
            sha256=self._digest.hexdigest(),
            wall=self._wall,
        )

    def _write_some(self) -> bool:
        """Write some frames; return whether more remain."""
        assert self._frames is not None
        assert self._file is not None
        some = b"".join(islice(self._frames, FRAMES_PER_STEP))
        if not some:
            self._frames = None
            return False
        self._digest.update(some)
        self._size += len(some)
        self._file.write(some)
        return True

    async def next(self) -> bytes:
        """See :class:`ArchiveReader`."""
        return await self._disk.run_aside(self._take)

    def _take(self) -> bytes:
        taken: list[bytes] = []
        size = 0
        for chunk in self._archive:
            taken.append(chunk)
            size += len(chunk)
            if size >= CHUNK_BYTES:
                break
        return b"".join(taken)

    async def close(self) -> None:
        """See :class:`ArchiveReader`."""
        file, self._file = self._file, None
        self._frames, self._archive = None, iter(())
        if file is not None:
            with suppress(OSError):  # the final flush may hit a full disk
                await self._disk.run_aside(file.close)
