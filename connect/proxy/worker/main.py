"""The worker, which carries the traffic in a thread or a process of its own.

It is configured only by snapshots from its parent, and drains and exits when that is gone.
"""

from __future__ import annotations

import gc
from datetime import datetime
from functools import partial
from typing import Final

from lictor.connect.proxy import ipc
from lictor.connect.proxy.endpoint_updates import updated
from lictor.connect.proxy.http.inbound import Application
from lictor.connect.proxy.http.outbound import OutboundRequests, Upstreams
from lictor.connect.proxy.io.epoll import EpollIO
from lictor.connect.proxy.io.interfaces import Socket, WorkerIO
from lictor.connect.proxy.io.shared_memory import SharedMemory
from lictor.connect.proxy.policy.circuit_breaker import CircuitBreaker
from lictor.connect.proxy.policy.key_misses import KeyMisses
from lictor.connect.proxy.policy.rbac import RBACFilter
from lictor.connect.proxy.policy.transparent import NOT_REDIRECTED, Destinations, Requested, only
from lictor.connect.proxy.policy.upstream import EndpointSelector, Key
from lictor.connect.proxy.stats import CERTIFICATE_EXPIRY, ENDPOINTS, SPANS
from lictor.connect.proxy.tcp.worker_state import Connection, WorkerState
from lictor.connect.proxy.tls.alpn import preferred
from lictor.connect.proxy.tls.contexts import BadCredentials, Sessions, contexts, tls_inputs
from lictor.connect.proxy.tracing import Span
from lictor.connect.proxycfg.snapshot import (
    EPOCH_GRACE,
    HTTP,
    OUTBOUND_PORT,
    TRANSPARENT,
    Address,
    Leaf,
    Snapshot,
    Upstream,
)

from .drain import Drainer, Phase
from .exposed import ExposedPaths
from .faults import FAULT, Faults
from .first_calls import FirstCalls
from .inbound import Inbound, permissive
from .inspector import Inspector
from .listeners import BIND_RETRY_INTERVAL, OTHER_PORTS, PUBLIC, Accepted, Listeners, ListenerSpecs
from .outbound import Outbound
from .parent_link import ParentLink
from .plaintext import Plaintext, Refusal
from .starting_neighbor import EarlyCall, is_awaited
from .stats_report import stats_report
from .target_drain import TargetDrainer

TRIM_THRESHOLD: Final = 128
"""Peak connections, over all workers, after which freed memory is worth releasing."""


class Worker:
    """Hands accepted connections to :class:`Inbound` and :class:`Outbound`.

    ``parent`` is the IPC socket. With ``together``, several workers share the listeners and limits.
    ``sockets`` is the descriptor of the channel for listening sockets, if it has one.
    ``local_workers`` is shared by the workers of all units in this process.
    """

    def __init__(
        self,
        io: WorkerIO,
        parent: Socket,
        together: SharedMemory | None = None,
        sockets: int | None = None,
        *,
        local_workers: dict[str, WorkerState] | None = None,
    ) -> None:
        self._io = io
        self._parent = ParentLink(io, parent, self.on_message, self.drain)
        self._send_message = self._parent.send_message
        self._upstreams: dict[str, EndpointSelector | Upstreams] = {}
        self._served: dict[str, Upstream] = {}
        self._destinations = Destinations({}, mesh_only=True)
        self._newest: Snapshot | None = None
        self._leaf_failing = ""
        """Why the latest leaf could not be applied."""
        self._unfollowed: dict[str, str] = {}
        """Listeners whose upstream could not be updated, or whose address is withheld, and why."""
        self._is_finishing = False
        self._desired: ListenerSpecs = {}
        self._inbound_listeners: set[str] = set()
        self.state = WorkerState(
            io, lambda access: self._send_message(ipc.AccessEntry(access)), together
        )
        self.state.key_misses = KeyMisses(lambda name: self._send_message(ipc.KeyMiss(name)))
        self.state.tracer.export = self._export_span
        self._faults = Faults(self.state, self._send_message)
        self._listeners = Listeners(
            self.state, self._faults, self._undecided, self._report_listeners_now, sockets
        )
        self._drainer = Drainer(self.state, self._faults, self._on_drain_phase)
        self._target_drainer = TargetDrainer(self.state, self._faults)
        io.caught = self._faults.contain
        self._application = self.state.application = Application(self.state)
        self._local_workers = self.state.local_workers = (
            {} if local_workers is None else local_workers
        )
        self._exposed = ExposedPaths(self.state)
        self._first_calls = FirstCalls(self.state, self._faults, self._send_message)
        io.at(io.now + ipc.HEARTBEAT_INTERVAL, self._report_flows)

    @property
    def done(self) -> bool:
        """Whether there is nothing left to do."""
        return self._drainer.phase is Phase.OUTBOUND and not self.state.connection_count

    # -- configuration -----------------------------------------------------------------------------

    def on_message(self, message: ipc.ToWorker) -> None:
        """Handle a message from the parent."""
        if isinstance(message, ipc.Configure):
            self._apply(message.snapshot)
        elif isinstance(message, ipc.UpdateEndpoints):
            assert self._newest is not None, "the parent sends a whole snapshot first"
            self._apply(updated(self._newest, message))
        elif isinstance(message, ipc.StatsRequest):
            upstreams = self._upstreams.values()
            self._send_message(stats_report(self.state, upstreams, self._parent.dropped_messages))
        elif isinstance(message, ipc.CollectTaps):
            for batch in self.state.tap.collect(message.taps):
                self._send_message(ipc.TapRecords(batch))
            self._send_message(ipc.TapsCollected())
        elif isinstance(message, ipc.EndpointResult):
            self._record_result(message)
        elif isinstance(message, ipc.Located):
            self._first_calls.release(message)
        elif isinstance(message, ipc.DrainInbound):
            self._drainer.drain_inbound()
        elif isinstance(message, ipc.Retire):
            self._drainer.retire(message.timeout)
        else:
            self.drain(message.timeout)

    def _apply(self, snapshot: Snapshot) -> None:
        self._newest = snapshot
        state, before = self.state, self.state.snapshot
        contexts_before = state.contexts
        if before is None or self._leaf_failing or tls_inputs(before) != tls_inputs(snapshot):
            try:
                state.contexts = contexts(self._io, *tls_inputs(snapshot))
                state.sessions = Sessions()
                state.tally.cell(CERTIFICATE_EXPIRY).value = _end(snapshot.leaf)
                self._leaf_failing = ""
            except BadCredentials as error:
                # the previous configuration stays; the cause may be a lack of file descriptors
                self._leaf_failing = str(error)
                self._io.at(
                    self._io.now + BIND_RETRY_INTERVAL, partial(self._apply_again, snapshot)
                )
        if state.contexts is None:
            self._report_listeners(snapshot)
            return
        state.snapshot = snapshot
        state.tracer.percent = snapshot.tracing.percent if snapshot.tracing else None
        if snapshot.public is not None:
            state.contexts.server.set_alpn_protocols(preferred(snapshot.public.protocol))
        exposed = self._exposed.follow(snapshot)
        if before is None or (before.policy, before.service) != (snapshot.policy, snapshot.service):
            state.rbac = RBACFilter(snapshot.policy, snapshot.service)
        if before is None or _access(before) != _access(snapshot):
            for one in tuple(state.inbound):
                self._faults.guard(one.reauthorize)
        if before is not None:
            self._follow_roots(before, snapshot)
        if snapshot.policy.is_revoked:
            self._end_outbound(snapshot.policy.closed)
        self._application.refresh()
        self._join_local_workers(snapshot)
        limit = snapshot.public.max_connections if snapshot.public else 0
        state.admitted.update(limit, state.shared, PUBLIC)
        self._serve(snapshot, exposed, renewed=state.contexts is not contexts_before)
        self._faults.guard(partial(self._target_drainer.follow, snapshot))
        self._report_listeners(snapshot)

    def _join_local_workers(self, snapshot: Snapshot) -> None:
        if self.state.network_paths is not None and self._drainer.phase is Phase.SERVING:
            self._local_workers[snapshot.proxy_id] = self.state

    def _follow_roots(self, before: Snapshot, snapshot: Snapshot) -> None:
        """End the connections that would outlast their peer's retired root."""
        if snapshot.retires_root_of(before):
            for one in tuple(self.state.inbound):
                self._faults.guard(one.drain)
        if snapshot.connection_epoch != before.connection_epoch:
            self._drainer.end_within(EPOCH_GRACE, {*self.state.inbound, *self._mesh_outbound()})

    def _end_outbound(self, why: str) -> None:
        for one in self._mesh_outbound():
            self._faults.abort(one, why, "denied")

    def _mesh_outbound(self) -> list[Connection]:
        """The outbound connections that use the service's identity."""
        return [one for one in self.state.outbound if not isinstance(one, Plaintext)]

    def _apply_again(self, snapshot: Snapshot) -> None:
        if self._newest is snapshot and not self._drainer.is_exiting:
            self._apply(snapshot)

    def _serve(self, snapshot: Snapshot, exposed: ListenerSpecs, *, renewed: bool) -> None:
        """Open and close listeners to match ``snapshot``."""
        desired = self._follow(snapshot, renewed=renewed) | exposed
        if snapshot.mode == TRANSPARENT:
            port = snapshot.transparent_proxy.outbound_listener_port or OUTBOUND_PORT
            for name, host in (("outbound IPv4", "127.0.0.1"), ("outbound IPv6", "::1")):
                if ":" not in host or self._io.ipv6:
                    desired[name] = (Address(host=host, port=port), self._accept_redirected)
        if snapshot.public is not None:
            desired[PUBLIC] = (snapshot.public.bind, self._accept_inbound)
        if snapshot.container is not None and snapshot.container.inbound is not None:
            desired[OTHER_PORTS] = (snapshot.container.inbound, self._accept_for_other_port)
        for name, (address, _) in tuple(desired.items()):
            if (why := snapshot.withheld.get(str(address))) is not None:
                del desired[name]
                self._unfollowed |= {name: f"listen {address}: {why}"} if why else {}
        self._desired, self._inbound_listeners = desired, {PUBLIC, OTHER_PORTS, *exposed}
        self._listeners.hold(self._still_open())

    def _still_open(self) -> ListenerSpecs:
        """The desired listeners that a drain has not closed."""
        if (phase := self._drainer.phase) is Phase.OUTBOUND:
            return {}
        closed = () if phase is Phase.SERVING else self._inbound_listeners
        return {name: spec for name, spec in self._desired.items() if name not in closed}

    def _follow(self, snapshot: Snapshot, *, renewed: bool) -> ListenerSpecs:
        """Update the upstreams to match ``snapshot``, and return their listeners."""
        desired: ListenerSpecs = {}
        served: dict[str, Upstream] = {}
        self._unfollowed.clear()
        upstreams: dict[str, EndpointSelector | Upstreams] = {}
        for upstream in snapshot.upstreams:
            name = _name(upstream)
            if (
                name in {PUBLIC, OTHER_PORTS} or name in upstreams
            ):  # flags may name one twice, at two ports
                name = f"{name}/{upstream.bind}"
            try:
                upstreams[name] = self._upstream_state(name, upstream, renewed=renewed)
            except Exception as error:  # noqa: BLE001 - the others are served all the same
                self._unfollowed[name] = self._faults.note(error)
                continue
            served[name] = upstream
            if not upstream.implicit:
                desired[name] = (upstream.bind, partial(self._accept_outbound, name))
            if not upstream.part:
                self.state.tally.cell(ENDPOINTS, upstream.name).value = len(upstream.endpoints)
        for name, upstream_state in self._upstreams.items():
            if isinstance(upstream_state, Upstreams) and upstreams.get(name) is not upstream_state:
                for step in upstream_state.leaving():
                    self._faults.guard(step)
        self._upstreams, self._served = upstreams, served
        mesh_only = snapshot.mesh.transparent_proxy.mesh_destinations_only
        self._destinations = Destinations(served, mesh_only=mesh_only)
        return desired

    def _upstream_state(
        self, name: str, upstream: Upstream, *, renewed: bool
    ) -> EndpointSelector | Upstreams:
        """The state for ``upstream``, reusing that of ``name`` if it is of the same kind."""
        known, on_result = self._upstreams.get(name), partial(self._on_result, name)
        if upstream.protocol == HTTP:
            if not isinstance(known, Upstreams):
                return Upstreams(self.state, name, upstream, on_result)
            known.refresh(upstream, renewed=renewed)
            return known
        if not isinstance(known, EndpointSelector):
            io = self._io
            limits = CircuitBreaker(self.state.shared, name)
            return EndpointSelector(
                lambda: io.now, io.rng, upstream, limits, partial(on_result, "")
            )
        known.update(upstream)
        return known

    def _report_listeners(self, snapshot: Snapshot) -> None:
        """Report the bound and failed listeners of ``snapshot``."""
        failing = {"leaf": self._leaf_failing} if self._leaf_failing else {}
        failing |= self._unfollowed | self._listeners.failing
        listening, bind_errors = self._listeners.listening, self._listeners.bind_errors
        is_opening = self._listeners.is_borrowing or "" in snapshot.withheld.values()
        self._send_message(
            ipc.Configured(snapshot.version, listening, failing, bind_errors, is_opening)
        )

    def _report_listeners_now(self) -> None:
        if self.state.snapshot is not None:
            self._report_listeners(self.state.snapshot)

    # -- outlier detection -------------------------------------------------------------------------

    def _on_result(self, upstream: str, resolver: str, key: Key, why: str) -> None:
        """Report an endpoint result to the other workers: failures count for the whole proxy."""
        if self.state.shared is not None and not self._parent.is_full:
            self._send_message(ipc.EndpointResult(upstream, resolver, key, why))

    def _record_result(self, result: ipc.EndpointResult) -> None:
        upstream_state = self._upstreams.get(result.upstream)
        if isinstance(upstream_state, Upstreams):
            upstream_state = (
                upstream_state.pools[result.resolver][0]
                if result.resolver in upstream_state.pools
                else None
            )
        if upstream_state is not None and upstream_state.detector.record_remote(
            result.key, result.why, now=self._io.now
        ):
            self.state.ejected(upstream_state.upstream.name)

    # -- accepting ---------------------------------------------------------------------------------

    def _accept_inbound(self, accepted: Socket) -> Inbound | Plaintext:
        state = self.state
        if state.permissive and state.public is not None:
            original = self._io.original_destination(accepted)
            if original is not None and original.port == state.public.app.port:
                return permissive(state, accepted, self._application)
        return Inbound(state, accepted, self._application)

    def _accept_for_other_port(self, accepted: Socket) -> Inbound | Plaintext:
        """The kernel redirects only the calls to the container's own addresses and open ports."""
        if (original := self._io.original_destination(accepted)) is None:
            return Plaintext(self.state, accepted, Refusal(NOT_REDIRECTED), inbound=True)
        return Inbound(self.state, accepted, self._application, other_port=original)

    def _accept_redirected(self, accepted: Socket) -> Accepted:
        """Take a connection that the kernel has redirected to the outbound listener."""
        original = self._io.original_destination(accepted)
        if original is not None and is_awaited(self.state, original.host):
            route = partial(self._route, accepted, original)
            return EarlyCall(self.state, accepted, original.host, route)
        snapshot, known = self.state.snapshot, self._destinations
        container = snapshot.container if snapshot else None
        if original and container and container.follows_calls and not known.has(original):
            route = partial(self._route, accepted, original)
            return self._first_calls.hold(accepted, original, route)
        return self._route(accepted, original)

    def _route(
        self,
        accepted: Socket,
        original: Address | None,
        requested: Requested | None = None,
        *,
        is_outside: bool = False,
    ) -> Accepted:
        io, state, known = self._io, self.state, self._destinations
        destination = (
            known.outside(original) if original and is_outside else known.of(original, requested)
        )
        if destination is None:
            return Inspector(state, accepted, partial(self._route, accepted, original))
        name, instance, refusal, is_other_port = destination
        if instance is not None and not state.rbac.policy.is_revoked:
            upstream_state, upstream = self._upstreams[name], only(self._served[name], instance)
            limits = upstream_state.limits if isinstance(upstream_state, EndpointSelector) else None
            selector = EndpointSelector(lambda: io.now, io.rng, upstream, limits)
            return Outbound(state, selector, accepted, is_other_port=is_other_port)
        if name:
            return self._accept_outbound(name, accepted)
        target = Refusal(refusal) if refusal or original is None else original
        return Plaintext(state, accepted, target, inbound=False)

    def _accept_outbound(self, name: str, accepted: Socket) -> Accepted:
        if (policy := self.state.rbac.policy).is_revoked:
            return Plaintext(self.state, accepted, Refusal(policy.closed), inbound=False)
        upstream_state = self._upstreams[name]
        if isinstance(upstream_state, Upstreams):
            return OutboundRequests(upstream_state, accepted)
        upstream = upstream_state.upstream
        is_other_port = bool(upstream.part) and upstream.chain is None
        return Outbound(self.state, upstream_state, accepted, is_other_port=is_other_port)

    def _undecided(self, name: str) -> int:
        """How many connections to the upstream ``name`` have no endpoint yet."""
        upstream_state = self._upstreams.get(name)
        return upstream_state.dialling if isinstance(upstream_state, EndpointSelector) else 0

    # -- closing -----------------------------------------------------------------------------------

    def drain(self, timeout: float | None = None) -> None:
        """Drain in order, and reset the connections that remain after ``timeout`` seconds."""
        self._drainer.drain(timeout)

    def finish(self) -> bool:
        """Send what the parent has not collected yet; return whether the worker may exit now."""
        if not self._is_finishing:
            self._is_finishing = True
            self.on_message(ipc.StatsRequest())
            self.on_message(ipc.CollectTaps(()))
        return self._parent.is_flushed

    def give_up(self) -> None:
        """After an error that no connection owns, end the calls that other units take part in."""
        self._leave_local_workers()
        for one in (*self.state.inbound, *self.state.outbound) if self.state.network_paths else ():
            self._faults.abort(one, "the proxy of this service has failed", FAULT)

    def _leave_local_workers(self) -> None:
        """Take no more calls in one hop. A restarted container may have taken the place."""
        snapshot = self.state.snapshot
        if snapshot is not None and self._local_workers.get(snapshot.proxy_id) is self.state:
            del self._local_workers[snapshot.proxy_id]

    def _on_drain_phase(self) -> None:
        self._leave_local_workers()
        still_open = self._still_open()
        self._listeners.accept_queued(self._desired.keys() - still_open.keys())
        self._listeners.hold(still_open)
        if self._drainer.phase is Phase.UPSTREAMS_ONLY:
            # a server that shuts down may wait for its keep-alive connections
            self._faults.guard(self._application.close)
            self._send_message(ipc.InboundDrained())
        elif flows := self.state.flows.drain():
            self._send_message(ipc.FlowReport(flows))

    def _trim_memory(self) -> None:
        """Return memory to the operating system after a connection peak."""
        peak, shared = self._listeners.peak, self.state.shared
        if (
            peak * (shared.workers if shared else 1) >= TRIM_THRESHOLD
            and self.state.connection_count < peak / 4
        ):
            self._listeners.peak = 0
            self._io.release_memory()

    def _export_span(self, span: Span) -> None:
        if self._parent.is_full:
            self.state.tally.count(SPANS, "dropped")
        else:
            self._send_message(ipc.SpanEnded(span))

    def _report_flows(self) -> None:
        if not self._parent.is_full:
            self._send_message(ipc.FlowReport(self.state.flows.drain()))
        if not self._drainer.is_exiting:
            self._trim_memory()
            self._io.at(self._io.now + ipc.HEARTBEAT_INTERVAL, self._report_flows)


def _access(snapshot: Snapshot) -> object:
    """What decides which inbound connections may stay open."""
    return snapshot.policy, snapshot.service, snapshot.mutual_tls_mode, snapshot.expose


def _end(leaf: Leaf) -> float:
    """The expiry of ``leaf`` as a Unix time; 0 if unknown."""
    try:
        return datetime.fromisoformat(leaf.valid_before).timestamp()
    except ValueError:
        return 0.0


def _name(upstream: Upstream) -> str:
    """The unique name of an upstream within this proxy."""
    parts = [
        upstream.name,
        f"dc={upstream.datacenter}" if upstream.datacenter else "",
        upstream.part,
    ]
    if upstream.external is not None:
        parts.append(str(upstream.external))
    if upstream.kind != "service":
        parts.insert(0, upstream.kind)
    return "/".join(part for part in parts if part)


def serve(fd: int, shared: SharedMemory | None, sockets: int | None = None) -> None:
    """Serve traffic until drained; ``fd`` is the socket to the parent."""
    system = EpollIO()
    worker = Worker(system, system.inherited(fd), shared, sockets)
    gc.freeze()  # startup objects live forever, so the collector can skip them
    while not (worker.done and worker.finish()):
        system.turn()
