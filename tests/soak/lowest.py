"""Tests the lower bounds in pyproject.toml: ``python -m soak.lowest [--venv DIR] [TEST...]``.

It installs a zip archive of the sources into a new environment, with each dependency at its lowest
allowed version, and runs quick tests and the demo's tour against it. It needs PyPI.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from support.processes import REPOSITORY
from support.source_archive import without_links

TESTS = [
    f"tests/{name}"
    for name in (
        "cli",
        "client",
        "connect",
        "daemon",
        "dns",
        "process",
        "registry",
        "run",
        "runtime",
        "sync",
    )
]
BROWSER_TESTS = "tests/registry/ui"
NEEDS_SCHEMATHESIS = "tests/registry/http/docs/test_openapi.py::test_the_document_is_valid_openapi"
OWN_EXTRAS = ("dev", "bench", "bench-proxy", "soak", "image", "test-uwsgi")
"""The extras that users do not install."""

UNUSED_TOOLS = {
    "celery",
    "flask",
    "import-linter",
    "lictor",
    "mypy",
    "playwright",
    "ruff",
    "schemathesis",
}
"""Development tools that these tests do without. Some need newer libraries than Lictor does."""


def requirements() -> list[str]:
    """What users install, each at its lower bound, and the test tools at any version."""
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    optional = [one for name, each in extras.items() if name not in OWN_EXTRAS for one in each]
    tools = [one for one in extras["dev"] if re.match(r"[\w-]+", one)[0] not in UNUSED_TOOLS]
    return [*(one.replace(">=", "==", 1) for one in [*project["dependencies"], *optional]), *tools]


def install(venv: Path, scratch: Path) -> None:
    archive = shutil.make_archive(f"{scratch}/lictor", "zip", without_links(scratch / "source"))
    subprocess.run([sys.executable, "-m", "venv", venv], check=True)
    pip = [venv / "bin/pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
    subprocess.run([*pip, archive, *requirements()], check=True)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--venv", type=Path, help="keep the environment here, or reuse it")
    parser.add_argument("tests", nargs="*", help="run only these, and not the tour")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="lictor-lowest-") as scratch:
        venv = (options.venv or Path(scratch, "venv")).absolute()
        if not (venv / "bin/lictor").exists():
            install(venv, Path(scratch))
        # old libraries may warn of each other
        pytest = [venv / "bin/pytest", "-q", "-p", "no:cacheprovider", "-W", "default"]
        everything = [*pytest, *TESTS, "--timeout", "300"]
        everything += ["--pass=quick", "--ignore", BROWSER_TESTS, "--deselect", NEEDS_SCHEMATHESIS]
        tour = [venv / "bin/lictor", "demo", "-tour"]
        variables = os.environ | {"PATH": f"{venv}/bin{os.pathsep}{os.environ['PATH']}"}
        codes = [
            subprocess.run(step, cwd=REPOSITORY, env=variables, check=False).returncode
            for step in ([[*pytest, *options.tests]] if options.tests else [everything, tour])
        ]
    return int(any(codes))


if __name__ == "__main__":
    sys.exit(main())
