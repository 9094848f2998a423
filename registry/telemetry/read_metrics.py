"""Prometheus metrics of queries, watches and the agent cache, computed at scrape time."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import override

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector, CollectorRegistry

from lictor.registry.agent.cache import Cache
from lictor.registry.client.server_connection import ServerConnection
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.runtime.cache_budget import CacheBudget


class ReadMetrics(Collector):
    """One agent's metrics of reads. ``uplink`` is a client's, ``watches`` counts a server's."""

    def __init__(
        self,
        registry: CollectorRegistry,
        *,
        budget: CacheBudget,
        cache: Cache,
        answers: AnswerCache,
        uplink: ServerConnection | None,
        watches: Callable[[], int],
    ) -> None:
        self._budget = budget
        self._cache = cache
        self._answers = answers
        self._uplink = uplink
        self._watches = watches
        registry.register(self)

    @override
    def collect(self) -> Iterable[Metric]:
        """The current values."""
        sizes = GaugeMetricFamily(
            "lictor_registry_cache_bytes", "Estimated memory of each cache.", labels=["cache"]
        )
        for name, size_bytes in self._budget.sizes().items():
            sizes.add_metric([name], size_bytes)
        yield sizes
        yield GaugeMetricFamily(
            "lictor_registry_cache_budget_bytes",
            "Memory that all caches may use together, besides watched results.",
            value=self._budget.max_bytes,
        )
        answers = self._answers
        yield CounterMetricFamily(
            "lictor_registry_evaluations",
            "Query evaluations; a result that is still current is reused.",
            value=answers.evaluations,
        )
        yield CounterMetricFamily(
            "lictor_registry_encodings", "Query results encoded.", value=answers.encodings
        )
        yield GaugeMetricFamily(
            "lictor_registry_answers", "Current query results held in memory.", value=len(answers)
        )
        yield GaugeMetricFamily(
            "lictor_registry_watches",
            "Open watches of client agents on this server.",
            value=self._watches(),
        )
        outcomes = CounterMetricFamily(
            "lictor_registry_cache_reads", "Reads of the agent's cache.", labels=["outcome"]
        )
        outcomes.add_metric(["hit"], self._cache.hits)
        outcomes.add_metric(["miss"], self._cache.misses)
        yield outcomes
        yield GaugeMetricFamily(
            "lictor_registry_cache_entries",
            "Agent cache entries that are refreshed in the background.",
            value=len(self._cache),
        )
        uplink = self._uplink
        if uplink is None:
            return
        yield GaugeMetricFamily(
            "lictor_registry_copies",
            "Query results that this client agent caches and keeps current by a server watch.",
            value=len(uplink.copies),
        )
        yield GaugeMetricFamily(
            "lictor_registry_copies_bytes",
            "Bytes of the query results that this client agent caches.",
            value=uplink.copies.received_bytes,
        )
        yield CounterMetricFamily(
            "lictor_registry_copies_changes",
            "Updates of cached query results received from servers.",
            value=uplink.copies.changes,
        )
        yield CounterMetricFamily(
            "lictor_registry_fences",
            "Freshness checks of cached query results; each serves many reads.",
            value=uplink.fences,
        )
