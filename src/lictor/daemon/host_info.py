"""Host information for ``/v1/agent/host``: memory, CPU, system and disk.

Source: the JSON is gopsutil's, as Consul 1.8 was observed to print it; the values come from Linux's
``/proc``. A section that cannot be collected is null, with the reason in ``Errors``.
"""

from __future__ import annotations

import os
import platform
import re
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path("/")
_PAIR: Final = re.compile(r"^([^:\n]+?)\s*:[ \t]*(.*)$", re.MULTILINE)

MEMORY: Final[Mapping[str, str]] = {
    "total": "MemTotal", "available": "MemAvailable", "free": "MemFree", "active": "Active",
    "inactive": "Inactive", "buffers": "Buffers", "cached": "Cached", "writeback": "Writeback",
    "dirty": "Dirty", "writebacktmp": "WritebackTmp", "shared": "Shmem", "slab": "Slab",
    "sreclaimable": "SReclaimable", "sunreclaim": "SUnreclaim", "pagetables": "PageTables",
    "swapcached": "SwapCached", "commitlimit": "CommitLimit", "committedas": "Committed_AS",
    "hightotal": "HighTotal", "highfree": "HighFree", "lowtotal": "LowTotal",
    "lowfree": "LowFree", "swaptotal": "SwapTotal", "swapfree": "SwapFree", "mapped": "Mapped",
    "vmalloctotal": "VmallocTotal", "vmallocused": "VmallocUsed", "vmallocchunk": "VmallocChunk",
    "hugepagestotal": "HugePages_Total", "hugepagesfree": "HugePages_Free",
    "hugepagesize": "Hugepagesize",
}  # fmt: skip
"""Gopsutil's names for the lines of ``/proc/meminfo``."""


def host_facts(wall: float) -> dict[str, Any]:
    """The host's information at time ``wall`` (seconds since the epoch)."""
    errors: list[str] = []
    return {
        "Memory": _collect(lambda: memory(_read("/proc/meminfo")), errors),
        "CPU": _collect(lambda: processors(_read("/proc/cpuinfo")), errors),
        "Host": _collect(lambda: _system(wall), errors),
        "Disk": _collect(_disk, errors),
        "CollectionTime": int(wall * 1e9),
        "Errors": errors or None,
    }


def _collect(collect: Callable[[], Any], errors: list[str]) -> Any:
    try:
        return collect()
    except (OSError, ValueError, KeyError, IndexError) as error:
        errors.append(str(error))
        return None


def memory(text: str) -> dict[str, Any]:
    """``/proc/meminfo``, in bytes."""
    lines = dict(_PAIR.findall(text))
    sizes: dict[str, Any] = {}
    for name, line in MEMORY.items():
        amount, _, unit = lines.get(line, "0").partition(" ")
        sizes[name] = int(amount) * (1024 if unit == "kB" else 1)
    sizes["cached"] += sizes["sreclaimable"]
    used = sizes["total"] - sizes["free"] - sizes["buffers"] - sizes["cached"]
    head = {
        "total": sizes.pop("total"),
        "available": sizes.pop("available"),
        "used": used,
        "usedPercent": 0.0,
        "free": sizes.pop("free"),
        "active": sizes.pop("active"),
        "inactive": sizes.pop("inactive"),
    }
    if head["total"]:
        head["usedPercent"] = used / head["total"] * 100
    return {**head, "wired": 0, "laundry": 0, **sizes}


def processors(text: str) -> list[dict[str, Any]]:
    """``/proc/cpuinfo``: one row per processor."""
    rows: list[dict[str, Any]] = []
    for block in text.split("\n\n"):
        lines = dict(_PAIR.findall(block))
        if "processor" not in lines:
            continue
        rows.append(
            {
                "cpu": int(lines["processor"]),
                "vendorId": lines.get("vendor_id", ""),
                "family": lines.get("cpu family", ""),
                "model": lines.get("model", ""),
                "stepping": int(lines.get("stepping", "0")),
                "physicalId": lines.get("physical id", ""),
                "coreId": lines.get("core id", ""),
                "cores": 1,
                "modelName": lines.get("model name", ""),
                "mhz": float(lines.get("cpu MHz", "0")),
                "cacheSize": int(lines.get("cache size", "0").partition(" ")[0]),
                "flags": lines.get("flags", "").split(),
                "microcode": lines.get("microcode", ""),
            }
        )
    return rows


def _system(wall: float) -> dict[str, Any]:
    release = dict(re.findall(r'^(\w+)="?([^"\n]*)', _read("/etc/os-release"), re.MULTILINE))
    uptime = int(float(_read("/proc/uptime").split()[0]))
    names = platform.uname()
    return {
        "hostname": names.node,
        "uptime": uptime,
        "bootTime": int(wall) - uptime,
        "procs": sum(1 for entry in os.scandir("/proc") if entry.name.isdigit()),
        "os": names.system.lower(),
        "platform": release.get("ID", ""),
        "platformFamily": release.get("ID_LIKE", release.get("ID", "")),
        "platformVersion": release.get("VERSION_ID", ""),
        "kernelVersion": names.release,
        "kernelArch": names.machine,
        "virtualizationSystem": "",
        "virtualizationRole": "",
        "hostid": _host_id(),
    }


def _host_id() -> str:
    """The DMI product UUID (readable by root), else the machine ID, else the boot ID."""
    for path in ("/sys/class/dmi/id/product_uuid", "/etc/machine-id"):
        try:
            found = _read(path).strip().lower()
        except OSError:
            continue
        if found:
            return found
    return _read("/proc/sys/kernel/random/boot_id").strip()


def _disk() -> dict[str, Any]:
    usage = shutil.disk_usage(ROOT)
    inodes = os.statvfs(ROOT)
    used = inodes.f_files - inodes.f_ffree
    return {
        "path": str(ROOT),
        "fstype": _filesystem(),
        "total": usage.total,
        "free": usage.free,
        "used": usage.used,
        "usedPercent": usage.used / (usage.used + usage.free) * 100,
        "inodesTotal": inodes.f_files,
        "inodesUsed": used,
        "inodesFree": inodes.f_ffree,
        "inodesUsedPercent": used / inodes.f_files * 100 if inodes.f_files else 0.0,
    }


def _filesystem() -> str:
    mounts = [line.split() for line in _read("/proc/mounts").splitlines()]
    return next((kind for _, mount_point, kind, *_ in mounts if mount_point == str(ROOT)), "")


def _read(path: str) -> str:
    return Path(path).read_text(encoding="utf-8", errors="replace")
