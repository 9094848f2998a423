"""Builds a worker's report of its metrics and its counts by route.

What is open is read from the connections at that moment. That costs a request nothing, and no gauge
can drift when a fault aborts a connection.
"""

from __future__ import annotations

from collections import Counter

from lictor.connect.proxy.http.outbound import OutboundRequests
from lictor.connect.proxy.ipc import StatsReport
from lictor.connect.proxy.route_counts import RouteKey
from lictor.connect.proxy.stats import OPEN_REQUESTS, Report, Tally
from lictor.connect.proxy.tcp.worker_state import WorkerState

from .outbound import Outbound


def stats_report(state: WorkerState, dropped_entries: int) -> StatsReport:
    """The report for the parent. Drains the counts by route."""
    requests, routes = Tally(), Counter[RouteKey]()
    for inbound in state.inbound:
        if peer := inbound.requesting_peer:
            requests.count(OPEN_REQUESTS, "inbound", peer)
    for one in state.outbound:
        if isinstance(one, OutboundRequests) and one.in_flight is not None:
            requests.count(OPEN_REQUESTS, "outbound", one.upstreams.upstream.name)
            one.count_if_cancelled()
        if isinstance(one, (Outbound, OutboundRequests)) and (key := one.open_route):
            routes[key] += 1
    metrics = Report(state.tally.report().series + requests.report().series)
    return StatsReport(metrics, dropped_entries, state.routes.drain(routes.items()))
