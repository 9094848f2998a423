"""Builds the two wheels, and installs them into new environments without a network."""

import os
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

CLIENT = "deploy/python-client"


def call(*command, **options) -> str:
    """The output of a command that must succeed, and that does not see the tests' modules."""
    options.setdefault("env", {k: v for k, v in os.environ.items() if k != "PYTHONPATH"})
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=900, check=False, **options
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def build(project: Path) -> Path:
    """The wheel of ``project``, which is in a copy of the sources."""
    script = "from setuptools import build_meta; build_meta.build_wheel('dist')"
    call(sys.executable, "-P", "-c", script, cwd=project)
    (wheel,) = project.glob("dist/*.whl")
    return wheel


class Environment:
    """A new virtual environment without Lictor, which borrows all other libraries from this one."""

    def __init__(self, folder: Path):
        venv.create(folder, symlinks=True)
        self.folder = folder
        self.python = folder / "bin/python"
        (self.packages,) = folder.glob("lib/*/site-packages")
        self.borrowed = folder / "borrowed"
        self.borrowed.mkdir()
        for path in Path(sysconfig.get_path("purelib")).iterdir():
            if "lictor" not in path.name:
                (self.borrowed / path.name).symlink_to(path)
        (self.packages / "borrowed.pth").write_text(f"{self.borrowed}\n")

    def run(self, *words) -> str:
        return call(self.python, "-P", *words, cwd=self.folder)

    def install(self, *words):
        self.run("-m", "pip", "install", "--no-index", "--no-deps", "--no-compile", *words)

    def hide_plugins(self):
        """Keep pytest from loading those of the borrowed libraries."""
        for file in self.borrowed.glob("*.dist-info/entry_points.txt"):
            file.parent.unlink()

    def remove(self, name: str):
        self.run("-m", "pip", "uninstall", "--yes", name)
