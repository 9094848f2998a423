"""Checksums of the agent's own files in the data directory, verified at start-up.

These files keep Consul's formats, which have no room for a checksum, so each has its SHA-256 in a
file of its own below ``checksums/``. Operators edit and delete some of them on purpose, and earlier
versions write them without a checksum, so a difference is reported and never undone.

Raft's files check themselves. TTL state and the gossip snapshot are left out: they are written
often, and the next check update or gossip round replaces what they say.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterator
from hashlib import sha256
from pathlib import Path
from typing import BinaryIO, Final

import structlog

from lictor.runtime.interfaces import Disk, Replacement

log = structlog.get_logger("agent")

DIRECTORY: Final = "checksums"
SUFFIX: Final = ".sha256"
COVERED: Final = re.compile(
    r"node-id|acl-tokens(-history)?\.json|serf/\w+\.keyring(-history)?"
    r"|(services|checks|removals|listeners|ports)/[0-9a-f]{32}"
)
"""Paths below the data directory that have a checksum."""
_FOLDERS: Final = ("", "serf", "services", "checks", "removals", "listeners", "ports")


class ChecksummedDisk:
    """A :class:`~lictor.runtime.interfaces.Disk` that maintains a data directory's checksums."""

    def __init__(self, disk: Disk, data_dir: Path) -> None:
        self._disk = disk
        self._data_dir = data_dir

    def verify(self) -> None:
        """Log each file that differs from its checksum, and give one to files that have none."""
        files = set(self._covered(self._data_dir))
        recorded = set(self._covered(self._data_dir / DIRECTORY, SUFFIX))
        for name in sorted(files | recorded):
            path, record = self._data_dir / name, self._data_dir / DIRECTORY / (name + SUFFIX)
            try:
                if name not in files:
                    log.error("data file is missing", path=str(path))
                    self._disk.remove(record)
                elif name not in recorded:
                    self._disk.write_atomic(record, _checksum(self._disk.read(path)))
                elif self._disk.read(record) != _checksum(self._disk.read(path)):
                    log.error(
                        "data file is damaged, or was changed by another program",
                        path=str(path),
                        fix=f"restore it, or accept it by deleting {record}",
                    )
            except OSError as error:
                log.warning("data file not verified", path=str(path), error=str(error))

    def _covered(self, root: Path, suffix: str = "") -> Iterator[str]:
        for folder in _FOLDERS:
            for name in self._disk.names(root / folder):
                if COVERED.fullmatch(
                    relative := Path(folder, name.removesuffix(suffix)).as_posix()
                ):
                    yield relative

    def _record_of(self, path: Path) -> Path | None:
        if not path.is_relative_to(self._data_dir):
            return None
        relative = path.relative_to(self._data_dir)
        is_covered = COVERED.fullmatch(relative.as_posix())
        return self._data_dir / DIRECTORY / f"{relative}{SUFFIX}" if is_covered else None

    def write_atomic(self, path: Path, content: bytes, *, mode: int = 0o600) -> None:
        """Replace ``path``. A crash on the way leaves it without a checksum, never a wrong one."""
        record = self._record_of(path)
        if record is not None:
            self._disk.remove(record)
        self._disk.write_atomic(path, content, mode=mode)
        if record is not None:
            try:
                self._disk.write_atomic(record, _checksum(content))
            except OSError as error:
                log.warning("checksum not written", path=str(record), error=str(error))

    def remove(self, path: Path) -> None:
        """Remove ``path`` and its checksum."""
        if (record := self._record_of(path)) is not None:
            self._disk.remove(record)
        self._disk.remove(path)

    def read(self, path: Path) -> bytes:
        """The content of ``path``."""
        return self._disk.read(path)

    def read_start(self, path: Path, size: int) -> bytes:
        """The first ``size`` bytes of ``path``."""
        return self._disk.read_start(path, size)

    def replacing(self, path: Path, *, mode: int = 0o600) -> Replacement:
        """Begin to replace ``path``, piece by piece."""
        return self._disk.replacing(path, mode=mode)

    def names(self, directory: Path) -> list[str]:
        """Names in ``directory``, ascending."""
        return self._disk.names(directory)

    def scratch(self, directory: Path | None) -> BinaryIO:
        """A new file without a name."""
        return self._disk.scratch(directory)

    def free_bytes(self, path: Path) -> int:
        """Bytes that can still be written below ``path``."""
        return self._disk.free_bytes(path)

    def run[T](self, action: Callable[[], T]) -> asyncio.Future[T]:
        """Run ``action`` on the storage thread."""
        return self._disk.run(action)

    async def run_aside[T](self, action: Callable[[], T]) -> T:
        """Run ``action`` beside the storage thread."""
        return await self._disk.run_aside(action)


def _checksum(content: bytes) -> bytes:
    return f"{sha256(content).hexdigest()}\n".encode()
