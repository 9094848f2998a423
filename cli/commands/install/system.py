"""Runs the system's programs, and writes files with their owners. Functions raise OSError."""

from __future__ import annotations

import errno
import grp
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from time import time  # noqa: TID251 - a command has no Runtime
from typing import Final

from lictor import shell
from lictor.process.errors import Failure
from lictor.process.files import saving, sync_tree
from lictor.runtime.directories import sync_directory

from .facts import Unit

PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""That of systemd. The one that ``su`` leaves has no ``useradd``."""
LOG_LINES: Final = 15


def run(*words: str) -> str:
    """The output of a program. Raises Failure if it fails."""
    done = subprocess.run(  # noqa: S603
        words,
        env={"PATH": PATH, "LC_ALL": "C.UTF-8"},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )
    if done.returncode:
        raise Failure(f"Error: `{shell.join(words)}` failed", *done.stderr.splitlines())
    return done.stdout


def unit_state(name: str) -> Unit:
    """The state of a unit, which may not exist."""
    properties = "--property=ActiveState,UnitFileState,LoadState,MainPID,NeedDaemonReload"
    found = set(run("systemctl", "show", properties, name).split())
    return Unit(
        is_active=not found.isdisjoint({"ActiveState=active", "ActiveState=reloading"}),
        is_enabled="UnitFileState=enabled" in found,
        is_masked="LoadState=masked" in found,
        has_process="MainPID=0" not in found,
        needs_reload="NeedDaemonReload=yes" in found,
    )


def start(unit: str) -> None:
    """Start or restart ``unit``, and wait until it serves. Raises Failure with its log."""
    began = time()
    try:
        run("systemctl", "restart", unit)
    except Failure as error:
        raise unit_failure(f"Error: {unit} did not start", unit, since=began) from error


def unit_failure(message: str, unit: str, *, since: float = 0.0) -> Failure:
    """An error with the end of the log of ``unit``."""
    flags = (f"--unit={unit}", f"--since=@{int(since)}", "--output=cat", f"--lines={LOG_LINES}")
    newest_first = run("journalctl", "--quiet", "--reverse", *flags).splitlines()
    lines = (f"  {line}" for line in reversed(newest_first))
    return Failure(message, *lines, "Correct the cause, and run this command again.")


def make_directory(path: Path, mode: int, owner: str, group: str) -> None:
    """Create ``path`` and its parents."""
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    path.chmod(mode)
    shutil.chown(path, owner, group)
    sync_directory(path.parent)


def write(path: Path, content: bytes, mode: int, group: str = "root") -> None:
    """Write a file atomically, and create its parents."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with saving(path, mode=mode) as file:
        os.fchown(file.fileno(), -1, grp.getgrnam(group).gr_gid)
        file.write(content)


def remove(path: Path) -> None:
    """Remove a file or a tree, if it exists."""
    if path.is_dir():
        shutil.rmtree(path)
    elif path.exists():
        path.unlink()
    else:
        return
    sync_directory(path.parent)


def move_tree(source: Path, target: Path) -> None:
    """Move a directory. As long as ``source`` exists, it is whole."""
    source = source.resolve()
    try:
        source.rename(target)
    except OSError as error:
        if error.errno not in {errno.EXDEV, errno.EBUSY, errno.ENOTEMPTY, errno.ENOTDIR}:
            raise
        shutil.copytree(source, target, symlinks=True, dirs_exist_ok=True)
        sync_tree(target)
        sync_directory(target.parent)
        remove(source.rename(source.with_name(f".{source.name}.moved")))
    sync_directory(target.parent)


@contextmanager
def as_owner_of(directory: Path) -> Iterator[None]:
    """Act as the owner of ``directory``, so that a link in it cannot redirect root's writes."""
    status, uid, gid = directory.stat(), os.geteuid(), os.getegid()
    os.setegid(status.st_gid)
    os.seteuid(status.st_uid)
    try:
        yield
    finally:
        os.seteuid(uid)
        os.setegid(gid)
