"""The image of docker-compose.yml, and how it is built where no image registry can be reached.

Then the images of Python, nginx and Redis are made of Debian's packages, and the libraries are
brought along as wheels. apt and pip use their settings on this machine. The results are cached.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
import tempfile
import tomllib
import zlib
from pathlib import Path

from support.processes import REPOSITORY

from containers.shell import CommandFailed, Steps, run, words_of, works

USUAL = "python:3.14-slim"
PULL_SECONDS = 120.0

RELEASE = "bookworm"
PYTHON = "3.11"
"""Debian's release for the image made here, and the Python that it has."""

PACKAGES = (
    "python3,python3-venv,python3-pip,ca-certificates,nginx,redis-server,"
    # those of the Dockerfile, whose apt reaches nothing here
    "binutils,busybox,curl,jq,netcat-openbsd,libnftables1"
)
OWN = "lictor-compose-test/python"
MAKE_SECONDS = 600.0

WHEELS = "/wheels"

STOCK = {
    "nginx": 'EXPOSE 80\nSTOPSIGNAL SIGQUIT\nCMD ["nginx", "-g", "daemon off;"]',
    "redis": "EXPOSE 6379\nUSER redis\nWORKDIR /var/lib/redis\n"
    'CMD ["redis-server", "--protected-mode", "no"]',
    "api": "",
}
"""The stock images of examples/compose, as instructions on top of the base system."""


def from_anywhere(steps: Steps) -> dict[str, str]:
    """The build arguments for an engine that may reach a registry."""
    with steps(f"Is {USUAL} to be had?"):
        if works("docker", "pull", "--quiet", USUAL, seconds=PULL_SECONDS):
            return {}
    steps.note("no: it is made of Debian's packages")
    if os.geteuid() != 0 or shutil.which("debootstrap") is None:
        raise CommandFailed("that takes root and debootstrap")
    fetch(steps)
    return brought_along(steps)


def fetch(steps: Steps) -> None:
    """Bring the base system and the wheels into the cache."""
    _cache().mkdir(parents=True, exist_ok=True)
    if not _system().exists():
        with steps(f"Debian {RELEASE} with Python {PYTHON}, once"):
            _make_system()
    with steps("The libraries as wheels"):
        run(
            *(sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check"),
            *("--only-binary", ":all:", "--python-version", PYTHON),
            *("--constraint", REPOSITORY / "requirements.lock", "--dest", _wheels()),
            *_requirements(),
            seconds=MAKE_SECONDS,
        )


def brought_along(steps: Steps) -> dict[str, str]:
    """Load what :func:`fetch` brought; return the build arguments that make use of it."""
    with steps("The base image"):
        run(
            *("docker", "import"),
            *("-c", "ENV PATH=/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"),
            *(_system(), f"{OWN}:bare"),
            seconds=MAKE_SECONDS,
        )
        run(
            *("docker", "build", "--quiet", "--tag", OWN, "--file", "-", _wheels()),
            stdin=f"FROM {OWN}:bare\nCOPY . {WHEELS}\n",
            seconds=MAKE_SECONDS,
        )
        for name, instructions in STOCK.items():
            tag, dockerfile = f"lictor-compose-test/{name}", f"FROM {OWN}:bare\n{instructions}\n"
            run(
                "docker",
                "build",
                "--quiet",
                "--tag",
                tag,
                "-",
                stdin=dockerfile,
                seconds=MAKE_SECONDS,
            )
            os.environ[f"{name.upper()}_IMAGE"] = tag  # compose reads it
    return {"PYTHON_IMAGE": OWN, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": WHEELS}


def _cache() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "lictor-compose"


def _system() -> Path:
    return _cache() / f"{RELEASE}-{zlib.crc32(PACKAGES.encode()):08x}.tar"


def _wheels() -> Path:
    return _cache() / "wheels"


def _requirements() -> list[str]:
    """What the image's ``pip install`` needs: to build, and to run."""
    project = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())
    extras = project["project"]["optional-dependencies"]
    (names,) = re.findall(r"'\.\[(.+)]'", (REPOSITORY / "Dockerfile").read_text())
    optional = [one for name in names.split(",") for one in extras[name]]
    return [*project["build-system"]["requires"], *project["project"]["dependencies"], *optional]


def _make_system() -> None:
    with tempfile.TemporaryDirectory(prefix="lictor-compose-") as directory:
        root = Path(directory) / "root"
        run(
            *("debootstrap", "--variant=minbase", f"--include={PACKAGES}"),
            *(RELEASE, root, _mirror()),
            seconds=MAKE_SECONDS,
        )
        for name, target in (("python", "python3"), ("pip", "pip3")):
            (root / "usr/local/bin" / name).symlink_to(f"/usr/bin/{target}")
        # it is a container's only Python, as in the image that this one stands for
        (root / f"usr/lib/python{PYTHON}/EXTERNALLY-MANAGED").unlink()
        unfinished = _system().with_suffix(".part")
        run("tar", "-C", root, "-c", "-f", unfinished, ".", seconds=MAKE_SECONDS)
        unfinished.rename(_system())


def _mirror() -> str:
    """Where this machine's apt has Debian from."""
    output = run("apt-get", "indextargets", "--format", "$(REPO_URI)", seconds=30)
    for line in words_of(output):
        if line.rstrip("/").endswith("/debian"):
            return line
    raise CommandFailed("apt names no Debian mirror")
