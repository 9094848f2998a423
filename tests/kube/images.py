"""Builds Lictor's image and the stand-ins of :mod:`containers` into one archive for a node.

On the node, each is ``local/NAME:1``. The node itself adds ``local/busybox:1``.
"""

from __future__ import annotations

import argparse
import shutil
import tempfile
from collections.abc import Collection
from importlib.util import find_spec
from pathlib import Path

from containers import engine, image, packaged, probe
from containers.shell import CommandFailed, Steps, run
from containers.upgrade import WITH_SIDECARS
from support import releases
from support.processes import REPOSITORY

from kube import node

LICTOR = "local/lictor:1"
RELEASE = "local/release:1"
"""The last release with sidecars in pods."""
ARCHIVE = "node-images.tar"


def build(names: Collection[str], directory: Path, steps: Steps) -> Path:
    """The archive with Lictor and ``names``, such as ``stock``, ``release`` and ``nginx``."""
    image.fetch(steps)
    if packaged.IMAGES.keys() & names:
        packaged.fetch(steps)
    if engine.isolated(list(names), directory, __name__):
        raise CommandFailed("the images were not built")
    return directory / ARCHIVE


def _build_stock(context: Path) -> None:
    """One image with nginx, Redis, etcd and the probe of the comparison."""
    for name in ("h2", "hpack", "hyperframe"):
        shutil.copytree(
            Path(find_spec(name).origin).parent, context / "probe" / name, dirs_exist_ok=True
        )
    shutil.copy(probe.__file__, context / "probe")
    for name in ("etcd", "etcdctl"):
        shutil.copy(node.PROGRAMS / "conda/bin" / name, context)
    steps = f"FROM {packaged.PREFIX}api\nCOPY etcd etcdctl /usr/local/bin/\nCOPY probe /probe"
    image.build(f"{packaged.PREFIX}stock", steps, "--file=-", context)


def _build_release(flags: Collection[str]) -> None:
    """Build the release with today's libraries, since only those are there without a network."""
    with tempfile.TemporaryDirectory() as folder:
        source = Path(folder, "source")
        releases.export(WITH_SIDECARS, source)
        shutil.copy(REPOSITORY / "requirements.lock", source)
        tag = f"--tag={packaged.PREFIX}release"
        run("docker", "build", "--quiet", *flags, tag, source, seconds=image.MAKE_SECONDS)


def _build_in_engine(names: Collection[str], directory: Path) -> None:
    steps, seconds = Steps(), image.MAKE_SECONDS
    with engine.started(directory, None, steps):
        flags = [f"--build-arg={key}={it}" for key, it in image.brought_along(steps).items()]
        if packaged.IMAGES.keys() & names:
            packaged.build(steps)
        if "stock" in names:
            _build_stock(directory / "stock")
        if "release" in names:
            with steps(f"The image of {WITH_SIDECARS}"):
                _build_release(flags)
        with steps("Lictor's image, and the archive"):
            run("docker", "build", "--quiet", *flags, "--tag", LICTOR, REPOSITORY, seconds=seconds)
            tags = {name: f"local/{name}:1" for name in names}
            for name, tag in tags.items():
                run("docker", "tag", packaged.PREFIX + name, tag, seconds=seconds)
            run(
                "docker", "save", "-o", directory / ARCHIVE, LICTOR, *tags.values(), seconds=seconds
            )


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("names", nargs="*")
    parser.add_argument("--within", type=Path)
    arguments = parser.parse_args()
    _build_in_engine(arguments.names, arguments.within)
