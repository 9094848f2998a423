"""Writes wheels.lock: the versions of requirements.lock, with the checksums of their wheels."""

import hashlib
import sys
from collections import defaultdict
from pathlib import Path
from tempfile import TemporaryDirectory

from base import MACHINES, SOURCE, WHEELS, requirements, run, wheel_options

HEADER = "# The package's wheels for amd64 and arm64. `make lock` writes this file.\n"


def main() -> None:
    """Download the wheels of each architecture, and record them."""
    hashes = defaultdict(list)
    with TemporaryDirectory() as folder:
        download = (sys.executable, "-m", "pip", "download", "--quiet", "--dest", folder)
        versions = ("--constraint", SOURCE / "requirements.lock")
        for arch in MACHINES:
            run(*download, *versions, *wheel_options(arch), *requirements())
        for wheel in sorted(Path(folder).iterdir(), key=lambda path: path.name.lower()):
            name, version, *_ = wheel.name.lower().split("-")
            digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
            hashes[f"{name.replace('_', '-')}=={version}"].append(f"--hash=sha256:{digest}")
    lines = (" ".join([pin, *options]) + "\n" for pin, options in hashes.items())
    WHEELS.write_text(HEADER + "".join(lines))


if __name__ == "__main__":
    main()
