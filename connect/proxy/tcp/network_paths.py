"""Whether the network lets a unit reach a neighbor, although its calls do not cross the network.

A *probe* is a real connection attempt to the neighbor's port, which the neighbor's kernel answers.
So separate networks and the host's firewall decide as they do without the mesh.

Invariants
    N1  A path is probed while a call uses it or waits for it, and is then forgotten.
    N2  The calls on a path end within ``INTERVAL + MAX_MISSES * PROBE_TIMEOUT`` of its loss.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from lictor.connect.proxy.io.interfaces import WRITE, Socket, Timer, WorkerIO
from lictor.connect.proxy.io.supply import NoSocket
from lictor.connect.proxy.tls.contexts import error_text
from lictor.connect.proxycfg.snapshot import Address

INTERVAL: Final = 0.9
"""Seconds from a probe's success to the next probe."""
PROBE_TIMEOUT: Final = 0.25
MAX_MISSES: Final = 4
"""Failed probes in a row that close a path. Fewer may be packets that a busy host has dropped."""
EXHAUSTED_PAUSE: Final = 0.1
LOST: Final = "the network keeps the caller from this address"


class Traveler(Protocol):
    """A call that waits for a path, or uses it."""

    def on_path_open(self) -> None:
        """The path that it waited for is open."""

    def on_path_closed(self, why: str) -> None:
        """The call must end."""


class NetworkPath:
    """The way from one unit to one port of a neighbor."""

    def __init__(self, paths: NetworkPaths, address: Address) -> None:
        self._paths = paths
        self._io = paths.io
        self._address = address
        self._travelers: set[Traveler] = set()
        self._was_used = True
        self._misses = 0
        self._probe: tuple[Socket, Timer] | None = None
        self.is_open = False
        self.source = ""
        """The caller's address on this path, once the path is open."""

    def join(self, traveler: Traveler) -> None:
        """Notify ``traveler`` of each change, until it leaves."""
        self._travelers.add(traveler)
        self._was_used = True

    def leave(self, traveler: Traveler) -> None:
        """Undo :meth:`join`."""
        self._travelers.discard(traveler)

    def probe(self) -> None:
        """Start the next probe, unless the path is unused: N1."""
        was_used, self._was_used = self._was_used, False
        if not (self._travelers or (was_used and not self._misses)):
            self._paths.forget(self._address)
            return
        try:
            socket = self._paths.start_probe(self._address)
        except NoSocket:  # which says nothing about the network
            self._io.at(self._io.now + EXHAUSTED_PAUSE, self.probe)
        except OSError as error:
            self._on_miss(error)
        else:
            self._probe = socket, self._io.at(self._io.now + PROBE_TIMEOUT, self._finish)
            self._io.watch(socket, self._finish, WRITE)

    def _finish(self, _: int = 0) -> None:
        """Read the socket's state: after a long turn, the timer can come before the event."""
        assert self._probe is not None
        io, (socket, timer), self._probe = self._io, self._probe, None
        timer.cancel()
        error, is_connected = io.failure(socket), bool(io.peer(socket).host)
        source = io.bound(socket).host
        io.forget(socket)
        io.reset(socket)
        if not is_connected:
            self._on_miss(error)
            return
        was_open, self.is_open, self.source, self._misses = self.is_open, True, source, 0
        io.at(io.now + INTERVAL, self.probe)
        for traveler in () if was_open else tuple(self._travelers):
            self._notify(traveler, traveler.on_path_open)

    def _on_miss(self, error: OSError | None) -> None:
        """Without an ``error``, the probe got no answer, and calls that wait go on waiting."""
        self._misses += 1
        is_over = self._misses >= MAX_MISSES if self.is_open else error is not None
        if not is_over:
            self._io.at(self._io.now + (PROBE_TIMEOUT if error else 0.0), self.probe)
            return
        self._paths.forget(self._address)
        why = error_text(error) if error else LOST
        for traveler in tuple(self._travelers):  # N2
            self._notify(traveler, partial(traveler.on_path_closed, why))

    def _notify(self, traveler: Traveler, action: Callable[[], None]) -> None:
        if traveler in self._travelers:
            try:
                action()
            except Exception as error:  # noqa: BLE001 - it ends its own connection
                self._io.caught(action, error)


class NetworkPaths:
    """The paths that one unit uses. ``start_probe`` begins a connection, and raises OSError."""

    def __init__(self, io: WorkerIO, start_probe: Callable[[Address], Socket]) -> None:
        self.io = io
        self.start_probe = start_probe
        self._paths: dict[Address, NetworkPath] = {}

    def to(self, address: Address) -> NetworkPath:
        """The path to ``address``. A new one is probed at the end of this loop iteration."""
        if (path := self._paths.get(address)) is None:
            path = self._paths[address] = NetworkPath(self, address)
            self.io.last(path.probe)
        return path

    def forget(self, address: Address) -> None:
        """Let the next call to ``address`` wait for a new probe."""
        del self._paths[address]
