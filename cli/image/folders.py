"""The image's folders, and their owners."""

from __future__ import annotations

import os
import re
import tempfile
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from lictor.process.errors import Failure
from lictor.process.terminal import echo
from lictor.runtime.os_text import os_reason

from .mounts import Mounts, Storage
from .users import CONSUL, LICTOR, User

READ: Final = os.R_OK | os.X_OK
WRITE: Final = READ | os.W_OK

NODE_ID: Final = "node-id"
"""Every data directory that an agent has used has this file."""

PROGRAMS: Final = "usr/local/libexec/lictor"
"""The folder with the real command. Only the replacement for Consul's image has ``consul`` too."""

_SYSTEM: Final = ("/dev", "/etc", "/root", "/usr")

_WORD: Final = re.compile(r"""[^\s=@;&|<>()"']+""")
_NO_PATH: Final = re.compile(
    r"/.*|\./?|\.\.(/.*)?"
    r"|s?bin|boot|consul|data|dev|etc|home|lib|media|mnt|opt|proc|root|run|srv|sys|tmp|usr|var"
)
"""Words that say nothing about the working directory, such as the ``consul`` of a script."""


def owner_of(path: Path) -> int | None:
    """The owner's ID; ``None`` if ``path`` is missing or out of reach."""
    try:
        return path.stat().st_uid
    except OSError, ValueError:  # a setting may have a null character
        return None


def has_data(folder: Path) -> bool:
    """Whether an agent has used ``folder``."""
    return owner_of(folder / NODE_ID) is not None


class Folders:
    """The folders of an image whose file system starts at ``root``."""

    def __init__(self, root: Path, env: Mapping[str, str], mounts: Mounts) -> None:
        self.root = root
        self.mounts = mounts
        self.home = root / "data"
        self.data = Path(env.get("CONSUL_DATA_DIR") or root / "consul/data")
        self.config = Path(env.get("CONSUL_CONFIG_DIR") or root / "consul/config")
        self.local_config = self.config / "local.json"
        """The file of ``CONSUL_LOCAL_CONFIG``. It moves if the folder cannot take it."""
        self.replaces_consul = (root / PROGRAMS / "consul").exists()
        """Whether the image was built with ``REPLACE_CONSUL``."""
        self._consul = root / "consul"
        self._has_left_home = False

    def choose_working_directory(self, texts: Iterable[str]) -> None:
        """Leave ``/data`` for ``/``, where Consul's image starts, if ``texts`` name paths there.

        One path that exists in ``/data`` prevents that, or undoes it.
        """
        if not self.replaces_consul or not (self._has_left_home or Path.cwd() == self.home):
            return
        paths = [it for text in texts for it in _WORD.findall(text) if not _NO_PATH.fullmatch(it)]

        def has_any(folder: Path) -> bool:
            return any(owner_of(folder / path) is not None for path in paths)

        leaves = has_any(self.root) and not has_any(self.home)
        if leaves != self._has_left_home:  # root without capabilities cannot enter /data
            os.chdir(self.root if leaves else self.home)
        self._has_left_home = leaves

    def owners(self, data: Path) -> set[int]:
        """Who has stored ``data``; failing that, who owns the folder and the configuration."""
        stored = owner_of(data / NODE_ID)
        if stored is not None and stored in {LICTOR.uid, CONSUL.uid}:
            return {stored}
        files = [Path(top, name) for top, _, names in os.walk(self.config) for name in names]
        return {uid for path in (data, self.config, *files) if (uid := owner_of(path)) is not None}

    def save_local_config(self, text: str) -> None:
        """Write ``local.json``, or else a temporary file.

        Raises Failure if neither works, since the text may be what turns ACLs on.
        """
        content = os.fsencode(f"{text}\n")
        with suppress(OSError):  # the write reports it
            if self.local_config.read_bytes() == content:
                return
        try:
            with os.fdopen(self._open_local_config(), "wb") as file:
                file.write(content)
        except OSError as error:
            raise Failure(
                f"==> User {os.geteuid()} cannot save CONSUL_LOCAL_CONFIG as {self.local_config}: "
                f"{os_reason(error)}. Make the folder writable, or move the settings to a file."
            ) from error

    def _open_local_config(self) -> int:
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW
        try:
            return os.open(self.local_config, flags, 0o600)
        except OSError as error:
            descriptor, name = tempfile.mkstemp(prefix="local-", suffix=".json")
            cause = f"Cannot write {self.local_config}: {os_reason(error)}"
            echo(f"==> {cause}. CONSUL_LOCAL_CONFIG is saved as {name}.", err=True)
            self.local_config = Path(name)
            return descriptor

    def take_over(self, folder: Path, user: User, access: int) -> None:
        """Give ``user`` the folder itself, unless it has ``access`` already."""
        folder = folder.resolve()
        try:
            if not self._may_take(folder):
                return
            folder.mkdir(parents=True, exist_ok=True)
            status = folder.stat()
            shift = 6 if status.st_uid == user.uid else 3 if status.st_gid == user.gid else 0
            if status.st_mode >> shift & access != access:
                os.lchown(folder, *user)
        except OSError as error:  # some file systems grant access regardless of the owner
            echo(f"==> Cannot give {folder} to user {user.uid}: {os_reason(error)}", err=True)

    def take_over_data(self, folder: Path, user: User) -> None:
        """Give ``user`` a data directory, and what an agent of another user has stored in it."""
        folder = folder.resolve()
        self.take_over(folder, user, WRITE)
        former = owner_of(folder / NODE_ID)
        if former in {None, user.uid} or not self._may_take(folder):
            return
        for top, inner, files, descriptor in os.fwalk(folder):
            inner[:] = [name for name in inner if Path(top, name) not in self.mounts.points]
            for name in (*inner, *files):
                if (path := Path(top, name)) == folder / NODE_ID or path in self.mounts.points:
                    continue
                if os.lstat(name, dir_fd=descriptor).st_uid == former:
                    os.chown(name, *user, dir_fd=descriptor, follow_symlinks=False)
        os.lchown(folder / NODE_ID, *user)  # last, so that an interrupted run is repeated

    def _may_take(self, folder: Path) -> bool:
        """A setting or a link, which the agent can write, must not gain it the system's files."""
        if folder.is_relative_to(self._consul) or self.mounts.storage(folder) > Storage.CONTAINER:
            return True
        if any(map(folder.is_relative_to, _SYSTEM)):
            return False
        return not (folder.exists() and any(folder.iterdir()))


def require_writable(folder: Path) -> None:
    """Raise Failure if this process cannot keep its data in ``folder``."""
    node_id = folder.absolute() / NODE_ID
    nearest = next(path for path in node_id.parents if owner_of(path) is not None)
    for path in (nearest, node_id):
        if (owner := owner_of(path)) is not None and not os.access(path, os.W_OK):
            raise Failure(
                f"==> The agent runs as user {os.geteuid()} and cannot write to {path}, which "
                f"belongs to user {owner}. Mount a folder that it can write to at {folder}, or "
                f"start the container with --user {owner:d}."
            )
