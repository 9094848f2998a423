"""DNS metrics: plain counters, read at scrape time."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector, CollectorRegistry

from lictor.runtime.histogram import Buckets
from lictor.runtime.histogram_family import FineHistogram

from .backend import DNSBackend
from .cache.responses import ResponseCache

RCODES = {
    0: "noerror",
    1: "formerr",
    2: "servfail",
    3: "nxdomain",
    4: "notimp",
    5: "refused",
    16: "badvers",
}


class DNSMetrics(Collector):
    """One agent's DNS metrics."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.resolved: dict[int, int] = dict.fromkeys(RCODES, 0)
        """Replies by rcode, excluding response cache hits."""
        self.seconds = (Buckets(), Buckets())
        """The durations of other queries, and of PTR queries."""
        self.relayed = 0
        self.unresolved = 0
        """Queries that every recursor failed, or that were shed because too many were pending."""
        self.dropped = 0
        self.connections = 0
        self.caches: tuple[ResponseCache, ...] = ()
        self.source: DNSBackend | None = None
        registry.register(self)

    @override
    def collect(self) -> Iterable[Metric]:
        """The current values."""
        replies = CounterMetricFamily(
            "lictor_dns_replies", "Replies resolved from the registry, by rcode.", labels=["rcode"]
        )
        for rcode, count in self.resolved.items():
            replies.add_metric([RCODES[rcode]], count)
        yield replies
        durations = FineHistogram(
            "lictor_dns_query_seconds",
            "Time to answer a query from the registry or the response cache: ptr, or domain.",
            ["kind"],
        )
        yield durations.add(self.seconds[0], "domain").add(self.seconds[1], "ptr")
        yield CounterMetricFamily(
            "lictor_dns_fast_lane_hits",
            "Response cache hits.",
            value=sum(cache.hits for cache in self.caches),
        )
        yield GaugeMetricFamily(
            "lictor_dns_fast_lane_bytes",
            "Size of the response cache.",
            value=sum(cache.size_bytes for cache in self.caches),
        )
        yield CounterMetricFamily(
            "lictor_dns_relayed", "Replies relayed from recursors.", value=self.relayed
        )
        yield CounterMetricFamily(
            "lictor_dns_unresolved",
            "Forwarded queries that no recursor answered.",
            value=self.unresolved,
        )
        yield CounterMetricFamily(
            "lictor_dns_stale",
            "Answers served after more than 5 seconds without leader contact.",
            value=self.source.stale if self.source else 0,
        )
        yield CounterMetricFamily(
            "lictor_dns_dropped", "Packets that got no reply.", value=self.dropped
        )
        yield GaugeMetricFamily(
            "lictor_dns_connections", "Open TCP connections.", value=self.connections
        )
