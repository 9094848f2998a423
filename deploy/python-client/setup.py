"""Builds the wheel ``lictor-client`` from the repository's ``src/lictor``.

pip deletes a file with either of two distributions that own it, so this wheel has nothing in
``site-packages/lictor/``. It installs:

    lictor_client/lictor/   the client and the modules that it imports, unchanged
    lictor.py               ``loader.py``, which Python ignores beside the folder ``lictor/``
    lictor_client.pth       shows the first to type checkers, which do not run the loader
"""

import shutil
from pathlib import Path
from runpy import run_path

from setuptools import setup
from setuptools.command.build_py import build_py

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parents[1]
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


class CopyClient(build_py):
    """Lays out the wheel."""

    def run(self) -> None:
        """Copy the files."""
        if self.editable_mode:
            raise SystemExit("lictor-client cannot be editable: use `pip install -e .` at the top")
        build = Path(self.build_lib)
        home = build / "lictor_client"
        if home.exists():  # an earlier build may have modules that are gone
            shutil.rmtree(home)
        for source in (*(PACKAGE / name for name in SHARED), *PACKAGE.glob("client/**/*.py")):
            target = home / source.relative_to(PACKAGE.parent)
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, target)
        shutil.copy(REPOSITORY / "LICENSE", home)
        shutil.copy(HERE / "loader.py", build / "lictor.py")
        (build / "lictor_client.pth").write_text(f"{home.name}\n")


setup(
    version=run_path(str(PACKAGE / "__init__.py"))["__version__"],
    py_modules=["lictor"],
    cmdclass={"build_py": CopyClient},
)
