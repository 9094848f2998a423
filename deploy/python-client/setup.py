"""Builds the wheel ``lictor-client`` from the repository's ``src/lictor``.

pip deletes a file with either of two distributions that own it, so this wheel has nothing in
``site-packages/lictor/``. It installs:

    lictor_client/lictor/   the client and the modules that it imports, unchanged
    lictor.py               ``loader.py``, which Python ignores beside the folder ``lictor/``
    lictor_client.pth       shows the first to type checkers, which do not run the loader

An editable install only puts ``src`` on the import path.
"""

import os
import shutil
from pathlib import Path
from runpy import run_path
from tempfile import TemporaryDirectory

from setuptools import setup
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE if (HERE / "PKG-INFO").exists() else HERE.parents[1]  # an sdist has its own copy
PACKAGE = REPOSITORY / "src/lictor"

SHARED = (
    "__init__.py",
    "error_classifier.py",
    "error_codes.py",
    "phrases.py",
    "plurals.py",
    "py.typed",
    "runtime/__init__.py",
    "runtime/backoff.py",
    "runtime/credentials.py",
    "runtime/decoding.py",
    "runtime/os_text.py",
    "runtime/text.py",
    "runtime/tls_context.py",
    "runtime/watchdog.py",
)
"""What the client needs from outside its own folder."""


def copy_sources(folder: Path) -> None:
    """Copy the client's modules to ``folder/lictor``."""
    for source in (*(PACKAGE / name for name in SHARED), *PACKAGE.glob("client/**/*.py")):
        target = folder / source.relative_to(PACKAGE.parent)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, target)


class Wheel(build_py):
    """Lays out the wheel."""

    def run(self) -> None:
        """Copy the files."""
        build = Path(self.build_lib)
        home = build / "lictor_client"
        copy_sources(home)
        shutil.copy(REPOSITORY / "LICENSE", home)
        shutil.copy(HERE / "loader.py", build / "lictor.py")
        (build / "lictor_client.pth").write_text(f"{home.name}\n")


class SourceDistribution(sdist):
    """Lays out the sdist, from which ``uv build`` and ``python -m build`` make the wheel."""

    def make_release_tree(self, base_dir: str, _files: list[str]) -> None:
        """Copy the files."""
        super().make_release_tree(base_dir, ["loader.py", "pyproject.toml", "setup.py"])
        copy_sources(Path(base_dir, "src"))
        shutil.copy(REPOSITORY / "LICENSE", base_dir)


# setuptools packs all that is in its build folder, and never removes an earlier release from it.
with TemporaryDirectory() as scratch:
    setup(
        version=run_path(str(PACKAGE / "__init__.py"))["__version__"],
        py_modules=["lictor"],
        package_dir={"": os.path.relpath(PACKAGE.parent, HERE)},
        cmdclass={"build_py": Wheel, "sdist": SourceDistribution},
        options={"build": {"build_base": scratch}, "egg_info": {"egg_base": "."}},
    )
