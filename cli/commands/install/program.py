"""Finds the path by which the units start Lictor, and checks that they can."""

from __future__ import annotations

import os
import re
import stat
import sys
from collections.abc import Callable
from pathlib import Path

import lictor
from lictor.daemon.installation import LINKS
from lictor.process.errors import Failure

from .layout import is_hidden


def stable_program() -> Path:
    """This program, by a link that outlasts its version if there is one. Raises Failure."""
    prefix = Path(sys.prefix)
    candidates = (Path(sys.argv[0]), prefix / "bin/lictor", prefix.parent / "bin/lictor")
    own = next((it.resolve() for it in candidates if it.name == "lictor" and it.is_file()), None)
    if own is None:
        raise Failure("Error: run this command through the installed program `lictor`")
    program = next((link for link in LINKS if link.resolve() == own), own)
    for path in (own, Path(sys.executable).resolve(), Path(lictor.__file__).resolve()):
        if reason := obstacle(path, Path.stat):
            raise Failure(
                f"Error: the units cannot run {path}: {reason}",
                "As root and with umask 022, unpack the archive or create the virtual environment "
                "in /opt/lictor. Then run this command from there.",
            )
    if not re.fullmatch(r"[\w/.+~@-]+", str(program)):
        raise Failure(
            f"Error: a unit cannot name {program}", f"Make {LINKS[-1]} a symbolic link to it."
        )
    return program


def obstacle(path: Path, status_of: Callable[[Path], os.stat_result]) -> str:
    """Why the units cannot use the file at the real path ``path``; empty if they can."""
    if is_hidden(path):
        return "they see neither home directories nor temporary ones"
    for part in (*reversed(path.parents), path):
        status = status_of(part)
        if not status.st_mode & (stat.S_IROTH if part == path else stat.S_IXOTH):
            return f"their users may not read {part}"
        is_shared = status.st_mode & (stat.S_IWOTH | (stat.S_IWGRP if status.st_gid else 0))
        if status.st_uid or is_shared:
            return f"some of their steps run as root, and another user may change {part}"
    return ""
