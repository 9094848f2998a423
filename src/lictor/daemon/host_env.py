"""Loads the agent's configuration with this host's files, name, addresses and randomness."""

from __future__ import annotations

import array
import errno
import fcntl
import ipaddress
import os
import socket
import stat
import struct
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import Final

from lictor.registry.config import InterfaceAddress, Loaded, load
from lictor.registry.config.secrets.files import ReadSecret, stand_in
from lictor.runtime import credentials

from .hosts.defaults import HostDefaults

SYSTEMD_CREDENTIALS: Final = Path("/run/credentials")
"""The files below it exist only for a unit that runs, and systemd makes them at its start."""

_SIOCGIFCONF: Final = 0x8912
_SIOCGIFFLAGS: Final = 0x8913
_SIOCGIFNETMASK: Final = 0x891B
_FLAGS: Final = {"up": 1, "broadcast": 2, "loopback": 8, "point-to-point": 16, "multicast": 4096}
_IFREQ_SIZE: Final = 40
_MAX_ADDRESSES: Final = 1024
_IPV6_TABLE: Final = Path("/proc/net/if_inet6")
_ROUTES: Final = Path("/proc/net/route")


def read_secret_file(path: Path) -> str:
    """The secret in ``path``. Raises OSError or ValueError."""
    if not stat.S_ISREG(path.stat().st_mode):  # a pipe would block the agent at a reload
        raise ValueError("it is not a regular file")
    return credentials.read_secret(path)


def read_secret_outside_unit(path: Path) -> str:
    """Read a secret for a command that checks files. systemd's credentials get a stand-in."""
    return stand_in(path) if path.is_relative_to(SYSTEMD_CREDENTIALS) else read_secret_file(path)


def load_on_host(
    *,
    paths: Sequence[Path],
    fragments: Sequence[str] = (),
    flags: Mapping[str, object] | None = None,
    dev: bool = False,
    config_format: str | None = None,
    defaults: HostDefaults | None = None,
    read_secret: ReadSecret = read_secret_file,
) -> Loaded:
    """Load the configuration from these sources. Raises InvalidConfig."""
    return load(
        files=paths,
        fragments=fragments,
        flags=flags,
        dev=dev,
        config_format=config_format,
        read=Path.read_bytes,
        names=os.listdir,
        hostname=socket.gethostname(),
        rng=SystemRandom(),
        interfaces=interface_addresses,
        defaults=partial((defaults or HostDefaults()).below, interfaces=interface_addresses),
        read_secret=read_secret,
    )


def load_for_other_host(*, paths: Sequence[Path], config_format: str | None = None) -> Loaded:
    """Load ``paths`` to check them, and look at nothing else. Raises InvalidConfig."""
    return load(
        files=paths,
        config_format=config_format,
        read=Path.read_bytes,
        names=os.listdir,
        hostname="other-host",
        rng=SystemRandom(),
        is_other_host=True,
    )


def interface_addresses() -> list[InterfaceAddress]:
    """Every address of this host by interface, IPv4 first; link-local IPv6 is left out.

    Source: Linux, netdevice(7).
    """
    try:
        return [*_ipv4_addresses(), *_ipv6_addresses()]
    except OSError as error:  # other systems have other ioctl numbers
        if error.errno in (errno.EMFILE, errno.ENFILE):
            raise
        return _portable_addresses()


def _portable_addresses() -> list[InterfaceAddress]:
    """The addresses according to psutil, which does not know the default route."""
    import psutil

    states = psutil.net_if_stats()
    found = []
    for name, rows in psutil.net_if_addrs().items():
        named = states[name].flags if name in states else "up"
        flags = frozenset(named.replace("pointopoint", "point-to-point").split(",") & _FLAGS.keys())
        for row in rows:
            if row.family not in (socket.AF_INET, socket.AF_INET6):
                continue
            ip = ipaddress.ip_address(row.address)
            mask = ipaddress.ip_address(row.netmask) if row.netmask else None
            size = ip.max_prefixlen if mask is None else int(mask).bit_count()
            if ip.version == 4 or not ip.is_link_local:
                found.append(InterfaceAddress(name, str(ip), size=size, flags=flags))
    return sorted(found, key=lambda one: ":" in one.address)


def _ipv4_addresses() -> list[InterfaceAddress]:
    table = array.array("B", bytes(_IFREQ_SIZE * _MAX_ADDRESSES))
    address, size = table.buffer_info()
    default = _default_interface()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        answer = fcntl.ioctl(probe.fileno(), _SIOCGIFCONF, struct.pack("iL", size, address))
        used, _ = struct.unpack("iL", answer)
        rows = table.tobytes()[:used]
        found = []
        for at in range(0, used, _IFREQ_SIZE):
            row = rows[at : at + _IFREQ_SIZE]  # the interface name, then its address
            name = row[:16].partition(b"\0")[0].decode()
            mask = fcntl.ioctl(probe.fileno(), _SIOCGIFNETMASK, row)[20:24]
            found.append(
                InterfaceAddress(
                    name,
                    socket.inet_ntoa(row[20:24]),
                    size=int.from_bytes(mask).bit_count(),
                    flags=_flags(probe, name),
                    is_default=name == default,
                )
            )
    return found


def _flags(probe: socket.socket, name: str) -> frozenset[str]:
    row = fcntl.ioctl(probe.fileno(), _SIOCGIFFLAGS, name.encode().ljust(_IFREQ_SIZE, b"\0"))
    bits = int.from_bytes(row[16:18], sys.byteorder)
    return frozenset(flag for flag, bit in _FLAGS.items() if bits & bit)


def _default_interface() -> str:
    """The interface of the default route; empty if there is none."""
    if not _ROUTES.exists():
        return ""
    rows = [line.split() for line in _ROUTES.read_text().splitlines()[1:]]
    ways = [(int(row[6]), row[0]) for row in rows if row[1] == row[7] == "00000000"]
    return min(ways)[1] if ways else ""


def _ipv6_addresses() -> list[InterfaceAddress]:
    if not _IPV6_TABLE.exists():
        return []
    found = []
    default = _default_interface()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for line in _IPV6_TABLE.read_text().splitlines():
            digits, _, size, *_, name = line.split()
            address = ipaddress.IPv6Address(int(digits, 16))
            if not address.is_link_local:
                found.append(
                    InterfaceAddress(
                        name,
                        str(address),
                        size=int(size, 16),
                        flags=_flags(probe, name),
                        is_default=name == default,
                    )
                )
    return found
