"""The folder that the sync writes and its sidecars read, and where the engine finds it."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path

import msgspec

from lictor.runtime.system import SystemDisk
from lictor.sync.errors import EngineError, SyncError

from .containers import Details
from .engine import Engine
from .mesh_plan import Template
from .sidecar_settings import TABLE_FILE, TOKEN_FILE, Table


class Folder:
    """Below ``directory``, which keeps the host's other users out."""

    def __init__(self, directory: Path) -> None:
        self.path = directory.resolve() / "private/sidecars"
        self._disk = SystemDisk()

    def table(self) -> Table:
        """The last one, also of an earlier process."""
        try:
            return msgspec.json.decode(self._disk.read(self.path / TABLE_FILE), type=Table)
        except (OSError, ValueError):  # it only adds the addresses of former containers
            return Table()

    def write(self, table: Table, token: str) -> None:
        """Replace the files that differ. Raises SyncError."""
        files = {TABLE_FILE: msgspec.json.encode(table, order="sorted"), TOKEN_FILE: token.encode()}
        try:
            for name, content in files.items():
                with suppress(FileNotFoundError):
                    if self._disk.read(self.path / name) == content:
                        continue
                self.path.mkdir(parents=True, exist_ok=True)
                self.path.parent.chmod(0o700)
                self.path.chmod(0o755)
                self._disk.write_atomic(self.path / name, content, mode=0o644)
        except OSError as error:
            raise SyncError(f"cannot write to -data-dir: {error}") from error


def find_template(engine: Engine, image: str, agent_socket: Path, folder: Path) -> Template:
    """Raises SyncError, of which only EngineError is worth a retry."""
    own = _own_container(engine)
    image = image or (own.image if own else "lictor")
    if (found := engine.image(image)) is None:
        raise SyncError(f"the engine has no image {image} for sidecars: build it, or set -image")
    sockets = _on_host(agent_socket.parent.resolve(), own)
    return Template(found.id, sockets, agent_socket.name, _on_host(folder, own))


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
