"""A server's metrics of the other datacenters, and of replication from the primary."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import get_args, override

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector, CollectorRegistry

from lictor.registry.model.federation import StreamState
from lictor.registry.server.federation.health import StreamHealth


class FederationMetrics(Collector):
    """Reads its sources at collection time."""

    def __init__(
        self,
        registry: CollectorRegistry,
        *,
        streams: Callable[[], Sequence[StreamHealth]],
        remote_servers: Callable[[], Iterable[tuple[str, bool]]],
    ) -> None:
        """``streams`` are none on a follower. A server is its datacenter, and if it is alive."""
        self._streams = streams
        self._remote_servers = remote_servers
        registry.register(self)

    def describe(self) -> Iterable[Metric]:
        """Nothing, so that registration does not read the sources."""
        return ()

    @override
    def collect(self) -> Iterable[Metric]:
        """The current values."""
        if counts := Counter(self._remote_servers()):
            servers = GaugeMetricFamily(
                "lictor_membership_wan_servers",
                "Servers of other datacenters that are alive, or failed, in the WAN pool.",
                labels=["remote_datacenter", "status"],
            )
            for datacenter in sorted({datacenter for datacenter, _ in counts}):
                servers.add_metric([datacenter, "alive"], counts[datacenter, True])
                servers.add_metric([datacenter, "failed"], counts[datacenter, False])
            yield servers
        if streams := self._streams():
            yield from _replication(streams)


def _replication(streams: Sequence[StreamHealth]) -> Iterator[Metric]:
    healthy = GaugeMetricFamily(
        "lictor_replication_healthy",
        "1 while a stream replicates, else 0. Only a secondary's leader has these metrics.",
        labels=["stream"],
    )
    states = GaugeMetricFamily(
        "lictor_replication_state",
        "1 for the state that a stream is in, and 0 for the others.",
        labels=["stream", "state"],
    )
    lag = GaugeMetricFamily(
        "lictor_replication_lag_seconds",
        "For how long a stream may have missed changes; 0 while it replicates.",
        labels=["stream"],
    )
    index = GaugeMetricFamily(
        "lictor_replication_index",
        "The primary's index that a stream has reached.",
        labels=["stream"],
    )
    failures = CounterMetricFamily(
        "lictor_replication_failures", "Times that a stream began to fail.", labels=["stream"]
    )
    for stream in streams:
        status, label = stream.status, [stream.name]
        healthy.add_metric(label, int(status.state == "replicating"))
        for state in get_args(StreamState):
            states.add_metric([*label, state], int(status.state == state))
        lag.add_metric(label, status.lag_seconds)
        index.add_metric(label, status.index)
        failures.add_metric(label, stream.failures)
    yield from (healthy, states, lag, index, failures)
