"""Sockets of another network namespace, which a privileged process makes on request.

A socket stays in the namespace in which it was made. A request carries the socket for its reply,
so several processes can share one channel.
"""

from __future__ import annotations

import errno
import socket
from collections import defaultdict
from enum import IntEnum
from typing import Final

from lictor.connect.errors import ConnectError
from lictor.connect.firewall.connections import SOCK_DIAG

MAX_BATCH: Final = 32
TIMEOUT: Final = 1.0
"""Seconds for a reply. The maker has a thread that does nothing else."""


class Kind(IntEnum):
    """The sockets that can be requested."""

    TCP = 0
    TCP6 = 1
    UDP = 2
    DIAGNOSTICS = 3
    """Lists the namespace's sockets."""
    UDP6 = 4


ARGUMENTS: Final = {
    Kind.TCP: (socket.AF_INET, socket.SOCK_STREAM, 0),
    Kind.TCP6: (socket.AF_INET6, socket.SOCK_STREAM, 0),
    Kind.UDP: (socket.AF_INET, socket.SOCK_DGRAM, 0),
    Kind.UDP6: (socket.AF_INET6, socket.SOCK_DGRAM, 0),
    Kind.DIAGNOSTICS: (socket.AF_NETLINK, socket.SOCK_RAW, SOCK_DIAG),
}
"""The family, the type and the protocol of each kind."""


class NoSocket(OSError, ConnectError):
    """The maker is gone or slow, or a process has too many open files."""


class SocketSupply:
    """Takes sockets from the maker behind ``channel``, in batches that grow with the demand."""

    def __init__(self, channel: socket.socket) -> None:
        self.channel = channel
        self._spare: dict[Kind, list[int]] = defaultdict(list)
        self._batches: dict[Kind, int] = defaultdict(lambda: 1)

    def take(self, kind: Kind) -> socket.socket:
        """A new blocking socket. Raises NoSocket."""
        spare = self._spare[kind]
        if not spare:
            count = self._batches[kind]
            self._batches[kind] = min(2 * count, MAX_BATCH)
            spare += self._request(kind, count)
        return socket.socket(*ARGUMENTS[kind], spare.pop())

    def tcp(self, family: int) -> socket.socket:
        """A new TCP socket of ``family``. Raises NoSocket."""
        return self.take(Kind.TCP6 if family == socket.AF_INET6 else Kind.TCP)

    def udp(self, peer: str) -> socket.socket:
        """A new UDP socket for the address ``peer``. Raises NoSocket."""
        return self.take(Kind.UDP6 if ":" in peer else Kind.UDP)

    def close(self) -> None:
        """Close the channel, and the spare sockets, which keep their namespace alive."""
        self.channel.close()
        for spare in self._spare.values():
            while spare:
                socket.close(spare.pop())

    def _request(self, kind: Kind, count: int) -> list[int]:
        try:
            ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            with ours:
                with theirs:
                    socket.send_fds(self.channel, [bytes([kind, count])], [theirs.fileno()])
                ours.settimeout(TIMEOUT)
                descriptors = socket.recv_fds(ours, 1, count)[1]
        except OSError as error:
            raise NoSocket(errno.ENOBUFS, f"no socket in the unit's network: {error}") from error
        if not descriptors:
            raise NoSocket(errno.ENOBUFS, "no socket in the unit's network")
        return descriptors
