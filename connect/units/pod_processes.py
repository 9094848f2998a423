"""Finds a pod's network by its processes, so that no container runtime has to be asked."""

from __future__ import annotations

import os
import posixpath
import re
import socket
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from .control import Process
from .namespace import Namespace, WrongNetwork, entered, identity

_UID: Final = "[0-9a-f]{8}(?:[-_][0-9a-f]{4}){3}[-_][0-9a-f]{12}"
_POD_GROUP: Final = re.compile(
    r"(?:\.\./)+(?:(?:[\w-]*-)?(?:burstable|besteffort)(?:\.slice)?/)?"
    rf"(?:[\w-]*-)?pod({_UID})(?:\.slice)?(?:/|\Z)"
)
"""From the control group of one pod's container to that of another pod. Source: the kubelet."""
_ANYWHERE: Final = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}
"""Addresses that only a default route leads to. Nothing is sent there."""


def pod_of(cgroups: str, own_cgroups: str) -> str:
    """The UID of a process's pod, as its control group spells it; empty if it is in none.

    Both arguments are texts of ``/proc/PID/cgroup``. Only the kubelet can make a group beside
    this pod's, whereas a user of the node can give any name to a group of their own.
    """
    lines = (text.rstrip("\n").split("\n") for text in (cgroups, own_cgroups))  # a name can have \r
    for line, own_line in zip(*lines, strict=False):
        path, own_path = line.split(":", 2)[2], own_line.split(":", 2)[2]
        # within a namespace of control groups, the path is relative already
        relative = path[1:] if own_path == "/" else posixpath.relpath(path, own_path)
        if match := _POD_GROUP.match(relative):
            return match[1]
    return ""


def processes_of(containers: Collection[str]) -> Iterator[Process]:
    """The processes of the pods with these IDs, oldest first."""
    own_cgroups, found = Path("/proc/self/cgroup").read_text(), []
    starts = [f"pod{container[:8]}" for container in containers]
    for pid in filter(str.isdecimal, os.listdir("/proc")):  # noqa: PTH208 - thousands of names
        with suppress(OSError):  # it has just ended
            with open(f"/proc/{pid}/cgroup", "rb", buffering=0) as file:  # noqa: PTH123 - faster
                cgroups = file.read().decode(errors="replace")
            is_candidate = any(start in cgroups for start in starts)
            uid = pod_of(cgroups, own_cgroups) if is_candidate else ""
            if (container := re.sub("[-_]", "", uid)) in containers:
                status = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
                found.append((int(status[19]), int(pid), container, uid))  # by its start
    return (Process(container, pid, uid) for _, pid, container, uid in sorted(found))


def network_of(process: Process) -> tuple[int, int] | None:
    """The identity of the network of a container's process; ``None`` if it is no such process.

    A runtime's own processes are in the pod's control group too, but have the node's files.
    """
    try:
        with closing(Namespace(process)) as namespace:
            roots = (identity(Path(f"/proc/{pid}/root").stat()) for pid in (1, process.pid))
            if len({*roots}) == 1:
                return None
            namespace.read("root/etc/resolv.conf")
            return namespace.identity
    except FileNotFoundError, ProcessLookupError, WrongNetwork:
        return None


def is_in_network(process: Process, network: tuple[int, int]) -> bool:
    """Whether ``process`` still runs in ``network``."""
    try:
        return identity(Path(f"/proc/{process.pid}/ns/net").stat()) == network
    except FileNotFoundError, ProcessLookupError:
        return False


def addresses_in(network: int, listed: Sequence[str]) -> tuple[str, ...]:
    """A pod's addresses. Kubernetes has ``listed`` them late, or for a former network."""
    with entered(network):
        if listed and all(map(_is_own, listed)):
            return tuple(listed)
        return tuple(filter(None, map(_source_address, _ANYWHERE)))


def _is_own(address: str) -> bool:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as trial:
            trial.bind((address, 0))
    except OSError:
        return False
    return True


def _source_address(family: socket.AddressFamily) -> str:
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as trial:
            trial.connect((_ANYWHERE[family], 9))
            address: str = trial.getsockname()[0]
    except OSError:  # the pod has no default route of this family
        return ""
    return "" if address.startswith("fe80:") else address
