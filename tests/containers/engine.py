"""A container engine: the one that runs here, else one of our own.

Our own lives in namespaces made for it (network, mounts, processes). Its bridges, packet filters,
mounts and containers are in there too and end with it, however it ends; the host sees none of them.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from support import programs
from support.polling import attempts

from containers.shell import CommandFailed, Steps, run, works

CONTROL_GROUP = "lictor-compose-test"
UNSHARE = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
ADDRESS = "unix:///run/docker.sock"
START_SECONDS = 60.0
ASK_SECONDS = 20.0

NEEDED = {
    "docker": "docker.io",
    "dockerd": "docker.io",
    "debootstrap": "debootstrap",
    "curl": "curl",
    "dig": "bind9-dnsutils",
    "ip": "iproute2",
    "unshare": "util-linux",
}
"""Programs that an engine of our own takes, and Debian's packages of them."""


def runs() -> bool:
    """Whether an engine answers here."""
    return works("docker", "info", seconds=ASK_SECONDS)


def compose_command() -> list[str]:
    """How compose is called here; empty where it is not installed."""
    return programs.compose() or []


def missing() -> list[str]:
    """Why no engine of our own can be started; empty when one can."""
    reasons = [] if os.geteuid() == 0 else ["it takes root"]
    absent = {package for program, package in NEEDED.items() if shutil.which(program) is None}
    compose = compose_command()
    if not compose or run(*compose, "version", "--short", seconds=ASK_SECONDS).startswith("1."):
        reasons.append("install Docker Compose 2.17 or newer, as by tests/acceptance/get_peers.sh")
    if absent:
        packages = " ".join(sorted(absent))
        reasons.append(f"apt-get install --no-install-recommends {packages}")
    if not reasons and not works(*UNSHARE, "ip", "link", "set", "lo", "up", seconds=ASK_SECONDS):
        reasons.append("this system makes no namespaces for us (unshare)")
    return reasons


def isolated(arguments: Sequence[str]) -> int:
    """Run this program again in namespaces of its own, and return its exit code."""
    try:
        return subprocess.run(
            [*UNSHARE, sys.executable, "-P", "-m", "containers", *arguments], check=False
        ).returncode
    finally:
        _remove_control_groups()


class Daemon:
    """A docker daemon in the namespaces we are in; its images are below ``directory``."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def start(self, *flags: str) -> None:
        """Return once it answers."""
        log = self._directory / "dockerd.log"
        with log.open("ab") as sink:
            self._process = subprocess.Popen(
                [
                    *("dockerd", *flags),
                    *("--host", ADDRESS),
                    *("--data-root", str(self._directory / "images")),
                    *("--exec-root", "/run/docker"),
                    *("--pidfile", "/run/docker.pid"),
                    *("--cgroup-parent", f"/{CONTROL_GROUP}"),
                ],
                stdin=subprocess.DEVNULL,
                stdout=sink,
                stderr=sink,
            )
        for _ in attempts("the docker daemon", seconds=START_SECONDS, interval=0.2):
            if self._process.poll() is not None:
                raise CommandFailed(f"dockerd ended:\n{log.read_text()[-4000:]}")
            if runs():
                break

    def stop(self) -> None:
        """Return once it has ended."""
        self._process.terminate()
        self._process.wait(START_SECONDS)


own: Daemon | None = None
"""The daemon that :func:`started` runs. No other one may be restarted."""


def restart(steps: Steps) -> bool:
    """Restart the engine, and with it its containers, if it is ours; return whether it is."""
    if own is None:
        steps.note("the engine is not ours, so it is not restarted: use --own")
        return False
    with steps("the engine restarted"):
        own.stop()
        own.start()
    return True


@contextmanager
def started(directory: Path, steps: Steps) -> Iterator[None]:
    """An engine in the namespaces we are in; its images are below ``directory``."""
    global own
    run("ip", "link", "set", "lo", "up", seconds=ASK_SECONDS)
    # the daemon and what it starts share /run; the host's is not theirs to write to
    run("mount", "-t", "tmpfs", "none", "/run", seconds=ASK_SECONDS)
    # the engines that this machine may know otherwise are none of ours
    os.environ |= {"DOCKER_HOST": ADDRESS, "DOCKER_BUILDKIT": "0"}
    os.environ.pop("DOCKER_CONTEXT", None)
    own = Daemon(directory)
    with steps("A docker daemon of our own"):
        own.start()
    try:
        yield
    finally:
        own.stop()


def _remove_control_groups() -> None:
    """Remove the groups of containers that were killed together with their engine."""
    for top in Path("/sys/fs/cgroup").glob(f"**/{CONTROL_GROUP}"):
        for group, _, _ in os.walk(top, topdown=False):
            Path(group).rmdir()
