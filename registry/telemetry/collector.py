"""Collects the process's metrics, named and filtered by the ``telemetry`` settings.

Metrics that Consul also has are additionally exported under Consul's names, for existing
dashboards.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from math import inf, isnan
from typing import Final, NamedTuple

from prometheus_client import Metric
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector, CollectorRegistry
from typing_extensions import override

CONSUL_NAMES: Final = {
    "lictor_raft_applied_index": "raft.applied_index",
    "lictor_raft_last_index": "raft.last_index",
    "lictor_autopilot_healthy": "autopilot.healthy",
    "lictor_autopilot_failure_tolerance": "autopilot.failure_tolerance",
    "lictor_registry_watches": "rpc.queries_blocking",
    "lictor_registry_cache_entries": "cache.entries_count",
    "lictor_connect_root_lifetime_seconds": "mesh.active-root-ca.expiry",
    "lictor_connect_intermediate_lifetime_seconds": "mesh.active-signing-ca.expiry",
}
"""Consul's names for our unlabelled gauges. Source: observed on 1.8; ``mesh.*`` are newer."""

CONSUL_STREAMS: Final = {
    (ours, stream): tuple(f"leader.replication.{kind}.{theirs}" for kind in kinds)
    for ours, theirs in (
        ("lictor_replication_healthy", "status"),
        ("lictor_replication_index", "index"),
    )
    for stream, kinds in (
        ("acl", ("acl-policies", "acl-roles")),
        ("tokens", ("acl-tokens",)),
        ("mesh", ("config-entries",)),
    )
}
"""Consul's names for our gauges, by their ``stream`` label. Consul 1.8 has none of them."""

CONSUL_COUNTERS: Final = {
    ("lictor_dns_fast_lane_hits_total", ""): "dns.domain_query",
    ("lictor_dns_replies_total", ""): "dns.domain_query",
    ("lictor_dns_stale_total", ""): "dns.stale_queries",
    ("lictor_membership_flaps_total", ""): "serf.member.flap",
    ("lictor_raft_leadership_changes_total", "gained"): "raft.state.leader",
    ("lictor_raft_proposals_total", ""): "raft.apply",
}
"""Consul's names for the sums of our counters, optionally for one ``change`` label."""

CONSUL_TIMERS: Final = {"lictor_raft_write_seconds": "raft.leader.dispatchLog"}
"""Consul's names for our histograms of seconds, which it reports in milliseconds."""

_GROWING: Final = frozenset({"counter", "histogram", "summary"})


class PrefixFilter(NamedTuple):
    """The prefix filter that selects the exported metrics."""

    prefixes: tuple[str, ...] = ()
    """``+allow`` and ``-block`` prefixes: the longest match wins, and ``-`` wins a tie."""
    default: bool = True
    """Whether a metric that no prefix matches is exported."""

    def keep(self, name: str) -> bool:
        """Whether ``name`` is exported."""
        found = [
            rule
            for rule in self.prefixes
            if rule.startswith(("+", "-")) and name.startswith(rule[1:])
        ]
        if not found:
            return self.default
        return max(found, key=lambda rule: (len(rule), rule[0] == "-"))[0] == "+"


ALLOW_ALL: Final = PrefixFilter()


class MetricNames:
    """The configured metric prefix, host name and filter."""

    def __init__(
        self, *, prefix: str = "consul", host: str = "", rules: PrefixFilter = ALLOW_ALL
    ) -> None:
        self._prefix = prefix
        self._gauges = f"{prefix}.{host}." if host else f"{prefix}."
        self.rules = rules
        """A reload replaces them."""

    def gauge(self, name: str) -> str:
        """The full name of a Consul-compatible gauge, with the host name if that is enabled."""
        return self._gauges + name

    def counter(self, name: str) -> str:
        """The full name of a Consul-compatible counter or timer."""
        return f"{self._prefix}.{name}"


class Sample(NamedTuple):
    """One sample."""

    name: str
    value: float
    labels: Mapping[str, str] = {}
    cumulative: bool = False
    """Whether it is cumulative since the start of the process."""


class Cumulative(NamedTuple):
    """A counter or a histogram, cumulative since the start of the process."""

    name: str
    labels: Mapping[str, str]
    times: float
    total: float
    buckets: Mapping[float, float] = {}
    """The cumulative count for each upper bound; empty for a counter."""


def _counted(metric: Metric) -> Iterator[Cumulative]:
    """One for each set of labels. Of a histogram the buckets come before its count and sum."""
    buckets: dict[float, float] = {}
    for name, labels, value, *_ in metric.samples:
        if metric.type == "counter" and name.endswith("_total"):
            yield Cumulative(name, labels, value, value)
        elif metric.type == "histogram" and name.endswith("_bucket"):
            buckets[float(labels["le"])] = value
        elif metric.type == "histogram" and name.endswith("_sum"):
            yield Cumulative(metric.name, labels, buckets[inf], value, buckets)
            buckets = {}


def _consul_names(gauge: str, labels: Mapping[str, str]) -> tuple[str, ...]:
    if labels:
        return CONSUL_STREAMS.get((gauge, labels.get("stream", "")), ())
    return (CONSUL_NAMES[gauge],) if gauge in CONSUL_NAMES else ()


class Telemetry:
    """The metrics of one process. ``process`` supplies Consul's ``runtime`` gauges."""

    def __init__(
        self,
        registry: CollectorRegistry,
        process: Callable[[], Mapping[str, float]],
        names: MetricNames,
    ) -> None:
        self._registry = registry
        self._process = process
        self.names = names

    def native(self) -> Iterator[Metric]:
        """The native metrics that pass the filter."""
        keep = self.names.rules.keep
        return (metric for metric in self._registry.collect() if keep(metric.name))

    def consul_gauges(self) -> Iterator[tuple[str, float]]:
        """Name and value of the Consul-compatible gauges that pass the filter."""
        names = self.names
        found = (
            (names.gauge(name), sample.value)
            for metric in self._registry.collect()
            for sample in metric.samples
            for name in _consul_names(sample.name, sample.labels)
        )
        process = ((names.gauge(f"runtime.{name}"), fact) for name, fact in self._process().items())
        for each in (found, process):
            yield from ((name, value) for name, value in each if names.rules.keep(name))

    def counted(self) -> Iterator[Cumulative]:
        """The counters and histograms that pass the filter, under native and Consul's names."""
        keep = self.names.rules.keep
        everything: list[Cumulative] = []
        for metric in self._registry.collect():
            found = list(_counted(metric))
            everything += found
            if keep(metric.name):
                yield from found
        yield from (one for one in self._renamed(everything) if keep(one.name))

    def _renamed(self, ours: Iterable[Cumulative]) -> Iterator[Cumulative]:
        sums: defaultdict[str, float] = defaultdict(float)
        for one in ours:
            if name := CONSUL_COUNTERS.get((one.name, one.labels.get("change", ""))):
                sums[name] += one.total
            elif name := CONSUL_TIMERS.get(one.name):
                buckets = {bound * 1000: count for bound, count in one.buckets.items()}
                yield Cumulative(self.names.counter(name), {}, one.times, one.total * 1000, buckets)
        for name, total in sums.items():
            yield Cumulative(self.names.counter(name), {}, total, total)

    def measured(self) -> Iterator[Sample]:
        """Every sample; a histogram yields its sum and its count."""
        for name, value in self.consul_gauges():
            if not isnan(value):
                yield Sample(name, value)
        for metric in self.native():
            for name, labels, value, *_ in metric.samples:
                if not isnan(value) and not name.endswith(("_bucket", "_created")):
                    yield Sample(name, value, labels, cumulative=metric.type in _GROWING)


class PrometheusCollector(Collector):
    """The Prometheus collector for ``telemetry``; Prometheus names cannot have dots."""

    def __init__(self, telemetry: Telemetry) -> None:
        self._telemetry = telemetry

    @override
    def collect(self) -> Iterable[Metric]:
        """The native metrics, and the Consul-compatible gauges."""
        yield from self._telemetry.native()
        for name, value in self._telemetry.consul_gauges():
            plain = name.replace(".", "_").replace("-", "_")
            yield GaugeMetricFamily(plain, name, value)
