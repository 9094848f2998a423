"""Chooses the user of a container's program, and drops root."""

from __future__ import annotations

import os
import stat
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from lictor.process.errors import Failure


class User(NamedTuple):
    """A user and its primary group."""

    uid: int
    gid: int


ROOT: Final = User(0, 0)
"""``--user root``. The image's default user is root too, but with the group of ``LICTOR``."""

LICTOR: Final = User(999, 999)
CONSUL: Final = User(100, 1000)

SETPRIV: Final = "/usr/bin/setpriv"

_SET_IDS: Final = 1 << 6 | 1 << 7
"""CAP_SETGID and CAP_SETUID."""

_FILE_ACCESS: Final = {"chown": 0, "dac_override": 1, "fowner": 3}
"""The capabilities that give root its access to files, with their numbers."""

_LOWERED: Final = ",".join(f"-{name}" for name in _FILE_ACCESS)
WITHOUT_FILE_ACCESS: Final = (SETPRIV, f"--inh-caps={_LOWERED}", f"--ambient-caps={_LOWERED}", "--")
"""The prefix that runs a command without the capabilities of a script."""


def current_user() -> User:
    """The user of this process."""
    return User(os.geteuid(), os.getegid())


def choose_user(current: User, env: Mapping[str, str], owners: Collection[int]) -> User | None:
    """The user to switch to, if any. ``owners`` own the agent's files."""
    if current.uid != 0 or "CONSUL_DISABLE_PERM_MGMT" in env:
        return None
    if current == ROOT and not env.get("CONSUL_UID"):
        return None
    uid = _id(env, "CONSUL_UID", CONSUL.uid if CONSUL.uid in owners else LICTOR.uid)
    return User(uid, _id(env, "CONSUL_GID", LICTOR.gid if uid == LICTOR.uid else CONSUL.gid))


def _id(env: Mapping[str, str], name: str, default: int) -> int:
    text = env.get(name) or str(default)
    if not (text.isascii() and text.isdigit() and int(text[:11]) < 2**31):
        raise Failure(f'==> {name} is "{text}", but must be a numeric ID.')
    return int(text)


def _capabilities(kind: str) -> int:
    return int(Path("/proc/self/status").read_text().partition(f"{kind}:")[2].split()[0], 16)


def file_access(kind: str) -> list[str]:
    """The capabilities for files in this process's set ``kind``, such as ``CapAmb``."""
    held = _capabilities(kind)
    return [name for name, number in _FILE_ACCESS.items() if held >> number & 1]


def can_switch() -> bool:
    """Whether this process has the capabilities to drop root."""
    return _capabilities("CapEff") & _SET_IDS == _SET_IDS


def require_right_to_switch() -> None:
    """Raise Failure if the container lacks the capabilities to drop root."""
    if not can_switch():
        raise Failure(
            "==> This container cannot drop root without the capabilities SETUID and SETGID. "
            f"Start it with --user {LICTOR.uid:d}:{LICTOR.gid:d}, which needs no capability."
        )


def switch_command(user: User, env: Mapping[str, str], *, is_script: bool = False) -> list[str]:
    """The prefix that runs a command as ``user``, with the groups of ``--group-add``.

    A script keeps root's access to files. As root, it would make files that its agent cannot read.
    """
    groups = ",".join(map(str, {*os.getgroups()} - {os.getegid()} | {user.gid}))
    words = [SETPRIV, f"--reuid={user.uid}", f"--regid={user.gid}", f"--groups={groups}"]
    kept = file_access("CapEff") if is_script else []
    if "CONSUL_ALLOW_PRIVILEGED_PORTS" in env:
        kept.append("net_bind_service")
    if raised := ",".join(f"+{name}" for name in kept):
        words += [f"--inh-caps={raised}", f"--ambient-caps={raised}"]
    return [*words, "--"]


def hand_over_streams(user: User) -> None:
    """Let ``user`` open ``/dev/stdout`` and its siblings, as the engine does for ``--user``."""
    for descriptor in range(3):
        with suppress(OSError):  # closed, or no CAP_CHOWN: the open descriptors work regardless
            if stat.S_ISFIFO(os.fstat(descriptor).st_mode) or os.isatty(descriptor):
                os.fchown(descriptor, user.uid, -1)
