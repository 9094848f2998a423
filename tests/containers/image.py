"""The image of docker-compose.yml, and how it is built where no image registry can be reached.

Then the images of Python, nginx and Redis are made of Debian's packages and conda-forge's Python,
and the libraries are brought along as wheels. apt, micromamba and pip use their settings on this
machine. The results are cached.
"""

from __future__ import annotations

import os
import re
import sys
import tempfile
import tomllib
import zlib
from pathlib import Path

from support.processes import REPOSITORY

from containers import engine
from containers.shell import CommandFailed, Steps, run, words_of, works

PYTHON = "3.14"
USUAL = f"python:{PYTHON}-slim"
PULL_SECONDS = 120.0

RELEASE = "bookworm"
"""Debian's release for the image made here. Its own Python is too old."""
PYTHON_PREFIX = "/opt/python"

PACKAGES = (
    "ca-certificates,nginx,redis-server,"
    # those of the Dockerfile, whose apt reaches nothing here
    "binutils,busybox,curl,jq,netcat-openbsd,libnftables1,iptables"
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
    if os.geteuid() != 0:
        raise CommandFailed("that takes root")
    engine.fetch()
    fetch(steps)
    return brought_along(steps)


def fetch(steps: Steps) -> None:
    """Bring the base system and the wheels into the cache."""
    cache().mkdir(parents=True, exist_ok=True)
    if not system().exists():
        with steps(f"Debian {RELEASE} with Python {PYTHON}, once"):
            _make_system()
    if wheels().exists():
        return
    with steps("The libraries as wheels, once"):
        unfinished = wheels().with_suffix(".part")
        run(
            *(sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check"),
            *("--only-binary", ":all:", "--python-version", PYTHON),
            *("--constraint", REPOSITORY / "requirements.lock", "--dest", unfinished),
            *_requirements(),
            seconds=MAKE_SECONDS,
        )
        unfinished.rename(wheels())


def brought_along(steps: Steps) -> dict[str, str]:
    """Load what :func:`fetch` brought; return the build arguments that make use of it."""
    bare = f"{OWN}:{system().stem}"
    with steps("The base image"):
        if not works("docker", "image", "inspect", bare, seconds=PULL_SECONDS):
            usual = "/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin"
            path = f"ENV PATH={usual}:{PYTHON_PREFIX}/bin"
            run("docker", "import", "-c", path, system(), bare, seconds=MAKE_SECONDS)
        pip = f"COPY . {WHEELS}\nENV PIP_NO_INDEX=1 PIP_FIND_LINKS={WHEELS}"
        build(OWN, f"FROM {bare}\n{pip}", "--file=-", wheels())
        for name, instructions in STOCK.items():
            tag = os.environ[f"{name.upper()}_IMAGE"] = f"lictor-compose-test/{name}"  # for Compose
            build(tag, f"FROM {bare}\n{instructions}", "-")
    return {"PYTHON_IMAGE": OWN}


def take_usual_names() -> None:
    """Tag the images as those that they stand for, so that the manual's commands work unchanged."""
    names = {
        OWN: USUAL,
        os.environ["NGINX_IMAGE"]: "nginx:stable",
        os.environ["REDIS_IMAGE"]: "redis:7",
    }
    for own, usual in names.items():
        run("docker", "tag", own, usual, seconds=PULL_SECONDS)


def build(tag: str, dockerfile: str, *context: str | Path) -> None:
    """Build an image from the text of a Dockerfile."""
    run(
        "docker", "build", "--quiet", "--tag", tag, *context, stdin=dockerfile, seconds=MAKE_SECONDS
    )


def cache() -> Path:
    """The folder that keeps what was fetched."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "lictor-compose"


def system() -> Path:
    """The archive of the base system."""
    return cache() / f"{RELEASE}-{PYTHON}-{zlib.crc32(PACKAGES.encode()):08x}.tar"


def wheels() -> Path:
    """The folder of the libraries."""
    wanted = repr((PYTHON, _requirements(), (REPOSITORY / "requirements.lock").read_text()))
    return cache() / f"wheels-{zlib.crc32(wanted.encode()):08x}"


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
            *(engine.FETCHED / "bin/debootstrap", "--variant=minbase", f"--include={PACKAGES}"),
            *(RELEASE, root, _mirror()),
            env=os.environ | {"DEBOOTSTRAP_DIR": str(engine.FETCHED / "debootstrap")},
            seconds=MAKE_SECONDS,
        )
        run(
            *("micromamba", "create", "--yes", "--quiet", "--always-copy"),
            *("--prefix", f"{root}{PYTHON_PREFIX}", "--relocate-prefix", PYTHON_PREFIX),
            *("--override-channels", "--channel", "conda-forge", f"python={PYTHON}", "pip"),
            seconds=MAKE_SECONDS,
        )
        for name in ("python", "python3", "pip"):  # where the public image has them
            (root / "usr/local/bin" / name).symlink_to(f"{PYTHON_PREFIX}/bin/{name}")
        unfinished = system().with_suffix(".part")
        run("tar", "--one-file-system", "-C", root, "-cf", unfinished, ".", seconds=MAKE_SECONDS)
        unfinished.rename(system())


def _mirror() -> str:
    """Where this machine's apt has Debian from."""
    output = run("apt-get", "indextargets", "--format", "$(REPO_URI)", seconds=30)
    for line in words_of(output):
        if line.rstrip("/").endswith("/debian"):
            return line
    raise CommandFailed("apt names no Debian mirror")
