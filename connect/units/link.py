"""The messages between the privileged parent and the proxy or the relay, over Unix packet sockets.

All are of one release. The parent does not trust the proxy: no message of the proxy opens a port.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from typing import Final, TypeAlias

import msgspec
from msgspec import Struct

from .control import Process
from .model import Table, Unit

MAX_BYTES: Final = 4 << 20
MAX_SOCKETS: Final = 16
REPORT_INTERVAL: Final = 2.0
"""The most seconds between two :class:`Serving`, which also show that the proxy is alive."""


class Opened(Struct, frozen=True, tag=True):
    """To the proxy: serve a unit.

    The sockets are the unit's socket supply, its DNS socket, the log of its dropped UDP if
    ``has_udp_log``, and then its listeners.
    """

    process: Process
    unit: Unit
    name_server: str
    has_udp_log: bool
    redirected: tuple[str, ...] = ()
    """The addresses whose calls go to the unit's Envoy already, as a former proxy has asked."""


class EarlierCall(Struct, frozen=True):
    """A connection that a unit of the mesh had made before the callee's ports closed."""

    id: bytes
    caller: str
    """The caller's address."""
    port: int


class Served(Struct, frozen=True):
    """The present state of a unit that was opened."""

    process: Process
    unit: Unit
    earlier: tuple[EarlierCall, ...]


class Node(Struct, frozen=True, tag=True):
    """To the proxy: all units that it serves from now on."""

    units: tuple[Served, ...]
    table: Table
    has_successor: bool = False
    """Whether another proxy serves the units too, and keeps their registrations."""


class Redirect(Struct, frozen=True, tag=True):
    """To the parent: the destinations of a unit's calls that the proxy must get."""

    process: Process
    networks: tuple[str, ...]
    ports: tuple[int, ...]
    places: tuple[tuple[str, int], ...]
    held: tuple[str, ...] = ()
    name_servers: tuple[str, ...] = ()


class Cut(Struct, frozen=True, tag=True):
    """To the parent: reset these earlier calls to a unit."""

    process: Process
    ids: frozenset[bytes]


class Serving(Struct, frozen=True, tag=True):
    """To the parent: the units whose calls the proxy carries."""

    processes: frozenset[Process] = frozenset()
    registered: frozenset[Process] = frozenset()
    """The units that the agent knows, so that their Envoys can start."""
    obstacles: dict[str, str] = {}
    """What some units wait for, by container ID."""


class Probed(Struct, frozen=True, tag=True):
    """To the relay of probes: serve a pod. The sockets are a listener, and one for each probe."""

    unit: Unit


class PodStates(Struct, frozen=True, tag=True):
    """To the relay of probes: all pods of the node, each with what it waits for, if anything."""

    obstacles: dict[str, str]


Message: TypeAlias = Opened | Node | Redirect | Cut | Serving | Probed | PodStates

_decoder: Final[msgspec.msgpack.Decoder[Message]] = msgspec.msgpack.Decoder(Message)


def send(link: socket.socket, message: Message, sockets: Sequence[socket.socket] = ()) -> None:
    """Send ``message`` with copies of ``sockets``. Raises OSError."""
    socket.send_fds(link, [msgspec.msgpack.encode(message)], [each.fileno() for each in sockets])


def receive(link: socket.socket, max_sockets: int = 0) -> tuple[Message, list[socket.socket]]:
    """The next message, and its sockets.

    Raises:
        OSError: BlockingIOError if none waits; else the peer has gone, or must be replaced.
    """
    size = link.recv_into(bytearray(1), 1, socket.MSG_PEEK | socket.MSG_TRUNC)
    if not 0 < size <= MAX_BYTES:
        raise ConnectionResetError("the other process has closed the connection")
    if max_sockets:
        packet, descriptors, flags, _ = socket.recv_fds(link, size, max_sockets)
    else:
        packet, descriptors, flags = link.recv(size), [], 0
    sockets = [socket.socket(fileno=descriptor) for descriptor in descriptors]
    if flags & socket.MSG_CTRUNC:
        raise ConnectionError("too many files are open")
    try:
        return _decoder.decode(packet), sockets
    except ValueError as error:
        raise ConnectionError(f"invalid message: {error}") from error
