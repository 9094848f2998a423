"""What the kernel says about a running process. Functions raise OSError. Source: proc(5)."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

_LISTENING: Final = {"tcp": "0A", "tcp6": "0A", "udp": "07", "udp6": "07"}
"""The state code of a listening socket, for each socket table in ``/proc/PID/net``."""


def environment(pid: int) -> dict[str, str]:
    """Read the environment variables with which the process ``pid`` was started."""
    rows = os.fsdecode(Path(f"/proc/{pid}/environ").read_bytes()).split("\0")
    return {name: value for name, _, value in (it.partition("=") for it in rows if it)}


def listening_ports(pid: int) -> frozenset[int]:
    """The TCP and UDP ports on which the process listens."""
    process, sockets, ports = Path(f"/proc/{pid}"), set[str](), set[int]()
    for descriptor in (process / "fd").iterdir():
        with suppress(FileNotFoundError):  # it was closed meanwhile
            sockets.add(str(descriptor.readlink()))
    for table, state in _LISTENING.items():
        with suppress(FileNotFoundError):  # a kernel without IPv6
            for row in map(str.split, (process / "net" / table).read_text().splitlines()[1:]):
                if row[3] == state and f"socket:[{row[9]}]" in sockets:
                    ports.add(int(row[1].partition(":")[2], 16))
    return frozenset(ports)


def has_capabilities(program: str) -> bool:
    """Whether ``setcap`` has given the file ``program`` any Linux capability."""
    try:
        return bool(os.getxattr(program, "security.capability"))
    except OSError:  # also on a file system without such attributes
        return False
