"""Prometheus metrics of the leaf certificate cache, computed at scrape time."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector, CollectorRegistry

from .leaf_certs import LeafCerts


class LeafMetrics(Collector):
    """The collector for one agent's leaf certificates."""

    def __init__(self, registry: CollectorRegistry, leaves: LeafCerts) -> None:
        self._leaves = leaves
        registry.register(self)

    @override
    def collect(self) -> Iterable[Metric]:
        """The current values."""
        left = self._leaves.lifetimes()
        yield GaugeMetricFamily(
            "lictor_connect_leaves", "Leaf certificates cached by the agent.", value=len(left)
        )
        if left:
            yield GaugeMetricFamily(
                "lictor_connect_leaf_lifetime_seconds",
                "Seconds until the earliest expiry of a cached leaf certificate.",
                value=min(left),
            )
