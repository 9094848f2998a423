"""Assigns a caller's traffic to the services that got it. Pure.

A caller's proxy names an edge by the service that was called, and the callee's proxy by its own
service. After a split, route, redirect or failover to another service, the two would be different
edges, and each request would count twice.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import zip_longest

from msgspec.structs import replace

from lictor.connect.traffic.latency import coarse, expanded, summed, trimmed
from lictor.connect.traffic.telemetry import EdgeCount, ProxyReport, RouteCount


def delivered_edges(report: ProxyReport) -> tuple[EdgeCount, ...]:
    """The edges of a valid report, with each outbound call on the edge to the service that got it.

    A call that the proxy answered itself stays with the service that was called. The sums over all
    edges do not change, and a pair of services may have several edges.
    """
    forwarded: dict[tuple[str, str], dict[str, list[RouteCount]]] = defaultdict(dict)
    for route in report.routes or ():
        if route.service not in {"", route.destination}:
            forwarded[route.destination, route.protocol].setdefault(route.service, []).append(route)
    if not forwarded:
        return report.edges
    edges: list[EdgeCount] = []
    for edge in report.edges:
        is_routed = edge.direction == "outbound" and edge.source == report.service
        targets = forwarded.pop((edge.destination, edge.protocol), {}) if is_routed else {}
        edges += _divided(edge, targets) if targets else (edge,)
    return tuple(edges)


def _divided(edge: EdgeCount, targets: dict[str, list[RouteCount]]) -> Iterator[EdgeCount]:
    """The part of ``edge`` for each target, and the rest if there is one."""
    for service, routes in targets.items():
        part = _part(edge, service, routes)
        edge = _without(edge, part)
        if part.requests or part.open:
            yield part
    if edge.requests or edge.open or edge.sent_bytes or edge.received_bytes:
        yield edge


def _part(edge: EdgeCount, service: str, routes: Sequence[RouteCount]) -> EdgeCount:
    """Routes count neither denials nor bytes, so those are shared in proportion to the calls."""
    requests = min(sum(route.requests for route in routes), edge.requests)
    opened = min(sum(route.open for route in routes), edge.open)
    calls, all_calls = requests + opened, max(edge.requests + edge.open, 1)
    fine = summed(route.fine_latencies for route in routes)
    is_last = calls == all_calls
    return replace(
        edge,
        destination=service,
        requests=requests,
        failures=min(sum(route.failures for route in routes), edge.failures),
        denied=edge.denied * calls // all_calls,
        open=opened,
        sent_bytes=edge.sent_bytes * calls // all_calls,
        received_bytes=edge.received_bytes * calls // all_calls,
        latencies=coarse(expanded([fine])) if fine and edge.latencies else (),
        fine_latencies=fine,
        observed=edge.observed if is_last else None,
        observed_open=edge.observed_open if is_last else None,
    )


def _without(edge: EdgeCount, part: EdgeCount) -> EdgeCount:
    fine = _difference(expanded([edge.fine_latencies]), expanded([part.fine_latencies]))
    return replace(
        edge,
        requests=edge.requests - part.requests,
        failures=edge.failures - part.failures,
        denied=edge.denied - part.denied,
        open=edge.open - part.open,
        sent_bytes=edge.sent_bytes - part.sent_bytes,
        received_bytes=edge.received_bytes - part.received_bytes,
        latencies=_difference(edge.latencies, part.latencies),
        fine_latencies=trimmed(fine),
    )


def _difference(whole: Sequence[int], part: Sequence[int]) -> tuple[int, ...]:
    return tuple(max(total - taken, 0) for total, taken in zip_longest(whole, part, fillvalue=0))
