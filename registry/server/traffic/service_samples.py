"""What a proxy's report adds to the series of each service. Pure.

As for an edge, the caller counts requests, failures and latencies, and the callee counts denials
and lost connections. But a caller counts only if intentions admit it, since any service can report
what it likes. The callee counts all traffic of the other callers, and of those without a proxy.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from typing import Literal, NamedTuple

from lictor.connect.traffic.telemetry import EdgeCount, ProxyReport, RouteCount

from .permitted_calls import PermittedCalls
from .table import Series, SeriesKey, series_key
from .time_series import Sample


class ServiceKey(NamedTuple):
    """Identifies a series of a service."""

    service: str
    part: Literal["inbound", "outbound", "subset"]
    subset: str = ""
    datacenter: str = ""


def samples_of(
    report: ProxyReport,
    calls: PermittedCalls,
    edges: Mapping[SeriesKey, Series],
    has_proxy: Callable[[str], bool],
) -> dict[ServiceKey, Sample]:
    """The samples of a valid report, which ``edges`` already include."""
    samples: dict[ServiceKey, Sample] = defaultdict(Sample)
    for route in report.routes or ():
        for key in _route_keys(route, report.service, calls):
            _add(samples[key], route)
    routed = {name for it in report.routes or () for name in (it.destination, it.service)}
    for edge in report.edges:
        caller, callee = (
            ServiceKey(edge.source, "outbound"),
            ServiceKey(edge.destination, "inbound"),
        )
        if edge.direction == "outbound":
            _add(samples[caller], edge)
            if edge.destination not in routed and calls.admits(edge.source, edge.destination):
                _add(samples[callee], edge)
            continue
        is_reported = (edge.source, edge.destination, edge.protocol, "outbound") in edges
        is_new = (own := edges.get(series_key(edge))) is None or len(own.slots) == 1
        caller_counts = is_reported or (is_new and has_proxy(edge.source))
        corrected = [caller] if is_reported else []
        if caller_counts and calls.admits(edge.source, edge.destination):
            corrected.append(callee)
        else:
            _add(samples[callee], edge)
            samples[callee].denied += edge.denied
        # a TCP caller takes a lost connection for a good one, and a denied one for a failed one
        unseen = edge.failures - edge.denied if edge.protocol == "tcp" else 0
        for key in corrected if unseen or edge.denied else ():
            samples[key].failures += unseen
            samples[key].denied += edge.denied
    return samples


def _route_keys(route: RouteCount, source: str, calls: PermittedCalls) -> Iterator[ServiceKey]:
    """A request counts for the service that was called, and for the one that it was sent to."""
    if route.service and calls.reaches(route.service):
        datacenter = "" if route.datacenter == calls.datacenter else route.datacenter
        yield ServiceKey(route.service, "subset", route.subset, datacenter)
        if route.service != route.destination and not datacenter:
            yield ServiceKey(route.service, "inbound")
    is_unrouted = route.destination == source and not route.service  # a gateway's own response
    if not is_unrouted and calls.uses_routes_of(route.destination):
        yield ServiceKey(route.destination, "inbound")


def _add(sample: Sample, count: EdgeCount | RouteCount) -> None:
    sample.requests += count.requests
    sample.failures += count.failures
    sample.is_http |= count.protocol == "http"
    if count.fine_latencies:
        sample.latencies.append(count.fine_latencies)
