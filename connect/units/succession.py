"""Passes a node's pods from one parent to the next, with the listeners, so that no call is refused.

The parents may be of two releases. The successor connects, and gets packets until the connection
closes. Each has the sockets of one network, and as JSON that network's identity and their names.

Invariant: only the parent that holds the lock changes a pod's rules.
"""

from __future__ import annotations

import fcntl
import socket
from collections.abc import Iterable
from pathlib import Path
from typing import Final, TypeAlias

import msgspec

from .link import MAX_SOCKETS

Identity: TypeAlias = tuple[int, int]
Sockets: TypeAlias = dict[str, socket.socket]

TIMEOUT: Final = 5.0
"""Seconds for each packet."""
MAX_BYTES: Final = 4096


class _Header(msgspec.Struct, frozen=True):
    network: Identity
    names: tuple[str, ...]


class Succession:
    """The lock of the node, in ``folder``, which only root can enter. Methods raise OSError."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        folder.chmod(0o700)
        self._path = folder / "successor.sock"
        self._lock = (folder / "lock").open("w")

    def try_lock(self) -> socket.socket | None:
        """Take the lock if it is free, and return the listener at which a successor asks for it."""
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return None
        self._path.unlink(missing_ok=True)
        listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        listener.bind(str(self._path))
        listener.listen()
        return listener

    def unlock(self) -> None:
        """Leave the lock to the successor."""
        fcntl.flock(self._lock, fcntl.LOCK_UN)

    def inherit(self) -> dict[Identity, Sockets]:
        """Ask the holder of the lock to give it up; return its sockets. Also raises ValueError."""
        inherited: dict[Identity, Sockets] = {}
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as link:
            link.settimeout(TIMEOUT)
            link.connect(str(self._path))
            while True:
                packet, descriptors, _, _ = socket.recv_fds(link, MAX_BYTES, MAX_SOCKETS)
                sockets = [socket.socket(fileno=descriptor) for descriptor in descriptors]
                if not packet:
                    return inherited
                header = msgspec.json.decode(packet, type=_Header)
                inherited[header.network] = dict(zip(header.names, sockets, strict=True))


def bequeath(successor: socket.socket, networks: Iterable[tuple[Identity, Sockets]]) -> None:
    """Send the sockets of ``networks`` to ``successor``. Raises OSError."""
    successor.settimeout(TIMEOUT)
    for network, sockets in networks:
        header = msgspec.json.encode(_Header(network, tuple(sockets)))
        socket.send_fds(successor, [header], [each.fileno() for each in sockets.values()])
