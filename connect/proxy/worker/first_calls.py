"""Holds a pod's call to an unknown address, until the main process has said what that means."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, Protocol

from lictor.connect.proxy import ipc
from lictor.connect.proxy.io.interfaces import Socket
from lictor.connect.proxy.stats import Tally
from lictor.connect.proxy.tcp.worker_state import WorkerState
from lictor.connect.proxycfg.snapshot import PATIENT_TIMEOUT, Address

from .faults import Faults
from .listeners import Accepted

UNANSWERED: Final = "the proxy's main process has not looked the address up"


class Route(Protocol):
    """Routes one connection."""

    def __call__(self, *, is_outside: bool) -> Accepted:
        """With ``is_outside``, the connection's address is none of the mesh."""


class FirstCalls:
    """The calls of one pod that wait. ``send`` reaches the main process."""

    def __init__(
        self, state: WorkerState, faults: Faults, send: Callable[[ipc.Lookup], None]
    ) -> None:
        self._state, self._faults, self._send = state, faults, send
        self._waiting: dict[Address, dict[FirstCall, None]] = {}

    def hold(self, accepted: Socket, original: Address, route: Route) -> FirstCall:
        """The connection ``accepted``, which waits for the meaning of ``original``."""
        if original not in self._waiting:
            self._send(ipc.Lookup(original))
        call = FirstCall(self._state, accepted, route, partial(self._forget, original))
        self._waiting.setdefault(original, {})[call] = None
        return call

    def _forget(self, original: Address, call: FirstCall) -> None:
        calls = self._waiting.get(original, {})
        calls.pop(call, None)
        if not calls:
            self._waiting.pop(original, None)

    def release(self, located: ipc.Located) -> None:
        """Route the calls that have waited for ``located``."""
        for call in self._waiting.pop(located.address, ()):
            self._faults.guard(partial(call.go_on, is_outside=located.is_outside))


class FirstCall:
    """A connection that waits. No byte is read before it is routed."""

    def __init__(
        self,
        state: WorkerState,
        accepted: Socket,
        route: Route,
        on_abort: Callable[[FirstCall], None],
    ) -> None:
        self._state, self._accepted, self._route, self._on_abort = state, accepted, route, on_abort
        self._timer = state.io.at(state.io.now + PATIENT_TIMEOUT, self._on_timeout)

    def start(self) -> None:
        """Begin to wait."""
        self._state.outbound.add(self)

    def go_on(self, *, is_outside: bool) -> None:
        """Route the connection, unless it has been reset."""
        self._timer.cancel()
        if self in self._state.outbound:
            routed = self._route(is_outside=is_outside)
            self._state.outbound.discard(self)
            routed.start()

    def sample(self, gauges: Tally) -> None:
        """Do nothing: it has no upstream yet."""

    def abort(self, why: str, outcome: str) -> None:
        """Reset the connection."""
        self._timer.cancel()
        self._on_abort(self)
        if self in self._state.outbound:
            self._state.io.reset(self._accepted)
            self._state.forget(self)

    def drain(self) -> None:
        """Do nothing: the answer or the timeout ends the wait."""

    def _on_timeout(self) -> None:
        self.abort(UNANSWERED, "timeout")
