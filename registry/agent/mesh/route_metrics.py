"""Prometheus metrics by route and subset, summed from the reports of this agent's proxies."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from itertools import pairwise
from math import sqrt
from typing import Final, TypeAlias, override

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from lictor.connect.traffic.latency import FINE_BOUNDS, LATENCY_BOUNDS
from lictor.connect.traffic.telemetry import PROXY_TTL, REPORT_INTERVAL, ProxyReport, RouteCount
from lictor.registry.limits.shared_table import SharedGauges, SharedTable
from lictor.registry.limits.shares import Owner
from lictor.runtime.histogram import Buckets
from lictor.runtime.histogram_family import FineHistogram
from lictor.runtime.interfaces import Clock

MAX_SERIES: Final = 500
"""Sets of labels. Each has 22 samples, which a scrape collects on the event loop."""
MAX_GAUGES: Final = 10_000
IDLE_TTL: Final = 600.0
"""Seconds without traffic after which a series is removed."""

LABELS: Final = ("source", "destination", "route", "target", "subset", "target_dc", "protocol")

_TYPICAL: Final = (
    FINE_BOUNDS[0] / 2,
    *(sqrt(lower * upper) for lower, upper in pairwise(FINE_BOUNDS)),
    FINE_BOUNDS[-1],
)
"""The seconds that stand for each fine bucket, since reports have no sum."""

Labels: TypeAlias = tuple[str, ...]


def is_visible(may_read: Callable[[str], bool], labels: Mapping[str, str]) -> bool:
    """Whether a token may see a sample. Those of a route need each service that they name."""
    if not all(it in labels for it in LABELS):
        return True
    return all(may_read(labels[it]) for it in ("source", "destination", "target") if labels.get(it))


@dataclass(slots=True)
class _Series:
    until: float = 0.0
    requests: int = 0
    failures: int = 0
    client_errors: int = 0
    retried: int = 0
    latencies: Buckets = field(default_factory=lambda: Buckets(LATENCY_BOUNDS))

    def add(self, count: RouteCount) -> None:
        self.requests += count.requests
        self.failures += count.failures
        self.client_errors += count.client_errors
        self.retried += count.retried
        if fine := count.fine_latencies:
            for seconds, times in zip(_TYPICAL[fine.first :], fine.counts, strict=False):
                self.latencies.observe(seconds, times)


class RouteMetrics(Collector):
    """The outbound traffic of one agent's proxies and gateways, of either data plane."""

    def __init__(self, clock: Clock, datacenter: str) -> None:
        self._clock = clock
        self._datacenter = datacenter
        self._series: SharedTable[Labels, _Series] = SharedTable(MAX_SERIES)
        self._open: SharedGauges[Labels] = SharedGauges(MAX_GAUGES)
        self._proxies: SharedTable[tuple[str, str], float] = SharedTable(MAX_GAUGES)
        """Until when the last report of each proxy holds."""
        self._dropped = 0
        self._next_expiry = 0.0

    def add(self, report: ProxyReport, token: str) -> None:
        """Count a report that the servers have accepted from ``token``."""
        self._expire()
        now, proxy = self._clock.now(), (report.service, report.proxy_id)
        owner = Owner(sha256(token.encode(errors="replace")).hexdigest(), report.service)
        opened: Counter[Labels] = Counter()
        for count in report.routes or ():
            target = (count.service, count.subset, count.datacenter or self._datacenter)
            key = (report.service, count.destination, count.route, *target, count.protocol)
            series = self._series.rows.get(key) or _Series()
            if self._series.put(key, series, owner) == key:
                self._dropped += count.requests
                continue
            series.until = now + IDLE_TTL
            series.add(count)
            opened[key] += 0 if report.stopped else count.open
        self._open.replace(proxy, opened, owner)
        if opened.total() and (lost := self._proxies.put(proxy, now + PROXY_TTL, owner)):
            self._open.forget(lost)

    def _expire(self) -> None:
        if (now := self._clock.now()) < self._next_expiry:
            return
        self._next_expiry = now + REPORT_INTERVAL
        self._series.remove_if(lambda series: now >= series.until)
        for proxy in self._proxies.remove_if(lambda until: now >= until):
            self._open.forget(proxy)

    @override
    def collect(self) -> Iterable[Metric]:
        """The current values."""
        self._expire()
        requests = CounterMetricFamily(
            "lictor_mesh_route_requests",
            "Requests or TCP connections that this agent's proxies and gateways sent.",
            labels=LABELS,
        )
        failures = CounterMetricFamily(
            "lictor_mesh_route_failures", "Requests or TCP connections that failed.", labels=LABELS
        )
        client_errors = CounterMetricFamily(
            "lictor_mesh_route_client_errors",
            "Requests that got a 4xx status or its gRPC equivalent.",
            labels=LABELS,
        )
        retried = CounterMetricFamily(
            "lictor_mesh_route_retried", "Requests that took more than one attempt.", labels=LABELS
        )
        opened = GaugeMetricFamily(
            "lictor_mesh_route_open", "Open requests, streams or TCP connections.", labels=LABELS
        )
        seconds = FineHistogram(
            "lictor_mesh_route_request_seconds",
            "Latency as the caller's proxy saw it. The sum is an estimate, within 8 %.",
            labels=LABELS,
            bounds=LATENCY_BOUNDS,
        )
        for key, series in self._series.rows.items():
            requests.add_metric(key, series.requests)
            failures.add_metric(key, series.failures)
            client_errors.add_metric(key, series.client_errors)
            retried.add_metric(key, series.retried)
            opened.add_metric(key, self._open.sums.get(key, 0))
            seconds.add(series.latencies, *key)
        yield from (requests, failures, client_errors, retried, opened, seconds)
        yield CounterMetricFamily(
            "lictor_mesh_route_dropped",
            "Requests that are in no series, because the agent has reached its limit of series.",
            value=self._dropped,
        )
