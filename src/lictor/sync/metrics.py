"""The metrics of one copy of the sync."""

from __future__ import annotations

from prometheus_client import CollectorRegistry, Counter, Gauge


class SyncMetrics:
    """The label ``to`` is ``catalog`` or ``kubernetes``."""

    def __init__(self) -> None:
        self.registry = registry = CollectorRegistry()
        self.ready = Gauge("lictor_sync_ready", "1 while this copy can work.", registry=registry)
        self.leader = Gauge(
            "lictor_sync_leader",
            "1 while this copy holds the lock (Kubernetes only).",
            registry=registry,
        )
        self.differing_flags = Gauge(
            "lictor_sync_differing_flags",
            "Flags in which this waiting copy differs from the worker (Kubernetes only).",
            registry=registry,
        )
        self.instances = Gauge(
            "lictor_sync_instances", "Catalog instances that this copy syncs.", registry=registry
        )
        self.problems = Gauge(
            "lictor_sync_problems",
            "Names and values that are contested or cannot be synced.",
            ["to"],
            registry=registry,
        )
        self.writes = Counter(
            "lictor_sync_writes_total",
            "Instances and Services that were written or removed.",
            ["to"],
            registry=registry,
        )
        self.failures = Counter(
            "lictor_sync_failures_total", "Failed attempts, by task.", ["task"], registry=registry
        )
