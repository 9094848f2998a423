"""The file ``commit``: a :class:`CommitNote`, overwritten in place and never flushed.

    u32 length | u32 CRC-32 | MessagePack

The commit index in ``raft.db`` lags, because writing it costs a flush. This file survives the end
of the process, and usually that of the machine. A missing or torn one counts as empty.
"""

from __future__ import annotations

import os
from pathlib import Path
from struct import Struct
from typing import Final
from zlib import crc32

import msgspec

from .interfaces import CommitNote

NAME: Final = "commit"

_HEAD: Final = Struct(">II")
_encoder = msgspec.msgpack.Encoder()


class CommitFile:
    """The file in ``directory``. Calls block, and errors of the disk are ``OSError``."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / NAME
        self._handle: int | None = None

    def open(self) -> CommitNote:
        """Open or create the file, and return what it holds."""
        self._handle = os.open(self._path, os.O_CREAT | os.O_RDWR, 0o600)
        content = self._path.read_bytes().ljust(_HEAD.size, b"\0")
        length, crc = _HEAD.unpack_from(content)
        body = content[_HEAD.size : _HEAD.size + length]
        if not body or crc32(body) != crc:
            return CommitNote()
        return msgspec.msgpack.decode(body, type=CommitNote)

    def write(self, note: CommitNote) -> None:
        """Replace the content."""
        assert self._handle is not None
        body = _encoder.encode(note)
        os.pwrite(self._handle, _HEAD.pack(len(body), crc32(body)) + body, 0)

    def close(self) -> None:
        """Close the file."""
        handle, self._handle = self._handle, None
        if handle is not None:
            os.close(handle)
