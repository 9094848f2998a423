"""Holds a call to a neighbor that is starting, until the proxy knows how to carry the call."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from lictor.connect.proxy.io.interfaces import Socket, Timer
from lictor.connect.proxy.stats import Tally
from lictor.connect.proxy.tcp.worker_state import WorkerState
from lictor.connect.proxycfg.snapshot import JOIN_TIMEOUT

from .listeners import Accepted

POLL_INTERVAL: Final = 0.02


def is_awaited(state: WorkerState, host: str) -> bool:
    """Whether a call to ``host`` must wait."""
    container = state.snapshot.container if state.snapshot else None
    return container is not None and host in container.awaited


class EarlyCall:
    """Calls ``route`` once ``host`` is not awaited any more. No byte is read before that."""

    def __init__(
        self, state: WorkerState, accepted: Socket, host: str, route: Callable[[], Accepted]
    ) -> None:
        self._state = state
        self._io = state.io
        self._accepted = accepted
        self._host = host
        self._route = route
        self._deadline = state.io.now + JOIN_TIMEOUT
        self._timer: Timer | None = None

    def start(self) -> None:
        """Begin to wait."""
        self._state.outbound.add(self)
        self._check()

    def sample(self, gauges: Tally) -> None:
        """Do nothing: it has no upstream yet."""

    def abort(self, why: str, outcome: str) -> None:
        """Reset the connection."""
        if self._timer is not None:
            self._timer.cancel()
        if self in self._state.outbound:
            self._io.reset(self._accepted)
            self._state.forget(self)

    def drain(self) -> None:
        """Do nothing: the deadline ends the wait."""

    def _check(self) -> None:
        if is_awaited(self._state, self._host) and self._io.now < self._deadline:
            self._timer = self._io.at(self._io.now + POLL_INTERVAL, self._check)
            return
        routed = self._route()
        self._state.outbound.discard(self)
        routed.start()
