"""Ends mesh connections whose peer has vanished without a reset.

TCP keepalive covers only idle connections: unacknowledged data is sent again for a quarter of an
hour. ``TCP_USER_TIMEOUT`` would shorten that, but it also ends the connection of a live peer that
pauses its reading. So the owner of a socket calls :func:`check` at intervals.
"""

from __future__ import annotations

import os
import socket
import struct
import sys
from typing import Final

IDLE: Final = 60
"""Idle seconds before the first probe. It is an option of Envoy's listeners, which must stay."""
INTERVAL: Final = 10
"""Seconds between probes, and between checks."""
PROBES: Final = 5
MAX_SILENCE: Final = IDLE + PROBES * INTERVAL
MIN_UNANSWERED: Final = 3
"""Silence alone proves nothing: a peer that does not read is probed only every two minutes."""
TCP_INFO: Final = struct.Struct("BxBB40xI4xII")
"""Linux's state, retransmits, probes, last_data_sent, last_data_recv and last_ack_recv, in ms."""
SYN_SENT: Final = 2


def enable(one: socket.socket) -> None:
    """Set the mesh's timeouts on a TCP socket. Accepted sockets inherit those of their listener."""
    one.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        ("TCP_KEEPIDLE", IDLE),
        ("TCP_KEEPINTVL", INTERVAL),
        ("TCP_KEEPCNT", PROBES),
        ("TCP_USER_TIMEOUT", 0),
    ):
        if hasattr(socket, name):
            one.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def has_vanished(tcp_info: bytes) -> bool:
    """Whether the peer of a socket with :func:`enable` has stopped answering."""
    if len(tcp_info) < TCP_INFO.size:
        return False  # qemu-user passes on four bytes, which leaves the kernel's own timeouts
    state, retransmits, probes, since_sent, since_data, since_ack = TCP_INFO.unpack(tcp_info)
    # An earlier outage can inflate the round-trip time, and retransmissions are then minutes apart.
    is_overdue = retransmits and INTERVAL * 1000 <= since_sent < since_ack
    is_unanswered = state != SYN_SENT and (is_overdue or max(retransmits, probes) >= MIN_UNANSWERED)
    return bool(is_unanswered and min(since_data, since_ack) >= MAX_SILENCE * 1000)


def check(one: socket.socket) -> None:
    """If the peer has vanished, make the socket fail as after a reset.

    Raises:
        OSError: it is closed, or not a TCP socket.
    """
    if sys.platform == "linux" and has_vanished(
        one.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO.size)
    ):
        import ctypes  # large, and seldom needed

        # connect(2) to AF_UNSPEC disconnects; after a shutdown, the stream would look complete
        if ctypes.CDLL(None, use_errno=True).connect(one.fileno(), bytes(16), 16):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
