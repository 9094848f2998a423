"""The metrics of a pool."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from prometheus_client import CollectorRegistry, Counter, Gauge
from prometheus_client.core import CounterMetricFamily, Metric
from prometheus_client.registry import Collector

from lictor.runtime.histogram import Buckets
from lictor.runtime.histogram_family import FineHistogram

from .measures import Duration, Measure, Occurrence, Queue, Size


class MembershipMetrics(Collector):
    """One agent's metrics, in the registry it is given; ``pool`` is ``lan`` or ``wan``."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.packets = Counter(
            "lictor_membership_packets_total",
            "Datagrams by pool and direction.",
            ["pool", "direction"],
            registry=registry,
        )
        self.bytes = Counter(
            "lictor_membership_bytes_total",
            "Bytes of datagrams by pool and direction.",
            ["pool", "direction"],
            registry=registry,
        )
        self.dropped = Counter(
            "lictor_membership_dropped_total",
            "Received messages that were dropped, by pool and reason.",
            ["pool", "reason"],
            registry=registry,
        )
        self.flaps = Counter(
            "lictor_membership_flaps_total",
            "Members that rejoined soon after failing, by pool.",
            ["pool"],
            registry=registry,
        )
        self.streams = Counter(
            "lictor_membership_streams_total",
            "Gossip exchanges over TCP, by pool and outcome.",
            ["pool", "outcome"],
            registry=registry,
        )
        self.changes = Counter(
            "lictor_membership_changes_total",
            "Member events, by pool and type.",
            ["pool", "change"],
            registry=registry,
        )
        self.members = Gauge(
            "lictor_membership_members",
            "Known members, including failed and left ones, by pool.",
            ["pool"],
            registry=registry,
        )
        self.health = Gauge(
            "lictor_membership_health_score_ratio",
            "Lifeguard local health score, by pool: 0 is healthy.",
            ["pool"],
            registry=registry,
        )
        self.stream_bytes = Counter(
            "lictor_membership_stream_sent_bytes_total",
            "Bytes sent over TCP, by pool.",
            ["pool"],
            registry=registry,
        )
        self._measured: dict[str, dict[Measure, Buckets]] = {}
        registry.register(self)

    def measured(self, pool: str) -> dict[Measure, Buckets]:
        """Where ``pool`` counts its measurements."""
        measures = (*Occurrence, *Duration, *Size, *Queue)
        return self._measured.setdefault(pool, {each: Buckets() for each in measures})

    @override
    def collect(self) -> Iterable[Metric]:
        """Export the measurements."""
        occurrences = CounterMetricFamily(
            "lictor_membership_protocol_events",
            "Accepted state messages and user events, TCP connections, and signs of poor health.",
            labels=["pool", "kind"],
        )
        durations = FineHistogram(
            "lictor_membership_protocol_seconds",
            "Time of a gossip round, a probe or a push-pull, and the moves of the coordinate.",
            ["pool", "kind"],
        )
        sizes = FineHistogram(
            "lictor_membership_message_bytes",
            "Size of Serf's messages: intents, user events and queries.",
            ["pool", "direction"],
            bounds=(100, 300, 1000),
        )
        queues = FineHistogram(
            "lictor_membership_queued_messages",
            "Serf broadcasts that wait to be sent, sampled about once a second.",
            ["pool", "queue"],
            bounds=(0, 10, 100, 1000),
        )
        for pool, measured in self._measured.items():
            for measure, counted in measured.items():
                if isinstance(measure, Occurrence):
                    occurrences.add_metric([pool, measure.value], counted.total)
                else:
                    family = {Duration: durations, Size: sizes, Queue: queues}[type(measure)]
                    family.add(counted, pool, measure.value)
        return occurrences, durations, sizes, queues
