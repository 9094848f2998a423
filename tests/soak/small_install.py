"""Installs ``lictor-client`` as a user would: ``python -m soak.small_install``. It needs PyPI.

It checks the size, that pip finds wheels for other systems, that the client works with the lowest
and the newest versions of its libraries, and an upgrade from a release beside it.
"""

import sys
import tempfile
import tomllib
import venv
from pathlib import Path

from support import wheels
from support.processes import REPOSITORY
from support.source_archive import without_links

from lictor.testing import background_agent

MAX_BYTES = 10_000_000
RELEASE = "ebf9c573"
PLATFORMS = {
    "Alpine, x86-64": "musllinux_1_2_x86_64",
    "Alpine, ARM64": "musllinux_1_2_aarch64",
    "macOS, ARM64": "macosx_14_0_arm64",
    "Windows, x86-64": "win_amd64",
}

PROGRAM = """
import asyncio, sys
import aiohttp, httpx, requests
from lictor.client import AsyncClient, Client
from lictor.client.aiohttp_resolver import ServiceResolver
from lictor.client.httpx_transport import DiscoveryTransport
from lictor.client.requests_adapter import DiscoveryAdapter

ADDRESS, URL = sys.argv[1], "http://api.service.consul/v1/kv/a?raw"

async def read():
    async with AsyncClient(ADDRESS) as c, c.lock("other"):
        async with aiohttp.ClientSession(connector=ServiceResolver(c).connector()) as session:
            return await (await session.get(URL)).text()

with Client(ADDRESS) as c, c.register("api", port=int(ADDRESS.split(":")[1])), c.lock("job"):
    c.kv.put("a", "1")
    (session := requests.Session()).mount("http://", DiscoveryAdapter(c))
    assert session.get(URL).text == "1"
    assert httpx.Client(transport=DiscoveryTransport(c)).get(URL).text == "1"
    assert asyncio.run(read()) == "1"
"""


def new_python(folder: Path) -> Path:
    venv.create(folder, symlinks=True)
    return folder / "bin/python"


def pip(python: Path, *words) -> str:
    return wheels.call(sys.executable, "-m", "pip", "--python", python, *words)


def check_size(wheel: Path, folder: Path) -> None:
    pip(python := new_python(folder), "install", wheel)
    size = sum(path.stat().st_size for path in (folder / "lib").rglob("*") if path.is_file())
    print(f"{size / 1e6:.1f} MB with bytecode:", *pip(python, "list", "--format=freeze").split())
    assert size < MAX_BYTES


def check_platforms(wheel: Path, folder: Path) -> None:
    for name, platform in PLATFORMS.items():
        for version in ("3.14", "3.15"):
            target = ("--platform", platform, "--python-version", version, "--dest", folder)
            pip(Path(sys.executable), "download", "--only-binary", ":all:", *target, wheel)
            print(f"resolves for {name}, Python {version}")


def check_versions(wheel: Path, folder: Path) -> None:
    project = tomllib.loads((REPOSITORY / wheels.CLIENT / "pyproject.toml").read_text())["project"]
    groups = [project["dependencies"], *project["optional-dependencies"].values()]
    newest = [each for group in groups for each in group]
    lowest = [each.replace(">=", "==") for each in newest]
    for end, requirements in {"lowest": lowest, "newest": newest}.items():
        pip(python := new_python(folder / end), "install", "--no-compile", wheel, *requirements)
        with background_agent() as agent:
            wheels.call(python, "-P", "-c", PROGRAM, agent.address)
        print(f"works with the {end} versions")


def check_upgrade(small: Path, whole: Path, folder: Path) -> None:
    python, old = new_python(folder), folder / "release"
    old.mkdir()
    wheels.call("git", "archive", "--output", folder / "release.tar", RELEASE, cwd=REPOSITORY)
    wheels.call("tar", "-xf", folder / "release.tar", "-C", old)
    replace = ("install", "--no-deps", "--no-compile", "--force-reinstall")
    pip(python, *replace, wheels.build(old), "typing-extensions")  # which its client needs
    for step, home in [
        (("install", small), "site-packages/lictor/"),
        ((*replace, whole), "site-packages/lictor/"),
        ((*replace, small), "site-packages/lictor/"),
        (("uninstall", "--yes", "lictor"), "lictor_client/lictor/"),
    ]:
        pip(python, *step)
        program = "from lictor.client import Client, __file__; print(__file__)"
        assert home in wheels.call(python, "-P", "-c", program), step
    print(f"survives an upgrade from {RELEASE}, and its removal")


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="lictor-small-") as name:
        scratch = Path(name)
        source = without_links(scratch / "source")
        pip(Path(sys.executable), "wheel", "--no-deps", "-w", scratch, source / wheels.CLIENT)
        (small,) = scratch.glob("*.whl")
        check_size(small, scratch / "size")
        check_versions(small, scratch / "versions")
        check_upgrade(small, wheels.build(source), scratch / "upgrade")
        check_platforms(small, scratch / "downloads")


if __name__ == "__main__":
    main()
