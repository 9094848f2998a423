"""Unix socket files: removal of stale ones, ownership and permissions."""

from __future__ import annotations

import errno
import grp
import os
import pwd
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import structlog

from lictor.registry.config import InvalidConfig, Listen
from lictor.registry.config.sections import UnixSockets

from .listeners import listener_errors

log = structlog.get_logger("agent")


def remove_stale_socket(path: Path) -> None:
    """Remove what a previous run left at ``path``. Raises OSError for a file with content."""
    if not path.is_symlink() and path.is_file() and path.stat().st_size:
        raise FileExistsError(errno.EEXIST, "a file that is not a socket has this path")
    if path.exists() or path.is_symlink():
        log.warning("replacing socket", path=str(path))
        path.unlink()


async def open_like(
    listeners: Sequence[Listen], name: str, serve: Callable[[str], Awaitable[None]]
) -> None:
    """Serve the socket ``name``: to all users only if they can reach one of ``listeners`` too.

    Raises:
        OSError: it cannot be bound.
    """
    path = Path.cwd() / name
    with listener_errors("the agent's socket", Listen(str(path), 0)):
        remove_stale_socket(path)
        await serve(str(path))
        path.chmod(0o600 if all(each.is_unix for each in listeners) else 0o666)


def set_permissions(path: Path, rules: UnixSockets) -> None:
    """Set the owner, group and mode of the socket at ``path`` from ``rules``.

    Raises:
        InvalidConfig: the user or group is unknown, or the mode is not octal.
        OSError: this process lacks the permission.
    """
    owner, group, mode = permissions(rules)
    os.chown(path, owner, group)
    if mode is not None:
        path.chmod(mode)


def permissions(rules: UnixSockets) -> tuple[int, int, int | None]:
    """The user and group IDs (-1 if unset) and the mode. Raises InvalidConfig."""
    owner = _number(rules.user, lambda name: pwd.getpwnam(name).pw_uid)
    group = _number(rules.group, lambda name: grp.getgrnam(name).gr_gid)
    if owner is None:
        raise _refused(f'user is "{rules.user}", which this host does not know')
    if group is None:
        raise _refused(f'group is "{rules.group}", which this host does not know')
    try:
        return owner, group, int(rules.mode, 8) if rules.mode else None
    except ValueError as error:
        raise _refused(f'mode is "{rules.mode}"; use octal digits, such as "0660"') from error


def _number(text: str, look_up: Callable[[str], int]) -> int | None:
    """The numeric ID for ``text``: -1 if it is empty, ``None`` for an unknown name."""
    if not text:
        return -1
    if text.isascii() and text.isdigit():
        return int(text)
    try:
        return look_up(text)
    except KeyError:
        return None


def _refused(reason: str) -> InvalidConfig:
    return InvalidConfig(f"unix_sockets.{reason}")
