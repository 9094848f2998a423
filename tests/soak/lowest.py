"""Tests the lower bounds in pyproject.toml: ``python -m soak.lowest [PYTEST ARGUMENTS]``.

It installs a zip archive of the sources into a new environment, with each dependency at its lowest
allowed version, and runs tests against that installation. It needs PyPI.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

from acceptance.processes import REPOSITORY
from support.source_archive import without_links

TESTS = ["tests/cli", "tests/connect", "tests/dns", "tests/registry", "tests/runtime"]
TOOLS = ("dev", "bench", "bench-proxy", "soak", "image")
"""The extras that users do not install. They get whichever versions fit."""


def main() -> int:
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]
    extras = {k: v for k, v in project["optional-dependencies"].items() if k not in TOOLS}
    needed = [*project["dependencies"], *(one for each in extras.values() for one in each)]
    lowest = [one.replace(">=", "==", 1) for one in needed if not one.startswith("lictor")]
    with tempfile.TemporaryDirectory(prefix="lictor-lowest-") as name:
        directory = Path(name)
        archive = shutil.make_archive(f"{name}/lictor", "zip", without_links(directory / "source"))
        python = directory / "venv/bin/python"
        subprocess.run([sys.executable, "-m", "venv", directory / "venv"], check=True)
        install = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*install, "--no-compile", f"{archive}[dev]", *lowest], check=True)
        print("installed:", *lowest, flush=True)
        path = f"{python.parent}{os.pathsep}{os.environ['PATH']}"
        # old libraries may warn of each other
        pytest = [python, "-P", "-m", "pytest", "-q", "-p", "no:cacheprovider", "-W", "default"]
        tests = sys.argv[1:] or [*TESTS, "-n", "auto", "--dist", "loadfile", "--timeout", "300"]
        steps = [[*pytest, *tests]]
        if not sys.argv[1:]:
            steps.append([python.with_name("lictor"), "demo", "-tour"])
        return max(
            subprocess.run(
                step, cwd=REPOSITORY, env=os.environ | {"PATH": path}, check=False
            ).returncode
            != 0
            for step in steps
        )


if __name__ == "__main__":
    sys.exit(int(main()))
