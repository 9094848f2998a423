"""Machines for servers: network namespaces on one bridge, or just loopback where that is forbidden.

Everything lives in namespaces of this process (``unshare --net --mount``) and ends with it. A way
between two machines is cut by a wrong, permanent hardware address for the other one: what is sent
goes nowhere, silently and in that direction only.
"""

from __future__ import annotations

import contextlib
import os
import resource
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from support.polling import wait_for
from support.process_cluster import RETRY_JOIN, ProcessCluster
from support.processes import Agent

UNSHARE = ["unshare", "--net", "--mount"]
AS_ROOT_OF_ITS_OWN = ["unshare", "--user", "--map-root-user", "--net", "--mount"]
NET = "10.77.0"
NOWHERE = "02:00:00:00:00:99"
DISK_BYTES = 128 * 1024 * 1024
"""A machine's disk: more than the 64 MiB that a server wants free."""
TIMING = (
    RETRY_JOIN,
    '-hcl=autopilot { server_stabilization_time = "1s" }',
    "-hcl=raft_snapshot_threshold = 200",
    "-hcl=raft_trailing_logs = 50",
)


def run(*command: str) -> None:
    """Run a command of iproute2 or mount.

    Raises:
        AssertionError: it failed.
    """
    done = subprocess.run(command, capture_output=True, text=True, timeout=20, check=False)
    assert done.returncode == 0, (command, done.stderr)


def how_to_isolate() -> list[str]:
    """The command under which namespaces may be made; empty where that is forbidden."""
    links = "ip link add probe0 type bridge && ip link add probe1 type veth peer name probe2"
    for way in (UNSHARE, AS_ROOT_OF_ITS_OWN):
        try:
            done = subprocess.run(
                [*way, "sh", "-c", f"{links} && mount -t tmpfs -o size=1m none /tmp"],
                capture_output=True,
                timeout=20,
                check=False,
            )
        except OSError, subprocess.TimeoutExpired:
            continue
        if done.returncode == 0:
            return way
    return []


class Machine:
    """Where one server runs."""

    def __init__(self, agent: Agent, number: int, *, isolated: bool) -> None:
        self.agent, self.name, self.directory = agent, agent.name, agent.directory
        self.isolated = isolated
        self.address = agent.host = f"{NET}.{10 + number}" if isolated else "127.0.0.1"
        self._holder: subprocess.Popen[bytes] | None = None
        if isolated:
            self._make()
        agent.command = [*self.inside(), *agent.command]
        agent.arguments = [*agent.arguments, f"-bind={self.address}", "-client=0.0.0.0"]

    def _make(self) -> None:
        self._holder = subprocess.Popen(["unshare", "--net", "sleep", "3600"])
        own = Path("/proc/self/ns/net").readlink()
        wait_for(
            "a network namespace",
            lambda: Path(f"/proc/{self._holder.pid}/ns/net").readlink() != own,
            seconds=10.0,
        )
        link = f"v{self._holder.pid}"  # an ended machine's link disappears only after a while
        run("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns",
            str(self._holder.pid))  # fmt: skip
        run("ip", "link", "set", link, "master", "bridge0", "up")
        for command in (
            f"ip addr add {self.address}/24 dev eth0",
            "ip link set eth0 up",
            "ip link set lo up",
        ):
            run(*self.inside(), *command.split())
        disk = self.directory / "data"
        disk.mkdir(parents=True)
        run("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "none", str(disk))

    def inside(self) -> list[str]:
        """What precedes a command that is to run on this machine."""
        return [] if self._holder is None else ["nsenter", f"--net=/proc/{self._holder.pid}/ns/net"]

    def cut(self, other: Machine) -> None:
        """Let nothing go from here to ``other``."""
        run(*self.inside(), "ip", "neigh", "replace", other.address, "lladdr", NOWHERE,
            "dev", "eth0", "nud", "permanent")  # fmt: skip

    def heal(self, other: Machine) -> None:
        """Let everything go to ``other`` again."""
        subprocess.run(
            [*self.inside(), "ip", "neigh", "del", other.address, "dev", "eth0"],
            capture_output=True,
            timeout=20,
            check=False,  # there may be no partition
        )

    def fill_disk(self) -> None:
        """Leave no space at all; without a disk of its own, forbid its files to grow."""
        if self.isolated:
            ballast = (self.directory / "data" / "ballast").open("wb", buffering=0)
            with ballast, contextlib.suppress(OSError):  # that is when it is full
                while True:
                    ballast.write(b"\0" * 1024 * 1024)
        else:
            assert self.agent.process is not None
            limit = (4096, resource.RLIM_INFINITY)
            resource.prlimit(self.agent.process.pid, resource.RLIMIT_FSIZE, limit)

    def empty_disk(self) -> None:
        """Make space again; a limit ends with the process."""
        (self.directory / "data" / "ballast").unlink(missing_ok=True)

    def end(self) -> None:
        self.agent.kill()
        if self._holder is not None:
            self._holder.kill()
            self._holder.wait()
            run("umount", str(self.directory / "data"))


class Network:
    """All the machines of one cluster."""

    def __init__(self, directory: Path, size: int, *, isolated: bool) -> None:
        self.isolated = isolated
        if isolated:
            run("ip", "link", "set", "lo", "up")
            run("ip", "link", "add", "bridge0", "type", "bridge")
            run("ip", "addr", "add", f"{NET}.1/24", "dev", "bridge0")
            run("ip", "link", "set", "bridge0", "up")
        cluster = ProcessCluster(directory, size, timing=TIMING)
        self.machines = [
            Machine(server, number, isolated=isolated)
            for number, server in enumerate(cluster.servers)
        ]
        cluster.update_seeds()

    def heal(self) -> None:
        """Let everybody reach everybody."""
        if self.isolated:
            for one in self.machines:
                for other in self.machines:
                    if one is not other:
                        one.heal(other)

    def end(self) -> None:
        for machine in self.machines:
            machine.end()
        if self.isolated:
            run("ip", "link", "del", "bridge0")


def reexec(arguments: Sequence[str], module: str) -> None:
    """Run ``module`` again in namespaces of its own, in this process; returns where forbidden."""
    way = how_to_isolate()
    if way:
        os.execvp(way[0], [*way, sys.executable, "-m", module, *arguments])
