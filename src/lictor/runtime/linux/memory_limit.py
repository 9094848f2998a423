"""The memory that this process may use: the lowest of its control groups, rlimits and the host.

Source: cgroups(7), getrlimit(2) and proc_pid_mountinfo(5). Other systems have no control groups.
"""

from __future__ import annotations

import os
import resource
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

PROC_SELF: Final = Path("/proc/self")

LIMIT_FILES: Final = {
    "cgroup": ("memory.limit_in_bytes",),
    "cgroup2": ("memory.max", "memory.high"),
}
"""By file system type. Above ``memory.high`` a process is throttled until it is of no use."""


def memory_limit(proc: Path = PROC_SELF) -> int:
    """The limit in bytes, as it is now. ``proc`` is this process's directory in procfs."""
    physical = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return min((physical, *_rlimits(), *cgroup_limits(proc)))


def _rlimits() -> Iterator[int]:
    for kind in (resource.RLIMIT_DATA, resource.RLIMIT_AS):
        soft, _ = resource.getrlimit(kind)
        if soft != resource.RLIM_INFINITY:
            yield soft


def cgroup_limits(proc: Path) -> Iterator[int]:
    """The memory limits of the process's control groups and of their ancestors."""
    groups = _groups(proc)
    for kind, root, mount_point in _mounts(proc):
        if kind not in groups:
            continue
        group = groups[kind]
        # in a container, the mount may show only the container's own group
        below = group.relative_to(root) if group.is_relative_to(root) else PurePosixPath()
        # only version 1 tells the limit of ancestors that the mount hides
        for line in _read(mount_point / below / "memory.stat").splitlines():
            name, _, limit = line.partition(" ")
            if name == "hierarchical_memory_limit" and limit.isdecimal():
                yield int(limit)
        for directory in (below, *below.parents):
            for name in LIMIT_FILES[kind]:
                limit = _read(mount_point / directory / name).strip()
                if limit.isdecimal():  # else "max"
                    yield int(limit)


def _groups(proc: Path) -> dict[str, PurePosixPath]:
    """The process's group in each hierarchy that can limit memory, by file system type."""
    groups = {}
    for line in _read(proc / "cgroup").splitlines():
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers:
            groups["cgroup2"] = PurePosixPath(path)
        elif "memory" in controllers.split(","):
            groups["cgroup"] = PurePosixPath(path)
    return groups


def _mounts(proc: Path) -> Iterator[tuple[str, PurePosixPath, Path]]:
    """The type, the topmost group and the mount point of each such hierarchy."""
    for line in _read(proc / "mountinfo").splitlines():
        mount, _, file_system = line.partition(" - ")
        kind = file_system.partition(" ")[0]
        options = file_system.rpartition(" ")[2].split(",")
        if kind == "cgroup2" or (kind == "cgroup" and "memory" in options):
            root, mount_point = mount.split()[3:5]
            yield kind, PurePosixPath(root), Path(mount_point)


def _read(path: Path) -> str:
    """The text of ``path``; empty if this system does not have or show it."""
    try:
        return path.read_text(errors="surrogateescape")
    except OSError:
        return ""
