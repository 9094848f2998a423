"""A worker's listeners and admission control. Excess connections wait in the accept queue."""

from __future__ import annotations

import errno
from collections.abc import Callable, Container, Mapping
from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol, TypeAlias

from msgspec.structs import replace

from lictor.connect.proxy.io.interfaces import READ, Listening, Socket
from lictor.connect.proxy.io.packets import close_all
from lictor.connect.proxy.io.shared_memory import Row
from lictor.connect.proxy.io.sockets import BACKLOG
from lictor.connect.proxy.tcp.worker_state import WorkerState
from lictor.connect.proxy.tls.contexts import error_text
from lictor.connect.proxycfg.snapshot import Address

from .faults import Faults
from .socket_link import SocketLink

PUBLIC: Final = "public"
OTHER_PORTS: Final = "other ports"
MESH: Final = (PUBLIC, OTHER_PORTS)
"""The listeners for other sidecars."""
ACCEPT_BATCH: Final = 64
"""Connections accepted per readiness event."""
ACCEPT_PAUSE: Final = 0.1
"""Seconds that accepting pauses at a limit, unless capacity frees up earlier."""
CLIENT_HELLO_TIMEOUT: Final = 0.1
"""Seconds to send a ClientHello while others wait; a slower connection is parked."""
BUSY_HANDSHAKE_TIMEOUT: Final = 5.0
"""Seconds that a handshake may take while others wait."""
ALL: Final = 1.0
RESUME_ACCEPT_RATIO: Final = 0.75
"""Accepting resumes when usage falls below this share of the limit."""
BIND_RETRY_INTERVAL: Final = 2.0
"""Seconds until a failed bind, or an unusable leaf, is retried."""


class Accepted(Protocol):
    """An accepted connection."""

    def start(self) -> None:
        """Start serving it."""


ListenerSpecs: TypeAlias = dict[str, tuple[Address, Callable[[Socket], Accepted]]]
"""The address and connection factory of each listener, by name."""


@dataclass
class _Listener:
    """One listener."""

    name: str
    address: Address
    welcome: Callable[[Socket], Accepted]
    sockets: list[Listening] = field(default_factory=list)
    """More than one if they come from a proxy that had more workers."""
    is_borrowing: bool = False
    listeners: Row | None = None
    """Each worker's port for this listener, if there are several workers; 0 if unbound."""
    watched: bool = False
    paused: bool = False
    """Whether accepting is paused at a limit."""
    failing: str = ""


class Listeners:
    """The listeners of one worker.

    ``undecided`` returns how many connections of an upstream listener have no endpoint yet.
    ``occupied`` is called when a listener's state changes outside :meth:`hold`. An address that is
    in use is asked for over the channel ``sockets``.
    """

    def __init__(
        self,
        state: WorkerState,
        faults: Faults,
        undecided: Callable[[str], int],
        occupied: Callable[[], None],
        sockets: int | None = None,
    ) -> None:
        self._state = state
        self._io = state.io
        self._faults = faults
        self._of_upstream = undecided
        self._occupied = occupied
        self._by_name: dict[str, _Listener] = {}
        self._link = None if sockets is None else SocketLink(state.io, sockets, self._sockets_of)
        self.peak = 0
        """The peak number of connections; reset when memory is released."""
        state.on_capacity_freed = self._on_capacity_freed

    @property
    def listening(self) -> dict[str, Address]:
        """The bound addresses, by name."""
        return {
            listener.name: replace(listener.address, port=self._io.bound(listener.sockets[0]).port)
            for listener in self._by_name.values()
            if listener.sockets
        }

    @property
    def is_borrowing(self) -> bool:
        """Whether it is still unknown if some listener can be opened."""
        return any(one.is_borrowing and not one.failing for one in self._by_name.values())

    @property
    def failing(self) -> dict[str, str]:
        """The bind errors, by name."""
        return {one.name: one.failing for one in self._by_name.values() if one.failing}

    @property
    def bind_errors(self) -> dict[str, str]:
        """The bind errors, by address."""
        return {str(one.address): one.failing for one in self._by_name.values() if one.failing}

    def hold(self, desired: Mapping[str, tuple[Address, Callable[[Socket], Accepted]]]) -> None:
        """Open and close listeners to match ``desired``."""
        for name, listener in tuple(self._by_name.items()):
            if name not in desired or desired[name][0] != listener.address:
                self._leave(self._by_name.pop(name))
        for name, (address, welcome) in desired.items():
            if name not in self._by_name:
                self._by_name[name] = _Listener(name, address, welcome)
                self._bind(self._by_name[name])

    def accept_queued(self, names: Container[str]) -> None:
        """Accept what waits at these listeners, since closing them would reset it."""
        for listener in self._by_name.values():
            if listener.name in names:
                self._resume(listener)
                for each in listener.sockets:
                    self._accept(listener, each, READ, BACKLOG)

    def _bind(self, listener: _Listener) -> None:
        if self._by_name.get(listener.name) is not listener:
            return
        try:
            self._listen(listener)
        except OSError as error:
            why = f"listen {listener.address}: {error_text(error)}"
            if error.errno == errno.EADDRINUSE and self._link and self._link.is_open:
                listener.is_borrowing = True
                then = partial(self._on_borrowed, listener, why)
                self._link.borrow(listener.name, listener.address, then)
            else:
                self._fail(listener, why)
            return
        listener.failing = ""
        self._open(listener)

    def _fail(self, listener: _Listener, why: str) -> None:
        # another worker may still hold it from the previous snapshot, or have just opened it
        has_others = self._state.shared is not None or self._link is not None
        pause = ACCEPT_PAUSE if has_others and not listener.failing else BIND_RETRY_INTERVAL
        listener.failing = why
        self._io.at(self._io.now + pause, partial(self._retry_bind, listener))

    def _on_borrowed(self, listener: _Listener, why: str, sockets: list[Listening]) -> None:
        listener.is_borrowing = False
        if self._by_name.get(listener.name) is not listener:
            close_all(sockets)
            return
        if sockets:  # not noted in shared memory, so that each other worker borrows its share too
            listener.sockets, listener.failing = sockets, ""
            self._open(listener)
        else:
            self._fail(listener, why)
        self._occupied()

    def _sockets_of(self, name: str, address: str) -> list[Listening]:
        listener = self._by_name.get(name)
        return listener.sockets if listener and str(listener.address) == address else []

    def _listen(self, listener: _Listener) -> None:
        """Bind together with this proxy's other workers, and with no other process.

        ``SO_REUSEPORT`` would let any process of our user share the address and its connections. So
        the first worker checks that it is free, and the others follow it for the same name: to its
        port if the kernel chose one, and never to another upstream's.
        """
        together = self._state.shared
        if together is None or listener.address.path:
            if together is None or not together.own:  # a Unix socket has no SO_REUSEPORT
                listener.sockets = [self._io.listen(listener.address, shared=False)]
            return
        row = together.row(f"listeners {listener.name} {listener.address}")
        with together.turn():
            address = listener.address
            if row is not None and row.total:
                address = replace(address, port=max(row.others))
            elif row is not None:
                self._io.check_free(address)
            listener.sockets = [self._io.listen(address, shared=True)]
            if row is not None:
                row.add(self._io.bound(listener.sockets[0]).port)
                listener.listeners = row

    def _retry_bind(self, listener: _Listener) -> None:
        self._bind(listener)
        if listener.sockets:
            self._occupied()

    def _leave(self, listener: _Listener) -> None:
        self._shut(listener)
        if not listener.sockets:
            return
        together = self._state.shared
        with nullcontext() if together is None else together.turn():
            close_all(listener.sockets)
            listener.sockets = []
            if listener.listeners is not None:
                listener.listeners.add(-listener.listeners.own)

    def _open(self, listener: _Listener) -> None:
        if listener.sockets and not listener.watched and not listener.paused:
            listener.watched = True
            for each in listener.sockets:
                self._io.watch(each, partial(self._accept, listener, each), READ)

    def _shut(self, listener: _Listener) -> None:
        if listener.watched:
            listener.watched = False
            for each in listener.sockets:
                self._io.forget(each)

    def _accept(
        self, listener: _Listener, listening: Listening, _: int, limit: int = ACCEPT_BATCH
    ) -> None:
        for _attempt in range(limit):
            if not listener.watched:
                return
            if not self._has_capacity(listener, ALL) and not self._free_slot(listener):
                self._pause(listener)
                return
            try:
                accepted = self._io.accept(listening)
            except OSError:  # too many files are open
                self._close_parked()
                self._pause(listener)
                return
            if accepted is None:
                return
            self._begin(listener, accepted)
            self.peak = max(self.peak, self._state.connection_count)

    def _begin(self, listener: _Listener, accepted: Socket) -> None:
        try:
            one = listener.welcome(accepted)
        except Exception as error:  # noqa: BLE001 - no connection owns it yet
            self._faults.note(error)
            self._io.reset(accepted)
        else:
            self._faults.guard(one.start)

    def _has_capacity(self, listener: _Listener, share: float) -> bool:
        """Whether usage is below ``share`` of the limits."""
        state, bounds = self._state, self._state.bounds
        return (
            state.accepted_count < state.connection_limit * share
            and self._undecided(listener) < bounds.max_handshakes * share
        )

    def _undecided(self, listener: _Listener) -> int:
        """How many connections of ``listener`` are still being set up."""
        if listener.name in MESH:
            return len(self._state.handshaking)
        return self._of_upstream(listener.name)

    def _free_slot(self, listener: _Listener) -> bool:
        """Park or close slow handshakes in favor of waiting ones; return whether any can start.

        This defeats clients that only occupy slots, since legitimate ones need less time.
        """
        state, now = self._state, self._io.now
        if listener.name in MESH:
            for one, since in tuple(state.handshaking.items()):
                if one.silent and since + CLIENT_HELLO_TIMEOUT <= now:
                    del state.handshaking[one]
                    state.parked[one] = None
                elif since + BUSY_HANDSHAKE_TIMEOUT <= now:
                    self._faults.abort(one, "shed under load", "timeout")
        if state.accepted_count >= state.connection_limit:
            self._close_parked()
        return self._has_capacity(listener, ALL)

    def _close_parked(self) -> None:
        """At the connection limit, close parked connections."""
        for one in tuple(self._state.parked):
            self._faults.abort(one, "shed under load", "timeout")

    def _pause(self, listener: _Listener) -> None:
        listener.paused = True
        self._shut(listener)
        self._io.at(self._io.now + ACCEPT_PAUSE, partial(self._resume, listener))

    def _resume(self, listener: _Listener) -> None:
        listener.paused = False
        self._open(listener)

    def _on_capacity_freed(self) -> None:
        """Capacity was freed: resume accepting once enough is available."""
        for listener in self._by_name.values():
            if listener.paused and self._has_capacity(listener, RESUME_ACCEPT_RATIO):
                self._resume(listener)
