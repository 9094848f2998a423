"""The IP addresses of this network namespace, which any user may read. Source: netdevice(7)."""

from __future__ import annotations

import array
import fcntl
import socket
import struct
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from typing import Final

SIOCGIFCONF: Final = 0x8912
IFREQ_SIZE: Final = 40
MAX_ADDRESSES: Final = 1024


def own_addresses() -> list[str]:
    """The addresses of all interfaces except those of loopback, with IPv4 first."""
    table = array.array("B", bytes(IFREQ_SIZE * MAX_ADDRESSES))
    start, size = table.buffer_info()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        used, _ = struct.unpack(
            "iL", fcntl.ioctl(probe, SIOCGIFCONF, struct.pack("iL", size, start))
        )
    rows = table.tobytes()
    found: list[IPv4Address | IPv6Address] = [
        IPv4Address(rows[at + 20 : at + 24]) for at in range(0, used, IFREQ_SIZE)
    ]
    with suppress(FileNotFoundError):  # no IPv6
        lines = Path("/proc/net/if_inet6").read_bytes().splitlines()
        found += [IPv6Address(int(line[:32], 16)) for line in lines]
    return [str(each) for each in dict.fromkeys(found) if not each.is_loopback]
