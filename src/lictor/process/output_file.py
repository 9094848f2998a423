"""Checks of a file that the user has named for output, so that a wrong name destroys nothing."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable
from pathlib import Path
from typing import Final

from lictor.runtime.os_text import os_reason

from .errors import Failure

START_BYTES: Final = 64 * 1024
"""How much of an existing file is read to tell what it holds."""

MAX_LINKS: Final = 40
"""Source: ``MAXSYMLINKS`` of Linux."""


def regular_target(name: str) -> Path:
    """The path at which a rename puts a file under ``name``, which may be a symbolic link.

    Raises:
        Failure: ``name`` leads to something that a rename would destroy, or would bypass.
    """
    if name.endswith(os.sep):
        raise Failure(f"Error: {name} names a directory; name a file instead")
    path = Path(name)
    try:
        for _ in range(MAX_LINKS):
            status = path.lstat()
            if stat.S_ISREG(status.st_mode):
                return path
            if not stat.S_ISLNK(status.st_mode) or _is_open_descriptor(path):
                raise Failure(f"Error: {name} is not a regular file; name a file instead")
            if status.st_uid not in {0, os.geteuid()}:  # that user would choose what is replaced
                raise Failure(f"Error: {path} is another user's symbolic link; name a file instead")
            path = path.parent / path.readlink()
    except FileNotFoundError:
        return path
    except OSError as error:
        raise Failure(f"Error checking {name}: {os_reason(error)}") from error
    raise Failure(f"Error: {name} leads through too many symbolic links")


def _is_open_descriptor(link: Path) -> bool:
    """Whether ``link`` is one like ``/proc/self/fd/1``, to which ``/dev/stdout`` leads."""
    return link.parent.resolve().is_relative_to("/proc")


def present_start(path: Path) -> bytes:
    """The first bytes of ``path``; none unless it is a regular file. Raises Failure."""
    try:
        if not path.is_file():
            return b""
        with path.open("rb") as file:
            return file.read(START_BYTES)
    except OSError as error:
        raise Failure(f"Error checking what {path} holds: {os_reason(error)}") from error


def require_replaceable(name: str, kind: str, is_kind: Callable[[bytes], object]) -> None:
    """Raise Failure if a write to ``name`` would destroy anything but an earlier ``kind``.

    ``is_kind`` gets the first bytes of a file that is not empty.
    """
    if name == "-":
        raise Failure(f"Error: a {kind} is not written to standard output; name a file instead")
    if (start := present_start(Path(name))) and not is_kind(start):
        raise Failure(
            f"Error: {name} exists and is not a {kind}, so it was not replaced",
            "Choose another name, or move that file away.",
        )
