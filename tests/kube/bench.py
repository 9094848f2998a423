"""What the mesh costs at 50 services that do not call each other. Nothing is expected."""

from __future__ import annotations

import re
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path
from statistics import median
from typing import NamedTuple

from containers.story import StoryFailed

from kube import manifests
from kube.manifests import Manifest
from kube.namespace import MESHED, RESTRICTED, Namespace, Pod
from kube.story import Story

SERVICES, FIRST_BATCH, BATCH, SAMPLES = 50, 10, 10, 7
SETTLE_SECONDS, WINDOW_SECONDS = 15.0, 8.0
CGROUPS = Path("/sys/fs/cgroup")


class Memory(NamedTuple):
    """Proportional set sizes in MB, summed over the nodes."""

    proxies: float
    agents: float


def fill(story: Story) -> None:
    """Start the services. The first batch takes the costs that a node has only once."""
    meshed = Namespace(story, "meshed")
    meshed.create(RESTRICTED | MESHED)
    sizes = []
    for first, end in ((0, FIRST_BATCH), (FIRST_BATCH, SERVICES)):
        with story.steps(f"{end} services"):
            for start in range(first, end, BATCH):
                names = (f"s{number}" for number in range(start, start + BATCH))
                meshed.start(*(it for name in names for it in _service(name)))
            time.sleep(SETTLE_SECONDS)
        sizes.append(size := _memory(story))
        story.steps.note(f"the proxies take {size.proxies:.0f} MB, the agents {size.agents:.0f} MB")
    proxies, agents = ((b - a) / (SERVICES - FIRST_BATCH) for a, b in zip(*sizes, strict=True))
    story.steps.note(f"a further pod: {proxies:.2f} MB, and {proxies + agents:.2f} MB with agents")


def add(story: Story) -> None:
    """Add one service at a time, in turn with and without the mesh, and remove it again."""
    meshed, plain = Namespace(story, "meshed"), Namespace(story, "plain")
    plain.create(RESTRICTED)
    pods = Namespace(story, "lictor").pods()
    idle, costs, with_mesh, without = [], [], [], []
    with story.steps(f"{SAMPLES} new services"):
        for number in range(SAMPLES):
            objects = _service(f"new{number}", probe_seconds=1)
            began, used = time.monotonic(), _cpu_seconds(pods)
            time.sleep(WINDOW_SECONDS)
            idle.append((_cpu_seconds(pods) - used) / (time.monotonic() - began))
            began, used = time.monotonic(), _cpu_seconds(pods)
            with_mesh.append(_seconds_until_ready(meshed, objects))
            time.sleep(WINDOW_SECONDS)
            costs.append(_cpu_seconds(pods) - used - idle[-1] * (time.monotonic() - began))
            meshed.remove(*objects)
            without.append(_seconds_until_ready(plain, objects))
            plain.remove(*objects)
            for namespace in (meshed, plain):
                namespace.wait(until_gone=True)
            time.sleep(3)
    story.steps.note(f"idle, all of Lictor's pods use {1000 * median(idle):.0f}m of CPU time")
    story.steps.note(f"a new service costs them {_spread(costs)} more")
    story.steps.note(f"ready after {_spread(with_mesh)}, and {_spread(without)} without the mesh")
    story.steps.note(f"a pod is ready {median(with_mesh) - median(without):.2f} s later")


def _service(name: str, probe_seconds: int = 10) -> list[Manifest]:
    program = manifests.container(
        "app",
        command=["sh", "-c", "trap exit TERM; httpd -f -p 8000 & wait"],
        image="local/busybox:1",
        ports=[{"containerPort": 8000}],
        readinessProbe=manifests.ready_at(8000) | {"periodSeconds": probe_seconds},
    )
    pods = manifests.template(name, program)
    return [manifests.service(name, {80: 8000}), manifests.deployment(name, pods)]


def _seconds_until_ready(namespace: Namespace, objects: list[Manifest]) -> float:
    """The time from the Deployment's creation until a watch shows its pod as ready."""
    name, ready = objects[0]["metadata"]["name"], '{.status.conditions[?(@.type=="Ready")].status}'
    watch = [
        *("kubectl", f"--namespace={namespace.name}", "get", "pods", f"--selector=app={name}"),
        *("--watch", "--request-timeout=120s", f'--output=jsonpath={ready}{{"\\n"}}'),
    ]
    with subprocess.Popen(watch, stdout=subprocess.PIPE, text=True) as watcher:
        try:
            namespace.apply(*objects)
            began = time.monotonic()
            for line in watcher.stdout:
                if line.strip() == "True":
                    return time.monotonic() - began
        finally:
            watcher.kill()
    raise StoryFailed(f"{name} is not ready")


def _spread(seconds: list[float]) -> str:
    return f"{median(seconds):.2f} s ({min(seconds):.2f} to {max(seconds):.2f})"


def _cgroup(controller: str, pod: Pod) -> Path:
    (group,) = CGROUPS.glob(f"{controller}/{pod.node.name}/**/pod{pod.manifest['metadata']['uid']}")
    return group


def _cpu_seconds(pods: Iterable[Pod]) -> float:
    return sum(int((_cgroup("*cpuacct", pod) / "cpuacct.usage").read_text()) for pod in pods) / 1e9


def _memory(story: Story) -> Memory:
    def megabytes(prefix: str) -> float:
        pods = Namespace(story, "lictor").pods(prefix)
        lists = [it for pod in pods for it in _cgroup("memory", pod).rglob("cgroup.procs")]
        return sum(_pss_bytes(pid) for it in lists for pid in it.read_text().split()) / 1e6

    return Memory(megabytes("lictor-proxy"), megabytes("lictor-agent"))


def _pss_bytes(pid: str) -> int:
    try:
        rollup = Path("/proc", pid, "smaps_rollup").read_text()
    except FileNotFoundError, ProcessLookupError:  # a probe's command has ended
        return 0
    return 1024 * int(re.search(r"Pss:\s+(\d+)", rollup)[1])


class BenchStory(Story):
    NODES = 3
    STEPS = (Story.install, fill, add)
