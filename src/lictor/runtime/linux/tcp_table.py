"""The TCP sockets of this network namespace, which any user may read."""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

LISTENING: Final = frozenset({"0A"})
CONNECTED: Final = frozenset({"01", "03", "08"})
"""Established, being accepted, or half-closed by the peer. Source: Linux, ``tcp_states.h``."""
ANY_STATE: Final = frozenset(f"{number:02X}" for number in range(1, 13))


def local_addresses(
    ports: Iterable[int], states: frozenset[str] = LISTENING
) -> Iterator[tuple[str, int]]:
    """The host and the port of each socket that has one of ``ports`` and of ``states``."""
    return ((host, port) for host, port, _ in _sockets(ports, states))


def listening_users(port: int) -> set[int]:
    """The user IDs of the sockets that listen on ``port``."""
    return {int(rest.split()[3]) for _, _, rest in _sockets([port], LISTENING)}


def _sockets(ports: Iterable[int], states: frozenset[str]) -> Iterator[tuple[str, int, str]]:
    """The host, the port and the columns after the state."""
    wanted = {f"{port:04X}": port for port in ports}
    for name, family in (("tcp", socket.AF_INET), ("tcp6", socket.AF_INET6)):
        with suppress(FileNotFoundError), Path("/proc/net", name).open() as table:  # no IPv6
            table.readline()
            for line in table:
                _, local, _, state, rest = line.split(maxsplit=4)
                if states is LISTENING and state not in states:
                    break  # listeners come first
                host, _, port = local.partition(":")
                if port in wanted and state in states:
                    words = struct.iter_unpack("!I", bytes.fromhex(host))
                    packed = b"".join(struct.pack("=I", *word) for word in words)
                    address = socket.inet_ntop(family, packed).removeprefix("::ffff:")
                    yield address, wanted[port], rest
