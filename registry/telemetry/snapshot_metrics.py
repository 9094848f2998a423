"""Prometheus metrics of scheduled snapshots."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from lictor.registry.snapshots.schedule import SnapshotScheduler


class SnapshotMetrics(Collector):
    """Those of one server that has a schedule. A follower has them too: it may have led before."""

    def __init__(self, scheduler: SnapshotScheduler) -> None:
        self._scheduler = scheduler

    @override
    def collect(self) -> Iterable[Metric]:
        """The current values."""
        yield GaugeMetricFamily(
            "lictor_snapshot_last_success_timestamp_seconds",
            "Unix time of this cluster's newest scheduled snapshot that this server has saved or "
            "found in its directory; 0 for none.",
            value=self._scheduler.last_saved_at,
        )
        yield GaugeMetricFamily(
            "lictor_snapshot_interval_seconds",
            "Seconds between two scheduled snapshots, as configured.",
            value=self._scheduler.interval,
        )
        yield CounterMetricFamily(
            "lictor_snapshot_failures_total",
            "Attempts to save a scheduled snapshot, or to delete old ones, that failed.",
            value=self._scheduler.failures,
        )
