"""Reads and writes the directory of ``lictor init``."""

from __future__ import annotations

import fcntl
import os
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from lictor.process.errors import Failure
from lictor.process.files import saving

from .inventory import Inventory
from .plan import INVENTORY, File


class Directory:
    """The directory at ``path``, which may not exist yet. Its methods raise OSError."""

    def __init__(self, path: Path) -> None:
        self.path = path

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Exclude other runs. A directory that is still missing is protected by :meth:`write`."""
        if not self.path.exists():
            yield
            return
        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise Failure(f"Error: another `lictor init` is using {self.path}") from None
            yield
        finally:
            os.close(descriptor)

    def read(self, name: str) -> bytes | None:
        """The content of a file; ``None`` if it does not exist."""
        try:
            return (self.path / name).read_bytes()
        except FileNotFoundError:
            return None

    def inventory(self) -> Inventory | None:
        """The stored inventory; ``None`` if the directory is missing or empty.

        Raises:
            Failure: ``lictor init`` did not write the directory.
        """
        if (content := self.read(INVENTORY)) is None:
            if self.path.exists():
                self.require_unused(self.path)
            return None
        try:
            return msgspec.json.decode(content, type=Inventory)
        except (ValueError, RecursionError) as error:
            where = self.path / INVENTORY
            raise Failure(f"Error: {where} is not from `lictor init`: {error}") from error

    @staticmethod
    def require_unused(folder: Path) -> None:
        """Raise Failure unless ``folder`` is missing or empty."""
        if os.path.lexists(folder) and not (folder.is_dir() and not any(folder.iterdir())):
            raise Failure(f"Error: {folder} is not empty, and `lictor init` did not write it")

    def write(self, files: Iterable[File]) -> None:
        """Write each file atomically. A new one fails if it has appeared meanwhile."""
        self.path.parent.mkdir(parents=True, exist_ok=True)
        umask = os.umask(0)
        try:
            for file in files:
                for parent in reversed(Path(file.path).parents):
                    _make_private(self.path / parent)
                with saving(self.path / file.path, mode=file.mode, replace=file.replaces) as out:
                    out.write(file.content)
        finally:
            os.umask(umask)


def _make_private(folder: Path) -> None:
    """Create ``folder``, or take over an empty one: who can write to it can replace its files."""
    folder.mkdir(mode=0o700, exist_ok=True)
    if folder.stat().st_mode & 0o022 and not any(folder.iterdir()):
        folder.chmod(0o700)
