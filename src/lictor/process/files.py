"""Atomic, durable file writes: a saved file survives a power failure."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from lictor.runtime.directories import sync_directory, sync_file

GITIGNORE = ".gitignore"
IGNORE_ALL = b"# This folder has private keys and tokens.\n*\n"
"""The content of a :data:`GITIGNORE` that keeps its whole folder out of git."""


@contextmanager
def saving(
    path: Path, *, mode: int = 0o600, replace: bool = True, label: str = "tmp"
) -> Iterator[BinaryIO]:
    """Yield a temporary file that is renamed to ``path`` if the block succeeds.

    It is written as ``<path>.<label>.<random>`` and synced, then renamed, and its directory is
    synced. It can be read back inside the block.

    Raises:
        OSError: the file was not saved; without ``replace``, also if ``path`` exists.
    """
    partial = Path(f"{path}.{label}.{os.urandom(4).hex()}")
    descriptor = os.open(partial, os.O_RDWR | os.O_CREAT | os.O_EXCL, mode)
    try:
        with os.fdopen(descriptor, "w+b") as file:
            yield file
            file.flush()
            sync_file(descriptor)
        if replace:
            partial.replace(path)
        else:
            _link(partial, path)
    finally:
        partial.unlink(missing_ok=True)
    with suppress(PermissionError):  # a write-only directory cannot be opened for fsync
        sync_directory(path.parent)


def _link(partial: Path, path: Path) -> None:
    """Link ``partial`` to ``path``, which must not exist."""
    try:
        path.hardlink_to(partial)
    except OSError as error:
        if error.errno not in {errno.EPERM, errno.ENOTSUP} or path.exists():
            raise
        partial.rename(path)  # a file system without hard links


def sync_tree(directory: Path) -> None:
    """Fsync every file and directory under ``directory``."""
    for folder, _, names in os.walk(directory):
        for name in names:
            with Path(folder, name).open("rb") as file:
                sync_file(file.fileno())
        sync_directory(Path(folder))
