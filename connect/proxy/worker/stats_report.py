"""Builds a worker's report of its metrics and its counts by route.

What is open is read from the connections at that moment. That costs a request nothing, and no gauge
can drift when a fault aborts a connection.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from lictor.connect.proxy.http.outbound import OutboundRequests, Upstreams
from lictor.connect.proxy.ipc import StatsReport
from lictor.connect.proxy.policy.upstream import EndpointSelector
from lictor.connect.proxy.route_counts import RouteKey
from lictor.connect.proxy.stats import EJECTED, OPEN_REQUESTS, Report, Tally
from lictor.connect.proxy.tcp.worker_state import WorkerState
from lictor.connect.proxycfg.snapshot import Address, containers_by_host
from lictor.connect.traffic.telemetry import FAILING_FOR, FAILURE_MEMORY

from .outbound import Outbound


def stats_report(
    state: WorkerState, upstreams: Iterable[EndpointSelector | Upstreams], dropped_entries: int
) -> StatsReport:
    """The report for the parent. Drains the counts by route and by path."""
    gauges, routes = Tally(), Counter[RouteKey]()
    for inbound in state.inbound:
        inbound.sample(gauges)
        if peer := inbound.requesting_peer:
            gauges.count(OPEN_REQUESTS, "inbound", peer)
    for one in state.outbound:
        one.sample(gauges)
        if isinstance(one, OutboundRequests) and one.in_flight is not None:
            gauges.count(OPEN_REQUESTS, "outbound", one.upstreams.upstream.name)
        if isinstance(one, (Outbound, OutboundRequests)) and (key := one.open_route):
            routes[key] += 1
    selectors = list(_selectors(upstreams))
    for selector in selectors:
        for out in selector.detector.out(now=state.io.now):
            address = Address(host=out[0], port=out[1])
            gauges.count(EJECTED, selector.backend_of(out).service, str(address))
    metrics = Report(state.tally.report().series + gauges.report().series)
    unreached = _unreached(state, selectors)
    by_route = state.routes.drain(routes.items())
    return StatsReport(metrics, dropped_entries, by_route, unreached, state.paths.drain())


def _unreached(
    state: WorkerState, selectors: list[EndpointSelector]
) -> tuple[tuple[str, int, str], ...]:
    """The endpoints that keep failing. Forgets those that are gone: their ports get reused."""
    if failures := state.unreached.recent():
        hosts = containers_by_host(state.snapshot) if state.snapshot else {}
        for at in failures.keys() - {key[:2] for each in selectors for key in each.endpoints}:
            if at[0] not in hosts:
                state.unreached.forget(at)
            if at[0] not in hosts or failures[at].last < state.io.now - FAILURE_MEMORY:
                del failures[at]
    return tuple(
        (*at, it.error) for at, it in failures.items() if it.last - it.since >= FAILING_FOR
    )


def _selectors(upstreams: Iterable[EndpointSelector | Upstreams]) -> Iterator[EndpointSelector]:
    for each in upstreams:
        if isinstance(each, Upstreams):
            yield from (selector for selector, _ in each.pools.values())
        else:
            yield each
