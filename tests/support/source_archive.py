"""A copy of the sources as an unpacked zip archive has them: links are small text files."""

import shutil
from pathlib import Path

from support.processes import REPOSITORY

PACKAGES = ("cli", "connect", "dns", "raft", "registry")


def without_links(target: Path) -> Path:
    """Copy what a build needs to ``target``, and return it."""
    built = shutil.ignore_patterns("__pycache__", "*.egg-info", "build", "dist")
    for folder in (*PACKAGES, "src", "deploy/python-client"):
        shutil.copytree(REPOSITORY / folder, target / folder, symlinks=True, ignore=built)
    for name in ("pyproject.toml", "setup.py", "README.md", "LICENSE"):
        shutil.copy(REPOSITORY / name, target)
    for link in (target / "src/lictor" / name for name in PACKAGES):
        link.unlink()
        link.write_text(f"../../{link.name}")
    return target
