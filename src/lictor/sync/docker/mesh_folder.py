"""The folder that the sync writes and its sidecars read, and where the engine finds it."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from lictor.connect.units.model import TABLE_FILE, TOKEN_FILE, Table
from lictor.runtime.system import SystemDisk
from lictor.sync.errors import EngineError, SyncError

from .containers import Details
from .engine import Engine
from .mesh_plan import Template

IMAGES_FILE: Final = "images.json"


class Folder:
    """The sidecars' files, in a folder below ``directory`` that other users cannot enter."""

    def __init__(self, directory: Path) -> None:
        self.path = directory.resolve() / "private/sidecars"
        self._disk = SystemDisk()

    def table(self) -> Table:
        """Read the last table that was written, which has the addresses of former containers."""
        return self._read(TABLE_FILE, Table) or Table()

    def images(self) -> dict[str, dict[str, str]]:
        """The labels of the images that an earlier process saw, by image ID."""
        return self._read(IMAGES_FILE, dict[str, dict[str, str]]) or {}

    def _read[T](self, name: str, kind: type[T]) -> T | None:
        with suppress(OSError, ValueError):
            return msgspec.json.decode(self._disk.read(self.path / name), type=kind)
        return None

    def write(self, table: Table, images: Mapping[str, object], token: str | None) -> None:
        """Replace the files that differ. Without a ``token``, the last one stays.

        Raises:
            OSError: the folder cannot be written.
        """
        encode = partial(msgspec.json.encode, order="sorted")
        files = {TABLE_FILE: encode(table), IMAGES_FILE: encode(images)}
        if token is not None or not (self.path / TOKEN_FILE).exists():
            files[TOKEN_FILE] = (token or "").encode()
        for name, content in files.items():
            with suppress(FileNotFoundError):
                if self._disk.read(self.path / name) == content:
                    continue
            self.path.mkdir(parents=True, exist_ok=True)
            self.path.parent.chmod(0o700)
            self.path.chmod(0o755)
            self._disk.write_atomic(self.path / name, content, mode=0o644)


def find_template(engine: Engine, image: str, agent_socket: Path, folder: Path) -> Template:
    """Find the sidecars' image and mounts. ``image``, the flag, may be empty. Raises SyncError."""
    own = _own_container(engine)
    if own and not image:
        id_, name = own.image, own.config.image
    else:
        name = image or "lictor"
        if (found := engine.image(name)) is None:
            raise no_image(name)
        id_ = found.id
    sockets = _on_host(agent_socket.parent.resolve(), own)
    return Template(id_, sockets, agent_socket.name, _on_host(folder, own), name)


def no_image(name: str) -> SyncError:
    """The error for an engine that lacks the image of the sidecars."""
    return SyncError(f"the engine has no image {name} for sidecars: build it, or set -image")


def _own_container(engine: Engine) -> Details | None:
    mounts = Path("/proc/self/mountinfo").read_text(errors="replace")
    match = re.search(r"/([0-9a-f]{64})/(userdata/)?hostname /etc/hostname ", mounts)
    try:
        return engine.inspect(match[1]) if match else None
    except EngineError as error:
        if error.status != 404:  # else the engine runs in the same container
            raise
        return None


def _on_host(path: Path, own: Details | None) -> str:
    if own is None:
        return str(path)
    mounts = {Path(it.destination).resolve(): it.source for it in own.mounts or () if it.source}
    for place in (path, *path.parents):
        if place in mounts:
            return str(mounts[place] / path.relative_to(place))
    raise SyncError(f"sidecars need {path}, so it must be in a volume of the sync's container")
