"""HTTP server metrics. Counters are plain integers that are read at collection time."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import override

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector, CollectorRegistry

from .limits import ConnectionLimiter
from .response_cache import ResponseCache


class HTTPMetrics(Collector):
    """The Prometheus collector of one HTTP server."""

    def __init__(
        self,
        registry: CollectorRegistry,
        *,
        limiter: ConnectionLimiter,
        cache: ResponseCache,
    ) -> None:
        self.registry = registry
        self._limiter = limiter
        self._cache = cache
        self.answers: defaultdict[tuple[str, int], int] = defaultdict(int)
        """Responses by API group and status class (2 for ``2xx``), without cache hits."""
        registry.register(self)

    @override
    def collect(self) -> Iterable[Metric]:
        """Yield the current metrics."""
        answers = CounterMetricFamily(
            "lictor_http_answers",
            "Responses from handlers, by API group and status class.",
            labels=["group", "status"],
        )
        for (group, status), count in sorted(self.answers.items()):
            answers.add_metric([group, f"{status}xx"], count)
        yield answers
        yield CounterMetricFamily(
            "lictor_http_fast_lane_hits",
            "Responses served from the response cache.",
            value=self._cache.hits,
        )
        yield GaugeMetricFamily(
            "lictor_http_fast_lane_bytes",
            "Size of the response cache in bytes.",
            value=self._cache.size_bytes,
        )
        yield GaugeMetricFamily(
            "lictor_http_connections", "Open connections.", value=len(self._limiter)
        )
