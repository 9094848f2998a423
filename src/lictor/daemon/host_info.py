"""Host information for ``/v1/agent/host``: memory, CPU, system and disk.

Source: the names are gopsutil's, as Consul prints them, and the values are psutil's. A section
that cannot be collected is null, with the reason in ``Errors``.
"""

from __future__ import annotations

import os
import platform
from collections.abc import Callable
from typing import Any, Final

import psutil

ROOT: Final = "/"


def host_facts(wall: float) -> dict[str, Any]:
    """The host's information at time ``wall`` (seconds since the epoch)."""
    errors: list[str] = []
    return {
        "Memory": _collect(_memory, errors),
        "CPU": _collect(_processors, errors),
        "Host": _collect(lambda: _system(wall), errors),
        "Disk": _collect(_disk, errors),
        "CollectionTime": int(wall * 1e9),
        "Errors": errors or None,
    }


def _collect(collect: Callable[[], Any], errors: list[str]) -> Any:
    try:
        return collect()
    except (OSError, ValueError, LookupError, RuntimeError, psutil.Error) as error:
        errors.append(str(error))
        return None


def _memory() -> dict[str, Any]:
    sizes, swap = psutil.virtual_memory()._asdict(), psutil.swap_memory()
    percent = sizes.pop("percent")
    return {**sizes, "usedPercent": percent, "swaptotal": swap.total, "swapfree": swap.free}


def _processors() -> list[dict[str, Any]]:
    return [{"cpu": number, "cores": 1} for number in range(psutil.cpu_count() or 0)]


def _system(wall: float) -> dict[str, Any]:
    release = platform.freedesktop_os_release() if psutil.LINUX else {}
    names, boot_time = platform.uname(), int(psutil.boot_time())
    return {
        "hostname": names.node,
        "uptime": int(wall) - boot_time,
        "bootTime": boot_time,
        "procs": len(psutil.pids()),
        "os": names.system.lower(),
        "platform": release.get("ID", ""),
        "platformFamily": release.get("ID_LIKE", release.get("ID", "")),
        "platformVersion": release.get("VERSION_ID", ""),
        "kernelVersion": names.release,
        "kernelArch": names.machine,
    }


def _disk() -> dict[str, Any]:
    usage, inodes = psutil.disk_usage(ROOT), os.statvfs(ROOT)
    types = {mount.mountpoint: mount.fstype for mount in psutil.disk_partitions(all=True)}
    used = inodes.f_files - inodes.f_ffree
    return {
        "path": ROOT,
        "fstype": types.get(ROOT, ""),
        "total": usage.total,
        "free": usage.free,
        "used": usage.used,
        "usedPercent": usage.percent,
        "inodesTotal": inodes.f_files,
        "inodesUsed": used,
        "inodesFree": inodes.f_ffree,
        "inodesUsedPercent": used / inodes.f_files * 100 if inodes.f_files else 0.0,
    }
