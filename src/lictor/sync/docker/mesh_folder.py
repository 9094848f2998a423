"""What the sync remembers across its restarts, and the name that its folder gives it."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from lictor.connect.units.control import private_folder
from lictor.connect.units.model import TABLE_FILE, Table
from lictor.runtime.system import SystemDisk
from lictor.sync.errors import EngineError

from .engine import Engine

IMAGES_FILE: Final = "images.json"


class Folder:
    """The sync's files, in a folder below ``data_dir`` that other users cannot enter."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir.resolve()
        self.path = self._data_dir / "private/sidecars"
        """Where 0.6.0 kept the files. Its sidecars read the table until they are removed."""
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

    def write(self, table: Table, images: Mapping[str, object]) -> None:
        """Replace the files that differ. Raises OSError."""
        encode = partial(msgspec.json.encode, order="sorted")
        for name, content in {TABLE_FILE: encode(table), IMAGES_FILE: encode(images)}.items():
            with suppress(FileNotFoundError):
                if self._disk.read(self.path / name) == content:
                    continue
            private_folder(self._data_dir)
            self.path.mkdir(exist_ok=True)
            self._disk.write_atomic(self.path / name, content, mode=0o644)


class Home(NamedTuple):
    """Where a sync runs. ``owner`` tells it from the other syncs of the host."""

    owner: str
    is_container: bool


def find_home(engine: Engine, folder: Path) -> Home:
    """Name the sync after the host's path of ``folder``. Raises EngineError.

    The instances carry that name, so it must outlast the sync's container and its release.
    """
    mount_table = Path("/proc/self/mountinfo").read_text(errors="replace")
    match = re.search(r"/([0-9a-f]{64})/(userdata/)?hostname /etc/hostname ", mount_table)
    try:
        details = engine.inspect(match[1]) if match else None
    except EngineError as error:
        if error.status != 404:  # else the engine runs in the same container
            raise
        details = None
    if match is None or details is None:
        return Home(_digest(str(folder)), is_container=False)
    mounts = {
        Path(mount.destination).resolve(): mount.source
        for mount in details.mounts or ()
        if mount.source
    }
    for place in (folder, *folder.parents):
        if place in mounts:
            return Home(_digest(str(mounts[place] / folder.relative_to(place))), is_container=True)
    return Home(_digest(f"{match[1]}:{folder}"), is_container=True)


def _digest(path: str) -> str:
    return hashlib.sha256(msgspec.json.encode(path)).hexdigest()[:16]
