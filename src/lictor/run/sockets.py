"""The sockets of this network namespace: which ports are free, and who is connected to them."""

from __future__ import annotations

import errno
import os
import socket
from collections.abc import Iterable
from ipaddress import ip_address
from pathlib import Path

from lictor.connect.proxy.io.sockets import address_of, bound
from lictor.connect.proxycfg.snapshot import Address
from lictor.runtime.linux.tcp_table import ANY_STATE, CONNECTED, local_addresses


def is_listening(address: Address) -> bool:
    """Whether a socket has ``address``. A port gets no connection, which a proxy would forward."""
    if address.path:
        with socket.socket(socket.AF_UNIX) as probe:
            probe.setblocking(False)  # noqa: FBT003
            return probe.connect_ex(address.path) in {0, errno.EAGAIN}
    try:
        with bound(address, shared=False) as probe:
            probe.close()
    except PermissionError:  # a privileged port
        return any(local_addresses([address.port]))
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


def connection_count(port: int) -> int:
    """The number of open connections to ``port``."""
    return sum(1 for _ in local_addresses([port], CONNECTED))


def is_loopback(host: str) -> bool:
    """Whether only this host can reach ``host``."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def is_own_host(host: str) -> bool:
    """Whether ``host`` is an address of this network namespace."""
    try:
        family, kind, _, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)[0]
        with socket.socket(family, kind) as probe:
            probe.bind(address)
    except OSError:
        return False
    return True


def listening_hosts(port: int) -> list[str]:
    """The addresses at which something listens on ``port``."""
    return sorted({host for host, _ in local_addresses([port])})


def has_sockets(port: int) -> bool:
    """Whether ``port`` has any socket. A closed connection can keep a program from binding it."""
    return any(local_addresses([port], ANY_STATE))


def listeners_among(descriptors: Iterable[int]) -> list[Address]:
    """The addresses of those ``descriptors`` that are listening sockets."""
    found = []
    for number in descriptors:
        if Path(f"/proc/self/fd/{number}").is_socket():
            with socket.socket(fileno=os.dup(number)) as copy:
                is_known = copy.family in {socket.AF_INET, socket.AF_INET6, socket.AF_UNIX}
                if is_known and copy.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                    found.append(address_of(copy.getsockname()))
    return found


def address_towards(host: str, port: int) -> str:
    """Our address on the route to ``host``; empty if that is this host. Raises OSError."""
    found = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)
    family, kind, _, _, target = min(found, key=lambda each: each[0] != socket.AF_INET)
    with socket.socket(family, kind) as probe:
        probe.connect(target)  # sends nothing
        own: str = probe.getsockname()[0]
    return "" if own == target[0] or ip_address(own).is_loopback else own


class Reservations:
    """Keeps copies of ``lictor run`` that start together from both finding one port free.

    A reservation is an abstract Unix socket, which ends with this process.
    """

    def __init__(self) -> None:
        self._held: list[socket.socket] = []
        self._chosen: set[Address] = set()

    def choose(self, address: Address) -> bool:
        """Reserve ``address`` for one later :meth:`take`, if nothing listens on its port."""
        if listening_hosts(address.port) or not self.take(address):
            return False
        self._chosen.add(address)
        return True

    def take(self, address: Address) -> bool:
        """Reserve ``address``; return False if it is in use or reserved."""
        if address in self._chosen:
            self._chosen.remove(address)
            return True
        if is_listening(address):
            return False
        if address.path:
            return True
        marker = socket.socket(socket.AF_UNIX)
        try:
            marker.bind(f"\0lictor-run/{address}")
        except OSError as error:
            marker.close()
            return error.errno != errno.EADDRINUSE
        self._held.append(marker)
        return True

    def close(self) -> None:
        """Give up all reservations."""
        while self._held:
            self._held.pop().close()
