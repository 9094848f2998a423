"""Prometheus metrics of a server's writes, token resolutions and records."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector, CollectorRegistry

from lictor.registry.server.leader.loop import LeaderLoop
from lictor.registry.server.replica import Replica
from lictor.registry.state.quota.owners import category_sizes
from lictor.runtime.histogram import Stopwatch
from lictor.runtime.histogram_family import FineHistogram
from lictor.runtime.interfaces import Clock


class ServerMetrics(Collector):
    """One server's metrics. The counts of records take constant time."""

    def __init__(
        self, registry: CollectorRegistry, clock: Clock, *, replica: Replica, leader: LeaderLoop
    ) -> None:
        self._replica = replica
        self._leader = leader
        self._resolutions = Stopwatch(clock.now)
        replica.machine.time_resolutions(self._resolutions)
        registry.register(self)

    @override
    def collect(self) -> Iterable[Metric]:
        """The current values."""
        writes = FineHistogram(
            "lictor_registry_write_seconds",
            "Time on the leader from proposing a write to its result.",
            ["kind"],
        )
        for kind, seconds in self._replica.timings.seconds.items():
            writes.add(seconds, kind)
        yield writes
        yield FineHistogram(
            "lictor_registry_token_resolution_seconds",
            "Time to look up a token with its roles and policies, when the result is not cached.",
        ).add(self._resolutions.seconds)
        state = self._replica.machine.state
        records = GaugeMetricFamily(
            "lictor_registry_records", "Records in this server's state.", labels=["kind"]
        )
        records.add_metric(["nodes"], len(state.nodes.rows))
        records.add_metric(["services"], len(state.services.entries("name")))
        records.add_metric(["service_instances"], len(state.services.rows))
        records.add_metric(["kv_entries"], len(state.kv.rows))
        yield records
        sizes = GaugeMetricFamily(
            "lictor_registry_state_bytes",
            "Estimated memory of the records in this server's state.",
            labels=["category"],
        )
        for category, size_bytes in category_sizes(state).items():
            sizes.add_metric([category], size_bytes)
        yield sizes
        yield GaugeMetricFamily(
            "lictor_registry_state_quota_bytes",
            "The quota on the state that this server enforces as the leader; 0 for none.",
            value=self._replica.quota.max_bytes,
        )
        yield CounterMetricFamily(
            "lictor_registry_quota_refusals_total",
            "Writes that this server has refused because of the quota on the state.",
            value=self._replica.quota.refusals,
        )
        yield GaugeMetricFamily(
            "lictor_registry_session_leases",
            "Sessions whose TTL this server tracks as the leader.",
            value=self._leader.session_leases,
        )
