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
    part: Literal["inbound", "outbound", "subset", "forwarded"]
    subset: str = ""
    datacenter: str = ""
    target: str = ""
    """For ``forwarded``, the other service that got the calls."""


class Sampler:
    """Turns reports into samples, in which each call counts at only one end."""

    def __init__(
        self,
        edges: Mapping[SeriesKey, Series],
        has_proxy: Callable[[str], bool],
        has_requests: Callable[[str], bool],
    ) -> None:
        self._has_requests = has_requests
        self._edges = edges
        self._has_proxy = has_proxy

    def samples(self, report: ProxyReport, calls: PermittedCalls) -> dict[ServiceKey, Sample]:
        """The samples of a valid report, which the edges already include."""
        samples: dict[ServiceKey, Sample] = defaultdict(Sample)
        routes = list(filter(self._is_counted, report.routes or ()))
        for route in routes:
            for key in _route_keys(route, report.service, calls):
                _add(samples[key], route)
        routed = {each.service or each.destination for each in routes}
        for edge in filter(self._is_counted, report.edges):
            if edge.direction == "inbound":
                self._add_received(samples, edge, calls)
                continue
            _add(samples[ServiceKey(edge.source, "outbound")], edge)
            if edge.destination not in routed and calls.admits(edge.source, edge.destination):
                _add(samples[ServiceKey(edge.destination, "inbound")], edge)
        return samples

    def _is_counted(self, count: EdgeCount | RouteCount) -> bool:
        """Connections, as to a container's other ports, stay out of the figures of requests."""
        return count.protocol == "http" or not self._has_requests(count.destination)

    def _add_received(
        self, samples: dict[ServiceKey, Sample], edge: EdgeCount, calls: PermittedCalls
    ) -> None:
        ends, callee = (edge.source, edge.destination), ServiceKey(edge.destination, "inbound")
        other_end = (*ends, edge.protocol, "outbound")
        is_reported = other_end in self._edges
        is_new = (series := self._edges.get(series_key(edge))) is None or len(series.slots) == 1
        is_expected = is_new and self._has_proxy(edge.source)
        corrected = [ServiceKey(edge.source, "outbound")] if is_reported else []
        if (is_reported or is_expected) and calls.admits(*ends):
            corrected.append(callee)
        else:
            _add(samples[callee], edge)
            samples[callee].denied += edge.denied
        # a TCP caller takes a lost connection for a good one, and a denied one for a failed one
        unseen = edge.failures - edge.denied if edge.protocol == "tcp" else 0
        for key in corrected if unseen or edge.denied else ():
            samples[key].failures += unseen
            samples[key].denied += edge.denied


def _route_keys(route: RouteCount, source: str, calls: PermittedCalls) -> Iterator[ServiceKey]:
    """A request counts for the service that got it. The one that was called only forwards it."""
    is_forwarded = route.service not in {"", route.destination}
    datacenter = "" if route.datacenter == calls.datacenter else route.datacenter
    if route.service and calls.reaches(route.service):
        yield ServiceKey(route.service, "subset", route.subset, datacenter)
        if is_forwarded and not datacenter:
            yield ServiceKey(route.service, "inbound")
    is_unrouted = route.destination == source and not route.service  # a gateway's own response
    if is_unrouted or not calls.uses_routes_of(route.destination):
        return
    if is_forwarded:
        yield ServiceKey(route.destination, "forwarded", "", datacenter, route.service)
    else:
        yield ServiceKey(route.destination, "inbound")


def _add(sample: Sample, count: EdgeCount | RouteCount) -> None:
    sample.requests += count.requests
    sample.failures += count.failures
    sample.is_http |= count.protocol == "http"
    if count.fine_latencies:
        sample.latencies.append(count.fine_latencies)
