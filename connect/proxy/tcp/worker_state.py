"""A worker's shared state: the current snapshot, what is derived from it, and its connections."""

from __future__ import annotations

import errno
from collections.abc import Callable, Mapping
from typing import Final, Protocol

from msgspec.structs import replace

from lictor.connect.firewall.sources import stand_in
from lictor.connect.intentions.flows import Flows
from lictor.connect.proxy.access_log import Access, tapped, timestamp
from lictor.connect.proxy.io.interfaces import Socket, WorkerIO
from lictor.connect.proxy.io.shared_memory import SharedMemory
from lictor.connect.proxy.policy.circuit_breaker import Meter
from lictor.connect.proxy.policy.key_misses import KeyMisses
from lictor.connect.proxy.policy.outlier_detection import MAX_TIME
from lictor.connect.proxy.policy.rbac import Admission, RBACFilter
from lictor.connect.proxy.route_counts import RouteCounters
from lictor.connect.proxy.stats import (
    BYTES,
    CONNECT_SECONDS,
    CONNECTIONS,
    EJECTIONS,
    OBSERVED,
    OBSERVED_OPEN,
    OPEN,
    OTHER_PORT_ERRORS,
    OTHER_PORT_SECONDS,
    RELAYED,
    Metric,
    Tally,
)
from lictor.connect.proxy.tls.contexts import Contexts, Sessions
from lictor.connect.proxy.tracing import Tracer
from lictor.connect.proxycfg.snapshot import (
    HTTP,
    PERMISSIVE,
    TCP,
    Address,
    Bounds,
    Policy,
    Public,
    Snapshot,
)
from lictor.connect.traffic.first_bytes import SILENT as SILENT_CALLER
from lictor.connect.traffic.first_bytes import observe
from lictor.connect.traffic.paths import PathCounters
from lictor.connect.traffic.tap import TapBuffer
from lictor.runtime.logs.path_failures import PathFailures

from .batch_relay import BatchRelay
from .network_paths import NetworkPaths
from .relay import Relay

SPARE_FILES: Final = 64
"""File descriptors reserved for the worker itself, including its listeners."""
DRAIN_GRACE: Final = 1.0
"""Seconds that an idle HTTP connection of a draining proxy waits for a last request."""
MIN_OPEN: Final = 0.9
"""Seconds from which an open or silent connection is more than a probe."""
OK: Final = "ok"
SILENT: Final = "silent"
"""The outcome of a connection that closed without sending anything; it is not logged."""
NOT_CONNECTED: Final = frozenset({"no_endpoint", "handshake", "overflow", "timeout"})
"""The outcomes of connections that were never relayed."""
EXHAUSTED: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
"""Errors that mean local resource exhaustion."""


class Connection(Protocol):
    """One connection, at any stage."""

    def abort(self, why: str, outcome: str) -> None:
        """Reset the connection."""

    def drain(self) -> None:
        """Close as soon as nothing is in flight, as for a shutdown."""

    def sample(self, gauges: Tally) -> None:
        """Count what it has carried so far, for a report."""


class InboundConnection(Connection, Protocol):
    """A connection from another sidecar."""

    @property
    def silent(self) -> bool:
        """Whether its ClientHello is still missing or incomplete."""

    @property
    def requesting_peer(self) -> str:
        """The peer label, while an HTTP request is in flight."""

    def reauthorize(self) -> None:
        """Re-authorize after a policy change, and close the connection if it is denied."""


class WorkerState:
    """Shared by everything in a worker. ``log_access`` receives access log entries."""

    def __init__(
        self,
        io: WorkerIO,
        log_access: Callable[[Access], None],
        shared: SharedMemory | None = None,
    ) -> None:
        self.io = io
        self.batch = BatchRelay(io)
        self.shared = shared
        """The counters shared with other workers; ``None`` for a single worker."""
        self.admitted = Meter("connections")
        """Authorized inbound connections."""
        self.log_access = log_access
        self.tally = Tally()
        self.tracer = Tracer(io.rng)
        self.routes = RouteCounters()
        self.paths = PathCounters()
        self.unreached = PathFailures(lambda: io.now, memory=1.1 * MAX_TIME)
        """An ejected endpoint is not tried, so its failures must outlast the ejection."""
        self.tap = TapBuffer()
        self.flows = Flows()
        """Inbound flows not yet reported to the parent."""
        self.snapshot: Snapshot | None = None
        self.contexts: Contexts | None = None
        self.sessions = Sessions()
        self.rbac = RBACFilter(Policy(), "")
        self.key_misses = KeyMisses(lambda _: None)
        self.inbound: set[InboundConnection] = set()
        self.outbound: set[Connection] = set()
        self.handshaking: dict[InboundConnection, float] = {}
        """Inbound connections not yet authorized, oldest first, with their start times."""
        self.parked: dict[InboundConnection, None] = {}
        """Connections parked for sending no ClientHello while others waited; they hold a slot."""
        self.on_capacity_freed: Callable[[], None] = lambda: None
        """Called when a handshake or a connection ends."""
        self.local_workers: Mapping[str, WorkerState] = {}
        """The units that this process serves, by proxy ID. Empty in a sidecar."""
        self.network_paths: NetworkPaths | None = None
        """This unit's paths to the ``local_workers``."""
        self.local_calls = 0
        """How many of ``inbound`` come from ``local_workers``."""
        self.application: object = None
        """The HTTP layer's state for the program, which such a caller needs."""

    @property
    def bounds(self) -> Bounds:
        """The worker's limits."""
        return self.snapshot.bounds if self.snapshot else Bounds()

    @property
    def drain_grace(self) -> float:
        """:data:`DRAIN_GRACE`, or less if the drain timeout is short."""
        return min(DRAIN_GRACE, self.bounds.drain_timeout / 2)

    @property
    def connection_limit(self) -> int:
        """The connection limit, at two descriptors per connection.

        A connection that only holds a slot must not take the descriptor that another needs to reach
        the application.
        """
        return max(1, min(self.bounds.max_connections, (self.io.files - SPARE_FILES) // 2))

    @property
    def public(self) -> Public | None:
        """The public listener's configuration."""
        return self.snapshot.public if self.snapshot else None

    @property
    def permissive(self) -> bool:
        """Whether callers without mutual TLS are accepted; never while the proxy fails closed."""
        snapshot = self.snapshot
        return bool(
            snapshot and snapshot.mutual_tls_mode == PERMISSIVE and not snapshot.policy.closed
        )

    @property
    def service(self) -> str:
        """The name of the local service."""
        return self.snapshot.service if self.snapshot else ""

    @property
    def connection_count(self) -> int:
        """The number of connections."""
        return len(self.inbound) + len(self.outbound)

    @property
    def accepted_count(self) -> int:
        """The connections that count against the limit. A local call counts only at its caller."""
        return len(self.inbound) + len(self.outbound) - self.local_calls

    def program_at(self, dialed: str) -> Address:
        """The program's declared port: at the ``dialed`` address, if the program listens there."""
        assert self.snapshot is not None
        assert self.snapshot.public is not None
        program, container = self.snapshot.public.app, self.snapshot.container
        if container is None or dialed == program.host or dialed not in container.listening:
            return program
        return replace(program, host=dialed)

    def source_for(self, caller: str, application: Address) -> str:
        """The address from which to dial ``application``, so that it sees ``caller``; or none."""
        container = self.snapshot.container if self.snapshot else None
        if container is None or application.host not in container.addresses:
            return ""
        return stand_in(caller, application.host, container.addresses)

    def source_of(self, accepted: Socket, application: Address) -> str:
        """As :meth:`source_for`, for the peer of ``accepted``."""
        if self.snapshot is None or self.snapshot.container is None:
            return ""
        return self.source_for(self.io.peer(accepted).host, application)

    def note_port(self, port: Address, error: str) -> None:
        """Record how a call to a container's port, which no health check covers, has ended."""
        if error:
            self.unreached.note((port.host, port.port), error)
        else:
            self.unreached.forget((port.host, port.port))

    def knows(self, one: object) -> bool:
        """Whether ``one`` is an open connection."""
        return one in self.inbound or one in self.outbound

    def forget(self, one: object) -> None:
        """Unregister ``one``, however it ended."""
        for several in (self.inbound, self.outbound):
            several.discard(one)
        for known in (self.handshaking, self.parked):
            known.pop(one, None)  # type: ignore[call-overload]
        self.on_capacity_freed()

    def ejected(self, upstream: str) -> None:
        """Count an ejection in ``upstream``. Every worker sees it; only the first counts it."""
        if self.shared is None or not self.shared.own:
            self.tally.count(EJECTIONS, upstream)

    def note(
        self,
        source: str,
        admission: Admission,
        *,
        protocol: str = TCP,
        method: str = "",
        path: str = "",
    ) -> None:
        """Count a flow for a connection or request from ``source``.

        A connection that carries HTTP requests is counted only if it was denied.
        """
        self.flows.note(
            source,
            self.service,
            now=int(self.io.wall()),
            allowed=admission.allowed,
            rule=admission.reason,
            protocol=protocol,
            method=method,
            path=path,
        )


class ConnectionStats:
    """The metrics and access log entry of one connection. Durations are in seconds."""

    def __init__(
        self, state: WorkerState, direction: str, peer: str, accepted: Socket | None = None
    ) -> None:
        self._state = state
        self.direction = direction
        self.peer = peer
        """The calling service, or the called upstream."""
        self.source = self.destination = state.service
        self.endpoint = self.target = self.subset = ""
        self.admission: Admission | None = None
        self.carries_requests = False
        """Whether it is served as HTTP, so that a tap shows its requests in its place."""
        self.is_other_port = False
        """Whether it is for a container's port other than the declared one, of any protocol."""
        logged = state.snapshot is not None and state.snapshot.access_log
        self._client = str(state.io.peer(accepted)) if logged and accepted is not None else ""
        self.attempts = 0
        self._began = state.io.now
        self._connect_seconds = 0.0
        self._open = False
        self.relay: Relay | None = None
        """Set while it is relayed as TCP."""
        self._relayed = (0, 0)

    def sample(self, gauges: Tally) -> None:
        """Count the bytes and the protocol of a relay that is still open."""
        if (relay := self.relay) is not None:
            self._count_relayed(relay.received, relay.sent)
            is_lasting = self._state.io.now >= self._began + MIN_OPEN
            observed = relay.observed if is_lasting and not self.is_other_port else ""
            gauges.count(OBSERVED_OPEN, self.direction, self.peer, TCP, observed)

    def _count_relayed(self, upward: int, downward: int) -> None:
        before, self._relayed = self._relayed, (upward, downward)
        if before != self._relayed:
            cell = self._state.tally.cell
            cell(RELAYED, self.direction, self.peer, "sent").value += upward - before[0]
            cell(RELAYED, self.direction, self.peer, "received").value += downward - before[1]

    def note_no_request(self, first_bytes: bytes, tally: Tally, metric: Metric) -> None:
        """Count an HTTP connection without a valid request. A port probe closes sooner."""
        observed = observe(first_bytes)
        if not first_bytes and self._state.io.now >= self._began + MIN_OPEN:
            observed = SILENT_CALLER
        if observed:
            tally.count(metric, self.direction, self.peer, HTTP, observed)

    def opened(self) -> float:
        """Record that relaying started; return the time that it took to connect."""
        tally = self._state.tally
        self._open = True
        self._connect_seconds = self._state.io.now - self._began
        tally.observe(CONNECT_SECONDS, self._connect_seconds, self.direction, self.peer)
        if self.is_other_port:
            tally.observe(OTHER_PORT_SECONDS, self._connect_seconds, self.direction, self.peer)
        tally.cell(OPEN, self.direction, self.peer).value += 1
        return self._connect_seconds

    def closed(self, outcome: str, why: str, *, received: int = 0, sent: int = 0) -> None:
        """Record the close. ``received`` counts bytes from the downstream."""
        state, tally = self._state, self._state.tally
        tally.count(CONNECTIONS, self.direction, self.peer, outcome)
        if self.is_other_port and outcome != OK:
            tally.count(OTHER_PORT_ERRORS, self.direction, self.peer, outcome)
        relay, self.relay = self.relay, None
        if relay is not None:
            self._count_relayed(received, sent)
            observed = "" if self.is_other_port else relay.observed
            tally.cell(OBSERVED, self.direction, self.peer, TCP, observed).value += 1
        if self._open:
            tally.cell(OPEN, self.direction, self.peer).value -= 1
            tally.count(BYTES, self.direction, self.peer, "received", by=received)
            tally.count(BYTES, self.direction, self.peer, "sent", by=sent)
        is_logged = outcome not in {OK, SILENT} or (state.snapshot and state.snapshot.access_log)
        is_tapped = self.direction in state.tap.directions and outcome != SILENT
        if not (is_logged or is_tapped):
            return
        duration = state.io.now - self._began
        access = Access(
            time=timestamp(state.io.wall() - duration),
            direction=self.direction,
            protocol=TCP,
            source=self.source,
            destination=self.destination,
            endpoint=self.endpoint,
            client=self._client,
            subset=self.subset,
            intention=self.admission.summary if self.admission else "",
            outcome=outcome,
            reason=why,
            duration=duration,
            connect_seconds=self._connect_seconds,
            attempts=self.attempts,
            received_bytes=received,
            sent_bytes=sent,
        )
        if is_logged:
            state.log_access(access)
        if is_tapped and not self.carries_requests:
            record = tapped(access, "ok" if self._open else "failed")
            state.tap.offer(replace(record, target=self.target))
