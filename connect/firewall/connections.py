"""Applies new rules to the TCP connections that began before them. Needs CAP_NET_ADMIN.

Source: Linux, ``inet_diag.h`` and ``nfnetlink_conntrack.h``. Functions raise OSError.
"""

from __future__ import annotations

import errno
import socket
import struct
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, NamedTuple

from .kernel import NETLINK_NETFILTER
from .netlink import ACKNOWLEDGED, DUMP, ask, attribute, attributes, exchange

LISTENING: Final = 1 << 10
CONNECTING: Final = 1 << 2
CONNECTED: Final = 1 << 1 | 1 << 4 | 1 << 5 | 1 << 8
CLOSING: Final = 1 << 6
"""Sets of TCP states. ``CONNECTED`` has the connections that are open in either direction,
and ``CLOSING`` those in ``TIME_WAIT``."""

SOCK_DIAG: Final = 4
_LIST, _DESTROY, _DELETE_TRACKING = 20, 21, 0x102
_UNCONNECTED: Final = 1 << 7
_MESSAGE_BYTES, _IPV6_ONLY = 72, 11
_NESTED: Final = 0x8000
_MAPPED: Final = bytes(10) + b"\xff\xff"


class InetSocket(NamedTuple):
    """A socket of this network, with the kernel's ``struct inet_diag_sockid``."""

    family: int
    id: bytes
    is_ipv6_only: bool = False
    user: int = 0
    """The ID of the user who has made it."""

    @property
    def port(self) -> int:
        """The socket's local port."""
        return int.from_bytes(self.id[:2])

    @property
    def addresses(self) -> tuple[bytes, bytes]:
        """The local address and the peer's address, as packets carry them."""
        local, peer = self.id[4:20], self.id[20:36]
        if self.family == socket.AF_INET:
            return local[:4], peer[:4]
        return local.removeprefix(_MAPPED), peer.removeprefix(_MAPPED)

    @property
    def host(self) -> str:
        """The socket's local address."""
        return str(ip_address(self.addresses[0]))

    @property
    def peer_host(self) -> str:
        """The peer's address, before any redirection."""
        return str(ip_address(self.addresses[1]))

    @property
    def peer_port(self) -> int:
        """The peer's port, before any redirection."""
        return int.from_bytes(self.id[2:4])

    @property
    def is_local(self) -> bool:
        """Whether the socket's peer is in this network namespace too."""
        local, peer = self.addresses
        return local == peer or ip_address(peer).is_loopback


def diagnostics_socket() -> socket.socket:
    """A socket that lists those of this thread's network namespace. It needs no privilege."""
    return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, SOCK_DIAG)


def tcp_sockets(link: socket.socket, states: int) -> list[InetSocket]:
    """The TCP sockets in one of ``states``, by a :func:`diagnostics_socket`."""
    return _sockets(link, socket.IPPROTO_TCP, states)


def waiting_udp_sockets(link: socket.socket) -> list[InetSocket]:
    """The UDP sockets that have no peer, by a :func:`diagnostics_socket`."""
    return _sockets(link, socket.IPPROTO_UDP, _UNCONNECTED)


def _sockets(link: socket.socket, protocol: int, states: int) -> list[InetSocket]:
    return [
        InetSocket(
            family, message[4:52], _is_ipv6_only(message), *struct.unpack_from("=I", message, 64)
        )
        for family in (socket.AF_INET, socket.AF_INET6)
        for message in exchange(link, _LIST, DUMP, _selection(family, protocol, states, bytes(48)))
    ]


def _is_ipv6_only(message: bytes) -> bool:
    return attributes(message[_MESSAGE_BYTES:]).get(_IPV6_ONLY) == b"\x01"


def reset(one: InetSocket) -> bool:
    """Reset a connection at both ends. Return False if the kernel cannot destroy sockets."""
    try:
        selection = _selection(one.family, socket.IPPROTO_TCP, CONNECTED, one.id)
        ask(SOCK_DIAG, _DESTROY, ACKNOWLEDGED, selection)
    except OSError as error:
        if error.errno == errno.EOPNOTSUPP:
            return False
        if error.errno not in {errno.ENOENT, errno.ESTALE}:  # it has just ended
            raise
    return True


def forget(one: InetSocket) -> None:
    """Delete a connection's tracking entry, so that NAT sees its next packet as the first."""
    local, peer = one.addresses
    family, kind = (socket.AF_INET, 1) if len(local) == 4 else (socket.AF_INET6, 3)
    hosts = attribute(kind, local) + attribute(kind + 1, peer)
    values = bytes([socket.IPPROTO_TCP]), one.id[:2], one.id[2:4]
    ports = b"".join(attribute(*each) for each in enumerate(values, 1))
    flow = attribute(_NESTED | 1, attribute(_NESTED | 1, hosts) + attribute(_NESTED | 2, ports))
    with suppress(FileNotFoundError):  # it is not tracked
        ask(NETLINK_NETFILTER, _DELETE_TRACKING, ACKNOWLEDGED, bytes([family, 0, 0, 0]) + flow)


def _selection(family: int, protocol: int, states: int, id_: bytes) -> bytes:
    return struct.pack("=BBxxI", family, protocol, states) + id_
