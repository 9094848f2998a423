"""Durable files and directories. A new name is durable only after its directory is synced."""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path


def sync_file(handle: int, *, data_only: bool = False) -> None:
    """Make an open file durable; with ``data_only``, its timestamps need not be.

    On macOS, fsync leaves the data in the drive's cache and ``F_FULLFSYNC`` flushes that.
    """
    if (full := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        try:
            fcntl.fcntl(handle, full)
        except OSError as error:  # network and FUSE file systems may lack it
            if error.errno not in {errno.ENOTSUP, errno.ENOTTY, errno.EINVAL}:
                raise
        else:
            return
    if data_only and hasattr(os, "fdatasync"):
        os.fdatasync(handle)
    else:
        os.fsync(handle)


def sync_directory(directory: Path) -> None:
    """Make the names in ``directory`` durable."""
    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(handle)
    finally:
        os.close(handle)


def make_directory(directory: Path) -> None:
    """Make ``directory`` and its missing parents durably, for their owner only."""
    if directory.is_dir():
        return
    make_directory(directory.parent)
    directory.mkdir(mode=0o700, exist_ok=True)
    sync_directory(directory.parent)
