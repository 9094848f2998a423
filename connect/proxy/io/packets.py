"""Sends and receives handover messages, with descriptors, over a Unix packet socket."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable
from typing import Final

from lictor.connect.proxy.handover import Message, decode, encode

from .interfaces import Listening

MAX_BYTES: Final = 200_000
MAX_SOCKETS: Final = 253
"""Source: unix(7), ``SCM_MAX_FD``."""


def inherited(fd: int) -> socket.socket:
    """The channel that the parent has passed as ``fd``."""
    channel = socket.socket(fileno=fd)
    channel.settimeout(0.0)
    return channel


def send(channel: socket.socket, message: Message, sockets: Iterable[Listening] = ()) -> None:
    """Send ``message`` with copies of ``sockets``. Raises OSError."""
    socket.send_fds(channel, [encode(message)], [each.fileno() for each in sockets])


def receive(channel: socket.socket) -> tuple[Message, list[socket.socket]]:
    """The next message and its sockets, which are none if there is no room for them all.

    Raises:
        OSError: none is waiting, the peer has gone, or the message is invalid.
    """
    packet, fds, flags, _ = socket.recv_fds(channel, MAX_BYTES, MAX_SOCKETS)
    sockets = [socket.socket(fileno=fd) for fd in fds]
    try:
        message = decode(packet)
    except ValueError as error:
        close_all(sockets)
        if not packet:
            raise ConnectionResetError("the other process has closed the connection") from None
        raise OSError(errno.EPROTO, f"invalid message: {error}") from error
    if flags & socket.MSG_CTRUNC:
        close_all(sockets)
        return message, []
    return message, sockets


def close_all(sockets: Iterable[Listening]) -> None:
    """Close each of ``sockets``."""
    for each in sockets:
        each.close()
