"""Metrics of the Connect CA."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import override

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector, CollectorRegistry


class AuthorityMetrics(Collector):
    """One server's CA metrics, read at collection time."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.signed = 0
        self.refused = 0
        self.root_lifetime: float | None = None
        """Seconds until the active root expires; ``None`` on a follower."""
        self.intermediate_lifetime: Callable[[], float | None] | None = None
        """Gives the seconds that the intermediate has left, if one signs. Unset on a follower."""
        registry.register(self)

    @override
    def collect(self) -> Iterable[Metric]:
        """The current values."""
        yield CounterMetricFamily(
            "lictor_connect_leaves_signed", "Leaf certificates signed.", value=self.signed
        )
        yield CounterMetricFamily(
            "lictor_connect_signings_refused",
            "Signing requests rejected as invalid or by the rate limit.",
            value=self.refused,
        )
        if self.root_lifetime is not None:
            yield GaugeMetricFamily(
                "lictor_connect_root_lifetime_seconds",
                "Seconds until the active root expires, as of the leader's last check.",
                value=self.root_lifetime,
            )
        if self.intermediate_lifetime and (left := self.intermediate_lifetime()) is not None:
            yield GaugeMetricFamily(
                "lictor_connect_intermediate_lifetime_seconds",
                "Seconds until the intermediate of a secondary datacenter or of Vault expires.",
                value=left,
            )
