"""Admission control for the server port.

It limits the connections per source, the pending handshakes (the oldest is evicted, as a legitimate
peer needs milliseconds), the time of a handshake, and the bytes of incomplete frames. The
connections also share their time on the event loop.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Final

from .rejections import Reason, Rejections
from .work_queue import TaskThrottle, WorkQueue

HANDSHAKE_TIMEOUT: Final = 5.0
"""Seconds in which a peer must complete the handshake."""

PENDING_LIMIT: Final = 256
STREAMS_PER_SOURCE: Final = 100
HELD_LIMIT: Final = 64 * 1024 * 1024
"""Maximum bytes of incomplete frames over all streams."""


def close_gracefully(transport: asyncio.Transport) -> None:
    """Close a stream, and abort it if the peer is too slow to read what was written."""
    transport.close()
    if transport.get_write_buffer_size():
        asyncio.get_running_loop().call_later(HANDSHAKE_TIMEOUT, transport.abort)


class AdmittedConnection:
    """One accepted stream, from its first byte to its end."""

    def __init__(self, arrivals: AdmissionControl, source: str, end: asyncio.Transport) -> None:
        self.source = source
        self.arrivals = arrivals
        self.held = 0
        """Bytes that it has buffered."""
        self.check_address: Callable[[str], None] | None = None
        """Gets the address that the peer claims in its handshake, and may raise to reject it."""
        self._end = end
        self._timer: asyncio.TimerHandle | None = None

    def expect_handshake(self, timeout: float) -> None:
        """Reject the stream unless its handshake completes within ``timeout`` seconds."""
        self._timer = asyncio.get_running_loop().call_later(
            timeout, self.reject, Reason.SILENT, "handshake timed out"
        )

    def cancel_timer(self) -> None:
        """Undo :meth:`expect_handshake`; the handshake still counts as pending."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def settle(self) -> None:
        """Stop waiting for the handshake."""
        self.cancel_timer()
        self.arrivals.handshaking.pop(self, None)

    def welcome(self) -> None:
        """Record a successful handshake."""
        self.settle()
        self.arrivals.refusals.forget(self.source)

    def hold(self, size: int) -> bool:
        """Whether ``size`` bytes may be buffered for an incomplete frame.

        Over the limit, the stream that buffers most is evicted, so that Raft's frames still get
        through.
        """
        arrivals = self.arrivals
        arrivals.held += size - self.held
        self.held = size
        while size and arrivals.held > arrivals.held_limit:
            largest = arrivals.largest()
            if largest.held <= size:
                return False
            largest.hold(0)
            largest.reject(Reason.CROWDED, "too many bytes of unfinished frames")
        return True

    def refuse(self, reason: Reason, detail: str) -> None:
        """Record a rejection; the caller closes the stream."""
        self.arrivals.refusals.note(self.source, reason, detail)

    def reject(self, reason: Reason, detail: str) -> None:
        """Record a rejection, and abort the stream."""
        self.refuse(reason, detail)
        self.settle()
        self._end.abort()

    def leave(self) -> None:
        """Record that the stream has ended. Idempotent."""
        self.settle()
        self.hold(0)
        self.arrivals.forget(self)


class AdmissionControl:
    """Tracks the open inbound streams of a port."""

    def __init__(
        self,
        refusals: Rejections,
        *,
        handshake_timeout: float = HANDSHAKE_TIMEOUT,
        per_source: int = STREAMS_PER_SOURCE,
        ungreeted_limit: int = PENDING_LIMIT,
        held_limit: int = HELD_LIMIT,
    ) -> None:
        self.refusals = refusals
        self.per_source = per_source
        """Maximum streams per address; 0 means unlimited. May change at any time."""
        self.handshake_timeout = handshake_timeout
        self.held_limit = held_limit
        self.held = 0
        """Bytes of unfinished frames."""
        self.handshaking: dict[AdmittedConnection, None] = {}
        """The streams with a pending handshake, oldest first."""
        self.raft_work = WorkQueue(refusals.clock.now)
        self.call_work = WorkQueue(refusals.clock.now)
        """Separate from Raft's queue, so that no heartbeat waits behind RPC calls."""
        self.call_tasks = TaskThrottle(refusals.clock.now)
        self._handshake_limit = ungreeted_limit
        self._by_source: Counter[str] = Counter()
        self._all: dict[AdmittedConnection, None] = {}

    def __len__(self) -> int:
        return len(self._all)

    def admit(self, transport: asyncio.Transport) -> AdmittedConnection | None:
        """Admit an accepted stream; ``None`` if it was rejected and closed."""
        name = transport.get_extra_info("peername")
        source = str(name[0]) if name else ""
        if 0 < self.per_source <= self._by_source[source]:
            self.refusals.note(source, Reason.CROWDED, "too many connections from this address")
            transport.abort()
            return None
        if len(self.handshaking) >= self._handshake_limit:
            oldest = next(iter(self.handshaking))
            oldest.reject(Reason.CROWDED, "too many pending handshakes")
        arrival = AdmittedConnection(self, source, transport)
        self._by_source[source] += 1
        self._all[arrival] = None
        self.handshaking[arrival] = None
        arrival.expect_handshake(self.handshake_timeout)
        return arrival

    def largest(self) -> AdmittedConnection:
        """The stream that holds the most bytes."""
        return max(self._all, key=lambda arrival: arrival.held)

    def forget(self, arrival: AdmittedConnection) -> None:
        """Stop tracking ``arrival``."""
        if arrival in self._all:
            del self._all[arrival]
            self._by_source[arrival.source] -= 1
            if not self._by_source[arrival.source]:
                del self._by_source[arrival.source]
