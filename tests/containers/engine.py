"""A container engine: the one that runs here, else one of our own.

Our own is Debian 13's Docker, with the containerd image store and BuildKit.
It lives in namespaces made for it (network, mounts, processes). Its bridges, packet filters,
mounts and containers are in there too and end with it, however it ends; the host sees none of them.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from support import processes, programs
from support.polling import attempts

from containers.shell import CommandFailed, Steps, run, works

FETCHED = processes.peers() / "docker"
GET_PEERS = processes.REPOSITORY / "tests/acceptance/get_peers.sh"
UNSHARE = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child"]
ADDRESS = "unix:///run/docker.sock"
START_SECONDS = 60.0
ASK_SECONDS = 20.0
FETCH_SECONDS = 400.0

NEEDED = {"curl": "curl", "dig": "bind9-dnsutils", "ip": "iproute2", "unshare": "util-linux"}
"""Programs that an engine of our own takes from the system, and Debian's packages of them."""

ENTER = """#!/bin/sh
# Runs a command in the engine's namespaces.
pid=$(cat {pid}) || exit
exec nsenter --target "$pid" --net --mount --pid="/proc/$pid/ns/pid_for_children" \\
    env --chdir="$PWD" --unset=DOCKER_CONTEXT {variables} "$@"
"""


def runs() -> bool:
    """Whether an engine answers here."""
    return works("docker", "info", seconds=ASK_SECONDS)


def compose_command() -> list[str]:
    """How compose is called here; empty where it is not installed."""
    return programs.compose() or []


def missing() -> list[str]:
    """Why no engine of our own can be started; empty when one can."""
    reasons = [] if os.geteuid() == 0 else ["it takes root"]
    if absent := {package for program, package in NEEDED.items() if not programs.find(program)}:
        reasons.append(f"apt-get install --no-install-recommends {' '.join(sorted(absent))}")
    if not reasons and not works(*UNSHARE, "ip", "link", "set", "lo", "up", seconds=ASK_SECONDS):
        reasons.append("this system makes no namespaces for us (unshare)")
    if not reasons:
        try:
            fetch()
        except CommandFailed as failure:
            reasons.append(str(failure))
    return reasons


def fetch() -> None:
    """Bring Debian 13's programs into :data:`FETCHED`, unless they are there."""
    run(GET_PEERS, "docker", seconds=FETCH_SECONDS)


def isolated(arguments: Sequence[str], directory: Path, module: str = "containers") -> int:
    """Run the program ``module`` in namespaces of its own, and return its exit code."""
    words = [*UNSHARE, sys.executable, "-P", "-m", module, *arguments, "--within", directory]
    try:
        with subprocess.Popen(words) as process:
            try:
                (directory / "pid").write_text(str(process.pid))
                return process.wait()
            finally:
                process.kill()
    finally:
        (directory / "pid").unlink(missing_ok=True)
        _remove_control_groups(directory)


class Daemon:
    """A docker daemon in the namespaces we are in; its images are below ``directory``."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def start(self, *flags: str, store: str = "containerd") -> None:
        """Return once it answers. Each image store has its own images and containers."""
        log, config = self.directory / "dockerd.log", self.directory / "daemon.json"
        config.write_text(
            json.dumps({"features": {"containerd-snapshotter": store == "containerd"}})
        )
        with log.open("ab") as sink:
            self._process = subprocess.Popen(
                [
                    *("dockerd", *flags),
                    *("--host", ADDRESS, "--config-file", str(config)),
                    *("--data-root", str(self.directory / store)),
                    *("--exec-root", "/run/docker"),
                    *("--pidfile", "/run/docker.pid"),
                    *("--cgroup-parent", f"/{_control_group(self.directory)}"),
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

    @contextmanager
    def remapped(self, images: Sequence[str], steps: Steps) -> Iterator[None]:
        """Run with ``userns-remap`` for a while, and with copies of ``images``."""
        archive, ranges = self.directory / "images.tar", self.directory / "subordinate-ids"
        with steps("an engine with userns-remap"):
            run("docker", "save", "--output", archive, *images, seconds=FETCH_SECONDS)
            self.stop()
            ranges.write_text("daemon:500000:65536\n")
            for file in ("/etc/subuid", "/etc/subgid"):  # only in our mount namespace
                run("mount", "--bind", ranges, file, seconds=ASK_SECONDS)
            self.directory.chmod(0o711)  # the containers' root must reach their files
            self.start("--userns-remap=daemon", store="classic")
            run("docker", "load", "--input", archive, seconds=FETCH_SECONDS)
            archive.unlink()
        try:
            yield
        finally:
            self.stop()
            self.start()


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
def started(directory: Path, other: Path | None, steps: Steps) -> Iterator[None]:
    """An engine in the namespaces we are in; its images are below ``directory``.

    The programs in the folder ``other`` replace Debian's.
    """
    global own
    run("ip", "link", "set", "lo", "up", seconds=ASK_SECONDS)
    # the daemon and what it starts share /run; the host's is not theirs to write to
    run("mount", "-t", "tmpfs", "none", "/run", seconds=ASK_SECONDS)
    _use_programs(directory, [other.resolve()] if other else [])
    own = Daemon(directory)
    with steps("A docker daemon of our own"):
        own.start()
    try:
        yield
    finally:
        own.stop()


def describe() -> str:
    """The versions of the engine, Compose and buildx, and the image store."""
    engine = "--format=Docker {{.ServerVersion}} with {{.Driver}} {{.DriverStatus}}"
    plugins = "{{range .ClientInfo.Plugins}}, {{.Name}} {{.Version}}{{end}}"
    return run("docker", "info", engine + plugins, seconds=ASK_SECONDS).strip()


def serve(directory: Path) -> None:
    """Leave the engine to other shells, until a signal comes."""
    enter = shlex.quote(str(directory / "enter"))
    print(f"Try `{enter} docker ps`. End the engine with `{enter} kill 1`.", flush=True)
    ending = {signal.SIGINT, signal.SIGTERM}
    signal.pthread_sigmask(signal.SIG_BLOCK, ending)
    signal.sigwait(ending)


def _use_programs(directory: Path, folders: Sequence[Path]) -> None:
    """Make this process, and the script ``enter``, use our engine and none of this machine's."""
    (dig := directory / "bin/dig").parent.mkdir(exist_ok=True)
    found = programs.find("dig")  # a fetched one finds its libraries only by this variable
    libraries = programs.environment(found).get("LD_LIBRARY_PATH", "")
    dig.write_text(
        f'#!/bin/sh\nLD_LIBRARY_PATH={shlex.quote(libraries)} exec {shlex.quote(found)} "$@"\n'
    )
    dig.chmod(0o755)
    path = os.pathsep.join(map(str, (*folders, dig.parent, FETCHED / "bin", programs.PATH)))
    variables = {
        "PATH": path,
        "DOCKER_HOST": ADDRESS,
        "DOCKER_CONFIG": str(directory / "client"),
        "DOCKER_BUILDKIT": "1",
        "XTABLES_LIBDIR": str(FETCHED / "lib/xtables"),
    }
    os.environ |= variables
    os.environ.pop("DOCKER_CONTEXT", None)
    plugins = directory / "client/cli-plugins"
    plugins.mkdir(parents=True, exist_ok=True)
    for name in ("docker-buildx", "docker-compose"):
        (plugins / name).unlink(missing_ok=True)
        (plugins / name).symlink_to(shutil.which(name))
    words = shlex.join(f"{name}={value}" for name, value in variables.items())
    script = directory / "enter"
    script.write_text(ENTER.format(pid=shlex.quote(str(directory / "pid")), variables=words))
    script.chmod(0o700)


def _control_group(directory: Path) -> str:
    return f"lictor-compose-test-{zlib.crc32(bytes(directory)):08x}"


def _remove_control_groups(directory: Path) -> None:
    """Remove the groups of containers that were killed together with their engine."""
    for top in Path("/sys/fs/cgroup").glob(f"**/{_control_group(directory)}"):
        for group, _, _ in os.walk(top, topdown=False):
            Path(group).rmdir()
