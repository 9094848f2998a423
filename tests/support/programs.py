"""Third-party programs that tests run: installed, or fetched by ``get_peers.sh``."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path
from typing import Final

from support import processes

FETCHED: Final = processes.peers() / "root"
"""Where get_peers.sh unpacks the distribution's packages."""

FOLDERS: Final = ("/usr/sbin", FETCHED / "usr/bin", FETCHED / "usr/sbin")
PATH: Final = os.pathsep.join(
    map(str, (os.environ.get("PATH", ""), *FOLDERS, processes.peers() / "tools/bin"))
)

CHROMIUM: Final = shutil.which("chromium") or shutil.which("chromium-browser")
AXE: Final = processes.REPOSITORY / "tests/registry/ui/node_modules/axe-core/axe.min.js"
FAKETIME: Final = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
POSTGRESQL: Final = next(
    (each.parent for each in Path("/usr/lib/postgresql").glob("*/bin/postgres")), None
)
"""The folder of its programs."""
ARM64_BINFMT: Final = Path("/usr/lib/binfmt.d/qemu-aarch64.conf")
ARM64_ROOT: Final = Path("/usr/aarch64-linux-gnu")
"""qemu's rule for ARM64 programs, and the folder of their system libraries."""


def find(name: str) -> str | None:
    """Where the program is; ``None`` where it is not."""
    return shutil.which(name, path=PATH)


def environment(path: str) -> dict[str, str]:
    """What the program at ``path`` needs to find its libraries."""
    if not path.startswith(str(FETCHED)):
        return dict(os.environ)
    libraries = sorted({str(found.parent) for found in FETCHED.rglob("*.so*")})
    return {**os.environ, "LD_LIBRARY_PATH": os.pathsep.join(libraries)}


def compose() -> list[str] | None:
    """The command of Docker Compose, as Docker's plugin or on its own."""
    plugin = ["docker", "compose"]
    if shutil.which("docker"):
        done = subprocess.run([*plugin, "version"], capture_output=True, timeout=30, check=False)
        if done.returncode == 0:
            return plugin
    alone = find("docker-compose")
    return [alone] if alone else None
