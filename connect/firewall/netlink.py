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
from typing import Final

from .kernel import NETLINK_NETFILTER

ACKNOWLEDGED, DUMP, _REPLACE = 0x5, 0x301, 0x500
_ERROR, _DONE, _NEW_ROUTE, _DELETE_ROUTE, _CONFIGURE_LOG = 2, 3, 24, 25, 0x401
_MAIN_TABLE, _LOCAL_TABLE = 254, 255
_HEADER: Final = struct.Struct("=IHH8x")
_PAYLOAD: Final = 9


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
