"""Prometheus metrics of a Raft node."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram
from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from lictor.raft.core.recent import RecentEvents
from lictor.runtime.histogram import Buckets, cumulated
from lictor.runtime.histogram_family import FineHistogram

_SECONDS = (0.0002, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 1.0, 5.0)
_ENTRIES = (1, 4, 16, 64, 256, 1024, 4096)


def _family(name: str, help_: str, counted: Buckets) -> Metric:
    buckets = cumulated(counted.bounds, counted.counts)
    return HistogramMetricFamily(name, help_, buckets=buckets, sum_value=counted.total)


class RaftMetrics(Collector):
    """One member's metrics, in the given registry, so that a process can hold many members.

    Per-batch metrics are plain numbers: the client library's locks cost 5% of a follower's time.
    """

    def __init__(self, registry: CollectorRegistry) -> None:
        self.term = Gauge("lictor_raft_term", "Current term.", registry=registry)
        self.is_leader = Gauge(
            "lictor_raft_is_leader", "1 on the leader, else 0.", registry=registry
        )
        self.commit_index = Gauge(
            "lictor_raft_commit_index", "Highest committed index.", registry=registry
        )
        self.applied_index = Gauge(
            "lictor_raft_applied_index", "Highest applied index.", registry=registry
        )
        self.last_index = Gauge(
            "lictor_raft_last_index", "Last index of the log.", registry=registry
        )
        self.log_bytes = Gauge(
            "lictor_raft_log_bytes", "Size of the in-memory log.", registry=registry
        )
        self.recovering = Gauge(
            "lictor_raft_recovering",
            "1 while this server may have lost entries and does not vote.",
            registry=registry,
        )
        self.leadership_changes = Counter(
            "lictor_raft_leadership_changes_total",
            "Times this member gained or lost leadership.",
            ["change"],
            registry=registry,
        )
        self.proposals = 0
        self.applied = 0
        self.elections = 0
        self.recent = RecentEvents()
        self.commit_seconds = Buckets()
        self.contact_seconds = Buckets()
        self.write_seconds = Buckets()
        self.write_entries = Buckets(_ENTRIES)
        registry.register(self)
        self.snapshots = Counter(
            "lictor_raft_snapshots_total",
            "Snapshots taken or installed.",
            ["kind"],
            registry=registry,
        )
        self.tick_late_seconds = Histogram(
            "lictor_raft_tick_late_seconds",
            "Delay of Raft ticks, caused by other work on the event loop.",
            buckets=_SECONDS,
            registry=registry,
        )
        self.late_ticks = Counter(
            "lictor_raft_late_ticks_total",
            "Ticks that came more than a heartbeat interval late.",
            registry=registry,
        )

    @override
    def collect(self) -> Iterable[Metric]:
        """Export the metrics that are plain numbers."""
        yield CounterMetricFamily(
            "lictor_raft_proposals", "Commands appended by this leader.", value=self.proposals
        )
        yield CounterMetricFamily(
            "lictor_raft_applied_entries", "Entries applied.", value=self.applied
        )
        yield CounterMetricFamily(
            "lictor_raft_elections",
            "Elections that this member started, including those that ended with the pre-vote.",
            value=self.elections,
        )
        yield FineHistogram(
            "lictor_raft_commit_seconds", "Time from appending a command to its commit."
        ).add(self.commit_seconds)
        yield FineHistogram(
            "lictor_raft_follower_contact_seconds",
            "Time since the leader last heard from a voter, sampled for each before a heartbeat.",
        ).add(self.contact_seconds)
        yield FineHistogram(
            "lictor_raft_write_seconds",
            "Time to write and sync one batch of log entries.",
            bounds=_SECONDS,
        ).add(self.write_seconds)
        yield _family("lictor_raft_write_entries", "Entries in one write.", self.write_entries)
