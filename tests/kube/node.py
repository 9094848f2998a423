"""Fetches the programs of a Kubernetes node, and runs a command on such a node with ``node.sh``."""

from __future__ import annotations

import fcntl
import os
import shlex
import shutil
import signal
import subprocess
import zlib
from collections.abc import Sequence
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
VARIABLES = ("PATH", "KUBECONFIG", "KUBECACHEDIR", "KUBE_NODE_STATE", "CONTAINERD_NAMESPACE")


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


def run_on_node(command: Sequence[str | Path], directory: Path, archive: Path) -> int:
    """Run ``command`` on a new node that has the images in ``archive``; return its exit code."""
    script = Path(__file__).with_name("node.sh")
    with subprocess.Popen(["bash", script, PROGRAMS, directory / "pid", archive, *command]) as node:
        former = signal.signal(signal.SIGTERM, lambda *_: node.terminate())
        try:
            return node.wait()
        finally:
            node.terminate()  # the script then removes its cgroups and files
            node.wait(60)
            signal.signal(signal.SIGTERM, former)


def serve(directory: Path) -> None:
    """Leave the node that this process runs on to other shells, until a signal comes."""
    script = directory / "enter"
    variables = shlex.join(f"{name}={os.environ[name]}" for name in VARIABLES)
    unset = " ".join(f"--unset={it}" for it in ("http_proxy", "https_proxy", "HTTPS_PROXY"))
    pid = shlex.quote(str(directory / "pid"))
    script.write_text(engine.ENTER.format(pid=pid, variables=f"{unset} {variables}"))
    script.chmod(0o700)
    enter = shlex.quote(str(script))
    print(f"Try `{enter} kubectl get pods -A`.", flush=True)
    print(f"End the node with `{enter} kill {os.getpid()}`.", flush=True)
    ending = {signal.SIGINT, signal.SIGTERM}
    signal.pthread_sigmask(signal.SIG_BLOCK, ending)
    signal.sigwait(ending)
