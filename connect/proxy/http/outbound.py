"""Outbound HTTP: per-request routing, splitting, load balancing and retries for one upstream."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from random import Random

from msgspec.structs import replace

from lictor.connect.discovery.header_variables import RequestFacts
from lictor.connect.discovery.traffic_entries import Fault
from lictor.connect.intentions.paths import BadTarget, Target
from lictor.connect.proxy.io.interfaces import Socket
from lictor.connect.proxy.policy.circuit_breaker import CircuitBreaker
from lictor.connect.proxy.policy.outlier_detection import Ejected
from lictor.connect.proxy.policy.retries import RetryBudget
from lictor.connect.proxy.policy.route_budget import RouteBudgets
from lictor.connect.proxy.policy.upstream import EndpointSelector as Endpoints
from lictor.connect.proxy.route_counts import NO_BACKEND, RouteKey
from lictor.connect.proxy.stats import MIRRORS, OBSERVED, OBSERVED_OPEN, OVERFLOWS, RETRIES, Tally
from lictor.connect.proxy.tcp.dialer import Dialer, Failed
from lictor.connect.proxy.tcp.streams import PlainStream, Stream
from lictor.connect.proxy.tcp.worker_state import OK, ConnectionStats, WorkerState
from lictor.connect.proxycfg.snapshot import Upstream
from lictor.registry.compat import durations

from . import stats
from .attributes import request_hash, with_pseudo_headers
from .bodies import MAX_BUFFERED_BY_DEFAULT, BufferedBody, BufferSpace
from .exchange import OVERFLOW
from .headers import HeaderEdits, forwarded
from .interfaces import REQUEST_TIMEOUT, Refused, Route, Served, Timeouts, refusal_of
from .irregular import missing_host
from .local_requests import LocalCallees
from .mirror import MAX_MIRRORS, Mirror, shadowed
from .parser import RequestHead
from .pool import Attempt, Key, Pool
from .routing import Action, RouteTable
from .session import IDLE, Session

DIRECTION = "outbound"
ABORTED = "fault filter abort"
"""The body of an injected reply. Source: Envoy's message."""


class Upstreams:
    """One worker's connection pools for the resolvers of one upstream's discovery chain."""

    def __init__(
        self,
        state: WorkerState,
        name: str,
        upstream: Upstream,
        on_result: Callable[[str, Key, str], None],
    ) -> None:
        """``on_result`` is given to each outlier detector, with the resolver's name bound first."""
        self.state = state
        self._on_result = on_result
        self._name = name
        """The key of its circuit breaker counters, shared by all workers."""
        self.budget = RetryBudget()
        self._route_budgets = RouteBudgets(state.shared, name)
        self.buffers = BufferSpace()
        self._mirrors = 0
        """Copies of requests in flight."""
        self.pools: dict[str, tuple[Endpoints, Pool]] = {}
        """By resolver name; ``""`` without a chain."""
        self.refresh(upstream, renewed=False)

    def refresh(self, upstream: Upstream, *, renewed: bool) -> None:
        """Apply ``upstream``. ``renewed``: the certificates have changed."""
        self.routes = RouteTable(upstream)
        self.routes.attach(self._route_budgets)
        self.upstream = upstream
        desired = dict(_by_resolver(upstream))
        for gone in self.pools.keys() - desired.keys():
            self.pools.pop(gone)[1].close()
        for name, part in desired.items():
            if name not in self.pools:
                self.pools[name] = self._pool_for(name, part)
            endpoints, pool = self.pools[name]
            endpoints.update(part)
            pool.connect_timeout = endpoints.timeout
            pool.refresh(renewed=renewed)

    def leaving(self) -> Iterator[Callable[[], None]]:
        """The cleanup actions for when the upstream is removed or stops using HTTP.

        The application must reconnect, since its connections would get no more endpoint updates.
        """
        for one in tuple(self.state.outbound):
            if isinstance(one, OutboundRequests) and one.upstreams is self:
                yield one.close_when_idle
        for _, pool in self.pools.values():
            yield pool.close

    def mirror(self, action: Action, head: RequestHead, body: BufferedBody) -> None:
        """Send a copy of a complete request, unless that exceeds a limit."""
        way = self.pools.get(action.mirror)
        has_capacity = body.whole and self._mirrors < MAX_MIRRORS
        if way is None or not has_capacity or way[0].limits.requests.take():
            self.state.tally.count(MIRRORS, self.upstream.name, "dropped")
            return
        endpoints, pool = way
        self._mirrors += 1
        body.hold()
        callees = LocalCallees(self.state)

        def done(outcome: str) -> None:
            callees.close()
            self._mirrors -= 1
            body.release()
            endpoints.limits.requests.give()
            self.state.tally.count(MIRRORS, self.upstream.name, outcome)

        seconds = min(action.timeouts.response, REQUEST_TIMEOUT)
        timeouts = Timeouts(seconds, spans_retries=True, spans_body=True)
        # an empty budget: copies are not retried
        budget, callee_of = RetryBudget(share=0, min_retries=0), partial(callees.of, endpoints)
        route = Route(pool, budget, shadowed(head), timeouts=timeouts, callee_of=callee_of)
        Mirror(self.state.io, route, body, done).start()

    def _pool_for(self, name: str, part: Upstream) -> tuple[Endpoints, Pool]:
        io = self.state.io
        limits = CircuitBreaker(self.state.shared, f"{self._name} {name}")
        endpoints = Endpoints(lambda: io.now, io.rng, part, limits, partial(self._on_result, name))
        pool = Pool(
            io=io,
            dial=partial(self._dial, endpoints),
            balancer=endpoints.balancer,
            detector=endpoints.detector,
            limits=endpoints.limits,
            max_age=endpoints.max_connection_age,
            ejected=self._ejected,
        )
        return endpoints, pool

    def _dial(
        self, known: Endpoints, key: Key, ready: Callable[[Stream], None], failed: Failed
    ) -> Attempt:
        return Dialer(self.state, known.endpoints[key], ready, failed)

    def _ejected(self, _: Ejected[Key]) -> None:
        self.state.ejected(self.upstream.name)


def _by_resolver(upstream: Upstream) -> list[tuple[str, Upstream]]:
    """For each resolver of the chain, ``upstream`` reduced to that resolver."""
    if upstream.chain is None:
        return [("", upstream)]
    parts = []
    for name, node in upstream.chain.nodes.items():
        if node.resolver is None:
            continue
        failover = node.resolver.failover.targets if node.resolver.failover else ()
        policy = node.load_balancer.policy if node.load_balancer else ""
        part = replace(
            upstream,
            order=(node.resolver.target, *failover),
            balance=policy or upstream.balance,
        )
        parts.append((name, part))
    return parts


def _drawn(percent: float, rng: Random) -> bool:
    return rng.random() * 100 < percent


def _with_fault(route: Route, fault: Fault, rng: Random) -> Route:
    if fault.delay is not None and _drawn(fault.delay.percent, rng):
        route = replace(route, delay=durations.parse(fault.delay.duration))
    if fault.abort is not None and _drawn(fault.abort.percent, rng):
        reply = Refused(fault.abort.status, ABORTED, "injected", "the route's Fault.Abort")
        route = replace(route, abort=reply)
    return route


class OutboundRequests:
    """An outbound HTTP connection from the application; a :class:`~.interfaces.Side`."""

    def __init__(self, upstreams: Upstreams, app: Socket) -> None:
        self.upstreams = upstreams
        self._state = state = upstreams.state
        self.tracer = state.tracer
        self._account = ConnectionStats(state, DIRECTION, upstreams.upstream.name)
        self._account.destination = upstreams.upstream.name
        self._account.carries_requests = True
        self._outcome = OK
        self._endpoints: Endpoints | None = None
        """Those of the request in flight; there is at most one."""
        self._body: BufferedBody | None = None
        self._label = ""
        """The route of the request in flight, from when it has one until it is counted."""
        self._backend = NO_BACKEND
        """Where that route leads, until an attempt has an endpoint."""
        self._app = app
        self._callees = LocalCallees(state) if state.network_paths else None
        self._session: Session | None = Session(state.io, PlainStream(app), self, self._over)
        """``None`` once it has ended, since it refers back to this."""

    @property
    def max_request_headers_kb(self) -> int:
        """The limit of this proxy's own service."""
        snapshot = self._state.snapshot
        return snapshot.max_request_headers_kb if snapshot else 0

    @property
    def is_lenient(self) -> bool:
        """Whether the proxy is a container's."""
        snapshot = self._state.snapshot
        return snapshot is not None and snapshot.container is not None

    @property
    def in_flight(self) -> Served | None:
        """The request that has begun and not ended, if any."""
        return self._session.in_flight if self._session else None

    @property
    def open_route(self) -> RouteKey | None:
        """The key of the request in flight."""
        return self._route_key(what) if (what := self.in_flight) else None

    def _route_key(self, what: Served) -> RouteKey | None:
        """``None`` for a malformed request, and for a prepared query, which has no routes."""
        upstream = self.upstreams.upstream
        if not self._label or upstream.kind != "service":
            return None
        return upstream.name, self._label, what.backend or self._backend

    def start(self) -> None:
        """Start reading requests."""
        self._state.outbound.add(self)
        self._account.opened()
        assert self._session is not None
        self._session.start()

    def sample(self, gauges: Tally) -> None:
        """Count it if it has sent nothing so far."""
        if self._session is not None and self._session.first_bytes == b"":
            self._account.note_no_request(b"", gauges, OBSERVED_OPEN)

    def abort(self, why: str, outcome: str) -> None:
        """Reset the connection."""
        self._outcome = outcome
        if self._session is not None:
            self._session.abort(why, outcome)

    def drain(self) -> None:
        """Close after a response that says so, or once no request can be on its way."""
        if self._session is not None:
            self._session.drain_with_notice(self._state.drain_grace)

    def close_when_idle(self) -> None:
        """Close after the request in flight."""
        if self._session is not None:
            self._session.drain()

    def decide(self, head: RequestHead, target: Target) -> Route | Refused:
        """Route the request by the discovery chain."""
        upstreams, rng = self.upstreams, self._state.io.rng
        snapshot = self._state.snapshot
        is_lenient = snapshot is not None and snapshot.container is not None
        is_as_sent = is_lenient and not upstreams.routes.has_router
        if head.irregularity and not is_as_sent:
            return refusal_of(head.irregularity)
        action = upstreams.routes.action(head, target, rng)
        self._label = action.label
        try:
            path = head.target if is_as_sent else action.target(target)
        except BadTarget as error:
            return Refused(400, str(error), "malformed", str(error))
        endpoints, pool = upstreams.pools[action.resolver]
        self._backend = endpoints.backend
        if refusal := endpoints.limits.requests.take():
            self.overflowed(refusal.limit)
            return Refused(503, OVERFLOW, "overflow", refusal.reason)
        self._endpoints = endpoints
        edits = action.request_headers
        if edits is not None and edits.has_variables:
            edits = edits.expanded(self._facts(head))
        authority = target.authority
        out = forwarded(
            head,
            target=path,
            authority=missing_host(head, target) if authority and is_as_sent else authority,
            edits=edits,
            route=action.route_header,
            keeps_login=is_lenient,
        )
        route = Route(
            pool,
            upstreams.budget,
            out,
            action.resolver,
            action.timeouts,
            action.retry,
            action.response_headers,
            is_to_proxy=True,
            backend_of=endpoints.backend_of,
            callee_of=partial(self._callees.of, endpoints) if self._callees else None,
            is_lenient=is_lenient,
        )
        if action.response_headers is not None and action.response_headers.has_variables:
            route = replace(route, facts=self._facts(out))
        if action.hash_policies:
            route = self._hashed(route, action)
        if action.fault is not None:
            route = _with_fault(route, action.fault, rng)
            self._backend = NO_BACKEND if route.abort else self._backend
        mirrored = action.mirror and not head.upgrade and _drawn(action.mirror_percent, rng)
        if mirrored or (action.retry is not None and not head.framing.empty):
            route = self._with_whole_body(route, action if mirrored else None)
        elif head.framing.chunked or 0 < (head.framing.length or 0) <= MAX_BUFFERED_BY_DEFAULT:
            self._body = BufferedBody(upstreams.buffers, MAX_BUFFERED_BY_DEFAULT)
            route = replace(route, body=self._body)
        return route

    def _with_whole_body(self, route: Route, mirrored: Action | None) -> Route:
        """``route`` with a copy of the body for retries, and for the mirror of ``mirrored``."""
        self._body = body = BufferedBody(self.upstreams.buffers)
        if mirrored is not None:
            body.on_end = partial(self.upstreams.mirror, mirrored, route.head, body)
        return replace(route, body=body)

    def admit(self) -> None:
        """Rate limits apply to inbound requests only."""

    def _facts(self, head: RequestHead) -> RequestFacts:
        io = self._state.io
        return RequestFacts(
            started=io.wall(),
            hostname=io.hostname(),
            protocol=f"HTTP/{head.version}",
            client=str(io.peer(self._app)),
            local=str(io.original_destination(self._app) or self.upstreams.upstream.bind),
            request=with_pseudo_headers(head),
        )

    def _hashed(self, route: Route, action: Action) -> Route:
        """``route`` with the request's hash and with the cookies that were generated for it."""
        io = self._state.io
        hashed, cookies = request_hash(
            action.hash_policies, route.head, lambda: io.peer(self._app).host, io.rng
        )
        edits = route.response_headers
        if cookies:
            edits = edits or HeaderEdits()
            edits = HeaderEdits(edits.remove, edits.append + cookies)
        return replace(route, hashed=hashed, response_headers=edits)

    def served(self, what: Served) -> None:
        """Count and log the request."""
        if self._endpoints is not None:
            self._endpoints.limits.requests.give()
            self._endpoints = None
        if self._body is not None:
            self._body.release()
            self._body = None
        stats.settle(
            self._state,
            what,
            direction=DIRECTION,
            peer=self.upstreams.upstream.name,
            source=self._state.service,
            destination=self.upstreams.upstream.name,
            route=self._route_key(what),
        )
        self._label, self._backend = "", NO_BACKEND

    def retried(self, outcome: str) -> None:
        """Count it in the upstream's metrics."""
        self._state.tally.count(RETRIES, self.upstreams.upstream.name, outcome)

    def overflowed(self, limit: str) -> None:
        """Count it in the upstream's metrics."""
        self._state.tally.count(OVERFLOWS, self.upstreams.upstream.name, limit)

    def _over(self, why: str) -> None:
        session, self._session = self._session, None
        assert session is not None
        if self._callees is not None:
            self._callees.close()
        outcome = "reset" if why and self._outcome == OK else self._outcome
        if session.first_bytes or (session.first_bytes == b"" and why != IDLE):
            self._account.note_no_request(session.first_bytes, self._state.tally, OBSERVED)
        self._account.closed(outcome, why, received=session.received_bytes, sent=session.sent_bytes)
        self._state.outbound.discard(self)
        self._state.on_capacity_freed()
