"""Builds this tree's package and archive, and the package of an invented next release."""

import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from support.processes import REPOSITORY
from support.source_archive import without_links

from lictor import __version__
from lictor.registry.model.format_version import FORMAT_VERSION
from lictor.registry.rpc.versions import FORMATS

NEXT_VERSION = "99.0.0"
NEXT_FORMAT = FORMAT_VERSION + 1
PATCHES = {
    "src/lictor/__init__.py": (f'"{__version__}"', f'"{NEXT_VERSION}"'),
    "registry/model/format_version.py": (
        "\nFORMAT_VERSION:",
        f"\nADDITIONS[{NEXT_FORMAT}] = Additions()\nFORMAT_VERSION:",
    ),
    "registry/rpc/versions.py": (
        "\nVERSIONS:",
        f"\nFORMATS[{max(FORMATS) + 1}] = {NEXT_FORMAT}\nVERSIONS:",
    ),
}


@dataclass(frozen=True)
class Packages:
    folder: Path

    @property
    def archive(self):
        return self.folder / f"lictor_{__version__}_linux_amd64.tar.gz"

    def deb(self, version=__version__):
        return self.folder / f"lictor_{version}_amd64.deb"

    def built_deb(self):
        """This tree's package, built if the folder lacks it."""
        if not self.deb().exists():
            self.build_from(REPOSITORY, "--only=deb", "--fast")
        return self.deb()

    def build(self):
        """Build those that the folder lacks."""
        if not (self.deb().exists() and self.archive.exists()):
            self.build_from(REPOSITORY, "--only=deb", "--only=archive")
        if not self.deb(NEXT_VERSION).exists():
            with tempfile.TemporaryDirectory() as folder:
                self.build_from(next_release(Path(folder)), "--only=deb", "--fast")
        for path in (self.deb(), self.archive):
            print(f"{path.name}: {path.stat().st_size / 1e6:.0f} MB")

    def build_from(self, tree, *flags):
        command = [sys.executable, tree / "deploy/package", "--output", self.folder, *flags]
        subprocess.run(command, check=True)


def next_release(tree):
    """Make ``tree`` a copy of the sources with a higher version, format and RPC version."""
    without_links(tree)
    for folder in ("deploy/package", "docs"):
        shutil.copytree(REPOSITORY / folder, tree / folder)
    shutil.copy(REPOSITORY / "CHANGES.md", tree)
    for name, (old, new) in PATCHES.items():
        text = (tree / name).read_text()
        assert text.count(old) == 1, name
        (tree / name).write_text(text.replace(old, new))
    return tree
