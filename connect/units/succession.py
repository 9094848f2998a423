"""Passes a node's pods from one parent to the next, with the listeners, so that no call is refused.

The parents may be of two releases. The successor connects, and gets packets until the connection
closes. Each has the sockets of one network, and a :class:`_Header` as JSON.

Invariant: only the parent that holds the lock changes a pod's rules.
"""

from __future__ import annotations

import fcntl
import socket
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from .link import MAX_SOCKETS
from .rules import Redirected

Identity: TypeAlias = tuple[int, int]

TIMEOUT: Final = 5.0
"""Seconds for each packet."""
MAX_BYTES: Final = 128 * 1024


class _Header(msgspec.Struct, frozen=True):
    network: Identity
    names: tuple[str, ...]
    """Of the sockets."""
    redirected: dict[str, Any] | None = None
    """The fields of :class:`Redirected`, unless they are too large."""


class Estate(NamedTuple):
    """What a successor gets of one network."""

    sockets: dict[str, socket.socket]
    redirected: Redirected | None
    """The calls that the former proxy gets. It carries them until the next one is ready."""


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

    def inherit(self) -> dict[Identity, Estate]:
        """Ask the holder of the lock to give it up; return its sockets. Also raises ValueError."""
        inherited: dict[Identity, Estate] = {}
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as link:
            link.settimeout(TIMEOUT)
            link.connect(str(self._path))
            while True:
                packet, descriptors, _, _ = socket.recv_fds(link, MAX_BYTES, MAX_SOCKETS)
                sockets = [socket.socket(fileno=descriptor) for descriptor in descriptors]
                if not packet:
                    return inherited
                header = msgspec.json.decode(packet, type=_Header)
                named = dict(zip(header.names, sockets, strict=True))
                inherited[header.network] = Estate(named, _redirected(header.redirected))


def _redirected(fields: dict[str, Any] | None) -> Redirected | None:
    if fields is None:
        return None
    return msgspec.convert([fields.get(name, ()) for name in Redirected._fields], Redirected)


def bequeath(successor: socket.socket, networks: Iterable[tuple[Identity, Estate]]) -> None:
    """Send ``networks`` to ``successor``. Raises OSError."""
    successor.settimeout(TIMEOUT)
    for network, (sockets, redirected) in networks:
        fields = None if redirected is None else redirected._asdict()
        header = msgspec.json.encode(_Header(network, tuple(sockets), fields))
        if len(header) > MAX_BYTES:
            header = msgspec.json.encode(_Header(network, tuple(sockets)))
        socket.send_fds(successor, [header], [each.fileno() for each in sockets.values()])
