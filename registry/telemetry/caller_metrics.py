"""Prometheus metrics of the fair queues and the costliest callers, computed at scrape time."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, override

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector, CollectorRegistry

from lictor.registry.limits.workers import Workers

MAX_SERIES: Final = 10
"""Pairs of caller and route in one scrape."""

MIN_LOAD: Final = 0.01
"""The share of a core below which a pair is left out, so that light callers add no series."""


class CallerMetrics(Collector):
    """One agent's metrics of fairness."""

    def __init__(self, registry: CollectorRegistry, workers: Workers) -> None:
        self._workers = workers
        registry.register(self)

    @override
    def collect(self) -> Iterable[Metric]:
        """The current values."""
        cost = GaugeMetricFamily(
            "lictor_caller_cost_seconds",
            "Seconds of work in the last 30 to 60 s, of the ten costliest pairs of caller and "
            "route above 1 % of a core. A caller is an accessor ID or an address.",
            labels=["accessor", "address", "route"],
        )
        rows, seconds = self._workers.callers.costliest(MAX_SERIES)
        for row in rows:
            if row.cost >= MIN_LOAD * seconds:
                cost.add_metric([row.accessor, row.address, row.route], row.cost)
        yield cost
        waiting = GaugeMetricFamily(
            "lictor_caller_waiting", "Requests that wait in a fair queue.", labels=["queue"]
        )
        rejected = CounterMetricFamily(
            "lictor_caller_rejected",
            "Requests refused because their caller had too much waiting.",
            labels=["queue"],
        )
        for name, queue in self._workers.queues.items():
            waiting.add_metric([name], queue.length)
            rejected.add_metric([name], queue.rejected)
        yield waiting
        yield rejected
