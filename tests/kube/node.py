"""Fetches the programs of Kubernetes, starts nodes with ``nodes.sh``, and acts on one node."""

from __future__ import annotations

import fcntl
import os
import shlex
import shutil
import signal
import subprocess
import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from containers import engine
from containers.shell import Steps, run
from soak import programs
from support import processes

CONDA = (
    *("kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34"),
    *("kubernetes-helm=4", "etcd", "coredns"),
)
DEBIAN = ("containerd", "runc", "containernetworking-plugins", "busybox-static")
PROGRAMS = processes.peers() / f"node-{zlib.crc32(repr((CONDA, DEBIAN)).encode()):08x}"
STATE = "KUBE_NODE_STATE"
"""The variable with the folder of the running cluster. It is set only beside that cluster."""


def missing() -> list[str]:
    """Why no node can be started; empty when one can."""
    reasons = [f"install {it}" for it in ("iptables", "openssl") if not shutil.which(it)]
    if not Path("/sys/fs/cgroup/memory/tasks").exists():
        reasons.append("it takes cgroup v1")
    return reasons or engine.missing()


def fetch(steps: Steps) -> None:
    """Bring the programs into :data:`PROGRAMS`, unless they are there."""
    debian, done = PROGRAMS / "debian", PROGRAMS / "done"
    PROGRAMS.mkdir(parents=True, exist_ok=True)
    with (PROGRAMS / "lock").open("w") as lock:  # several parts start together
        fcntl.flock(lock, fcntl.LOCK_EX)
        if done.exists():
            return
        with steps("Kubernetes and Helm, once"):
            programs.fetch(PROGRAMS / "conda", *CONDA)
            debian.mkdir(exist_ok=True)
            run(
                "apt-get", "-oAPT::Sandbox::User=root", "download", *DEBIAN, cwd=debian, seconds=600
            )
            for package in list(debian.glob("*.deb")):
                run("dpkg", "-x", package, debian, seconds=120)
                package.unlink()
        done.touch()


def run_beside_nodes(command: Sequence[str | Path], count: int, archive: Path) -> int:
    """Run ``command`` beside new nodes that have the images in ``archive``; return its code."""
    script = Path(__file__).with_name("nodes.sh")
    variables = {
        "KUBE_NODES": str(count),
        "KUBE_NODE_PROGRAMS": str(PROGRAMS),
        "KUBE_NODE_IMAGES": str(archive),
    }
    with subprocess.Popen(["bash", script, *command], env=os.environ | variables) as cluster:
        former = signal.signal(signal.SIGTERM, lambda *_: cluster.terminate())
        try:
            return cluster.wait()
        finally:
            cluster.terminate()  # the script then removes its cgroups and files
            cluster.wait(120)
            signal.signal(signal.SIGTERM, former)


def serve(directory: Path) -> None:
    """Leave the cluster beside this process to other shells, until a signal comes."""
    script = directory / "enter"
    script.unlink(missing_ok=True)
    script.symlink_to(Path(os.environ[STATE], "enter"))
    enter = shlex.quote(str(script))
    print(f"Try `{enter} kubectl get pods -A`.", flush=True)
    print(f"End the cluster with `{enter} kill {os.getpid()}`.", flush=True)
    ending = {signal.SIGINT, signal.SIGTERM}
    signal.pthread_sigmask(signal.SIG_BLOCK, ending)
    signal.sigwait(ending)
    script.unlink()


@dataclass(frozen=True)
class Node:
    """A node of the cluster beside this process."""

    name: str

    @property
    def number(self) -> str:
        return self.name.removeprefix("node")

    @property
    def address(self) -> str:
        return f"10.200.0.1{self.number}"

    def run(self, *words: str) -> str:
        return run("node", "run", self.number, *words, seconds=60)

    def power(self, state: str) -> None:
        """Switch the node ``off`` without warning, or ``on``."""
        run("node", state, self.number, seconds=60)

    def path(self, absolute: str) -> Path:
        """Where this process finds a file of the node."""
        pid = Path(os.environ[STATE], self.name, "pid").read_text().strip()
        return Path(f"/proc/{pid}/root{absolute}")

    def next_addresses(self, count: int) -> list[str]:
        """The addresses that the node's next pods will get."""
        last = self.path("/var/lib/cni/networks/pods/last_reserved_ip.0").read_text()
        network, _, host = last.strip().rpartition(".")
        return [f"{network}.{2 + (int(host) - 1 + ahead) % 253}" for ahead in range(count)]


NODES = FIRST, SECOND, THIRD = Node("node1"), Node("node2"), Node("node3")
"""The control plane reaches Services through the first node, so no story stops that one."""
