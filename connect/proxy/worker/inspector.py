"""Finds the host name that a redirected connection asks for, without consuming any of its bytes."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from lictor.connect.discovery.hosts import canonical_host
from lictor.connect.proxy.io.interfaces import READ, Socket, Timer
from lictor.connect.proxy.policy.transparent import Requested
from lictor.connect.proxy.stats import Tally
from lictor.connect.proxy.tcp.worker_state import WorkerState
from lictor.connect.proxy.tls.client_hello import HANDSHAKE, server_name

from .listeners import Accepted

MAX_BYTES: Final = 64 * 1024
"""Bytes inspected; a connection that has named no host within them names none."""
POLL_INTERVAL: Final = 0.01
"""Seconds between looks at an incomplete message, for which the socket stays readable."""
_METHOD: Final = re.compile(rb"[A-Z-]+(?: |\Z)")
_HOST: Final = re.compile(rb"\nhost:[ \t]*([^:\s]*)", re.IGNORECASE)


def requested(data: bytes) -> Requested | None:
    """The SNI or ``Host`` at the start of a connection; ``None`` if more bytes are needed."""
    if data.startswith(HANDSHAKE):
        name = server_name(data)
        return None if name is None else Requested(canonical_host(name), http=False)
    if not _METHOD.match(data):
        return Requested()
    head, complete, _ = data.partition(b"\r\n\r\n")
    found = _HOST.search(head)
    host = canonical_host(found[1].decode("latin-1")) if found else ""
    return Requested(host, http=True) if complete else None


class Inspector:
    """Holds a connection until it names a host or stays silent too long, then calls ``route``."""

    def __init__(
        self, state: WorkerState, accepted: Socket, route: Callable[[Requested], Accepted]
    ) -> None:
        self._state = state
        self._io = state.io
        self._accepted = accepted
        self._route = route
        self._deadline = state.io.now + state.bounds.handshake_timeout
        self._timer: Timer | None = None
        self._watched = False

    def start(self) -> None:
        """Wait for the first bytes."""
        self._state.outbound.add(self)
        self._io.watch(self._accepted, self._inspect, READ)
        self._watched = True
        self._timer = self._io.at(self._deadline, self._inspect)

    def sample(self, gauges: Tally) -> None:
        """Do nothing: it has no upstream yet."""

    def abort(self, why: str, outcome: str) -> None:
        """Reset the connection."""
        if self in self._state.outbound:
            self._stop_waiting()
            self._io.reset(self._accepted)
            self._state.forget(self)

    def drain(self) -> None:
        """Do nothing: the deadline ends the wait."""

    def _inspect(self, _: int = 0) -> None:
        self._stop_waiting()
        try:
            data = self._io.peek(self._accepted, MAX_BYTES)
        except OSError as error:
            self.abort(str(error), "reset")
            return
        found = requested(data)
        if found is None and len(data) < MAX_BYTES and self._io.now < self._deadline:
            self._timer = self._io.at(self._io.now + POLL_INTERVAL, self._inspect)
            return
        routed = self._route(found or Requested())
        self._state.outbound.discard(self)
        routed.start()

    def _stop_waiting(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._watched:
            self._io.forget(self._accepted)
        self._timer, self._watched = None, False
