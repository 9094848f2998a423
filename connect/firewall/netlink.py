"""Requests to the kernel by netlink. Functions raise OSError, and most need CAP_NET_ADMIN.

Source: Linux, ``netlink.h``, ``rtnetlink.h`` and ``nfnetlink_log.h``.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, NamedTuple

from .kernel import NETLINK_NETFILTER

ACKNOWLEDGED, DUMP, _REPLACE = 0x5, 0x301, 0x500
_ERROR, _DONE, _NEW_ROUTE, _DELETE_ROUTE, _CONFIGURE_LOG = 2, 3, 24, 25, 0x401
_MAIN_TABLE, _LOCAL_TABLE = 254, 255
_HEADER: Final = struct.Struct("=IHH8x")
_PAYLOAD: Final = 9
_GET_LINK, _GET_NAMESPACE_ID = 18, 90
_LINK_NAME, _LINK_NAMESPACE, _NAMESPACE_ID, _NAMESPACE_FILE = 3, 37, 1, 3
_LINK_GROUP, _RULESET_GROUP = 1 << 0, 1 << 6
_DELETE_TABLE, _MAX_READS = 0xA02, 1024
NO_NAMESPACE: Final = -1


class Link(NamedTuple):
    """A network interface."""

    number: int
    name: str
    peer_network: int
    """The :func:`namespace_id` of a veth's other end, or :data:`NO_NAMESPACE`."""


def attribute(kind: int, value: bytes) -> bytes:
    """Encode a netlink attribute: its length, ``kind``, and ``value`` padded to four bytes."""
    return struct.pack("=HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def ask(protocol: int, kind: int, flags: int, body: bytes) -> list[bytes]:
    """Send one netlink request to the kernel, and return the messages of the answer."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol) as link:
        return exchange(link, kind, flags, body)


def exchange(link: socket.socket, kind: int, flags: int, body: bytes) -> list[bytes]:
    """As :func:`ask`, over ``link``, which may belong to another network namespace."""
    messages: list[bytes] = []
    link.send(_HEADER.pack(_HEADER.size + len(body), kind, flags) + body)
    while True:
        for found, message in _messages(link.recv(65536)):
            if found in {_ERROR, _DONE}:
                if code := -struct.unpack_from("=i", message)[0]:
                    raise OSError(code, os.strerror(code))
                return messages
            messages.append(message)


def _messages(data: bytes, header: struct.Struct = _HEADER) -> Iterator[tuple[int, bytes]]:
    """Split ``data`` into netlink messages, and yield the kind and the content of each.

    Given the ``header`` of an attribute, the function splits attributes instead.
    """
    while data:
        length, kind, *_ = header.unpack_from(data)
        yield kind, data[header.size : length]
        data = data[length + -length % 4 :]


def attributes(data: bytes) -> dict[int, bytes]:
    """The values of the netlink attributes in ``data``, by their kinds."""
    return dict(_messages(data, struct.Struct("=HH")))


def links() -> list[Link]:
    """The interfaces of this thread's network."""
    found = []
    for message in ask(socket.NETLINK_ROUTE, _GET_LINK, DUMP, bytes(16)):
        values, (number,) = attributes(message[16:]), struct.unpack_from("=i", message, 4)
        name = values[_LINK_NAME].rstrip(b"\0").decode(errors="replace")
        found.append(Link(number, name, _namespace_id_in(values, _LINK_NAMESPACE)))
    return found


def namespace_id(descriptor: int) -> int:
    """The number by which :func:`links` has named the network ``descriptor``, if it has."""
    body = bytes(4) + attribute(_NAMESPACE_FILE, struct.pack("=I", descriptor))
    (message,) = ask(socket.NETLINK_ROUTE, _GET_NAMESPACE_ID, ACKNOWLEDGED, body)
    return _namespace_id_in(attributes(message[4:]), _NAMESPACE_ID)


def _namespace_id_in(values: dict[int, bytes], kind: int) -> int:
    return int(struct.unpack("=i", values[kind])[0]) if kind in values else NO_NAMESPACE


def link_changes() -> socket.socket:
    """A socket that is readable after an interface of this thread's network has changed."""
    return _subscription(socket.NETLINK_ROUTE, _LINK_GROUP)


def ruleset_changes() -> socket.socket:
    """A socket that is readable after the nftables of this thread's network have changed."""
    return _subscription(NETLINK_NETFILTER, _RULESET_GROUP)


def _subscription(protocol: int, groups: int) -> socket.socket:
    link = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, protocol)
    try:
        link.bind((0, groups))
    except OSError:
        link.close()
        raise
    return link


def discard_messages(subscription: socket.socket) -> None:
    """Empty a socket whose reader then looks at the whole state. So an overflow loses nothing."""
    with suppress(OSError):
        for _ in range(_MAX_READS):
            subscription.recv(1)


def may_have_lost_table(changes: socket.socket) -> bool:
    """Empty a socket of :func:`ruleset_changes`; return False if no table was deleted."""
    is_lost = False
    try:
        for _ in range(_MAX_READS):
            is_lost |= any(kind == _DELETE_TABLE for kind, _ in _messages(changes.recv(65536)))
    except BlockingIOError:
        return is_lost
    except OSError:  # an overflow has dropped messages
        return True
    return is_lost


def route_locally(address: str) -> None:
    """Add a route that delivers packets for ``address`` locally, though no interface has it."""
    body = _local_route(address, _MAIN_TABLE)
    ask(socket.NETLINK_ROUTE, _NEW_ROUTE, ACKNOWLEDGED | _REPLACE, body)


def allow_source(address: str, metric: int) -> None:
    """Let any socket bind to the IPv4 ``address``, though no interface has it.

    Each ``metric`` has a route of its own, so several holders need not know of each other.
    """
    body = _local_route(address, _LOCAL_TABLE) + attribute(6, struct.pack("=I", metric))
    ask(socket.NETLINK_ROUTE, _NEW_ROUTE, ACKNOWLEDGED | _REPLACE, body)


def disallow_source(address: str, metric: int) -> None:
    """Remove the route of :func:`allow_source`, if it exists."""
    body = _local_route(address, _LOCAL_TABLE) + attribute(6, struct.pack("=I", metric))
    with suppress(ProcessLookupError):  # the kernel's error for a missing route
        ask(socket.NETLINK_ROUTE, _DELETE_ROUTE, ACKNOWLEDGED, body)


def _local_route(address: str, table: int) -> bytes:
    packed = ip_address(address).packed
    family = socket.AF_INET if len(packed) == 4 else socket.AF_INET6
    static, host_scope, local = 4, 254, 2
    route = bytes([family, 8 * len(packed), 0, 0, table, static, host_scope, local, 0, 0, 0, 0])
    loopback = struct.pack("=I", socket.if_nametoindex("lo"))
    return route + attribute(1, packed) + attribute(4, loopback)


def packet_log(group: int) -> socket.socket:
    """Open a socket that receives the packets which firewall rules log to the nflog ``group``.

    The socket keeps working after the process has dropped its privileges.
    """
    link = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER)
    try:
        bind = struct.pack("!BBH", 0, 0, group) + attribute(1, b"\x01")
        exchange(link, _CONFIGURE_LOG, ACKNOWLEDGED, bind)
    except OSError:
        link.close()
        raise
    return link


def logged_ports(data: bytes) -> Iterator[int]:
    """Yield the destination port of each packet in ``data`` from a :func:`packet_log` socket."""
    for _, message in _messages(data):
        packet = attributes(message[4:]).get(_PAYLOAD)
        if packet:
            start = 4 * (packet[0] & 15) if packet[0] >> 4 == 4 else 40
            yield int.from_bytes(packet[start + 2 : start + 4])
