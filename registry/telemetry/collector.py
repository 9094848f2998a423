"""Collects the process's metrics, named and filtered by the ``telemetry`` settings.

Metrics that Consul also has are additionally exported under Consul's names, for existing
dashboards.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from math import isnan
from typing import Final, NamedTuple

from prometheus_client import Metric
from prometheus_client.registry import CollectorRegistry

from lictor.runtime.histogram_family import FineHistogram

from .consul_names import ALIASES, JSON_COUNTERS, Alias

_PROCESS: Final = "process_"
"""As in Consul, these metrics are only for Prometheus, and no filter drops them."""

_GROWING: Final = frozenset({"counter", "histogram", "summary"})


class PrefixFilter(NamedTuple):
    """The prefix filter that selects the exported metrics."""

    prefixes: tuple[str, ...] = ()
    """``+allow`` and ``-block`` prefixes: the longest match wins, and ``-`` wins a tie."""
    default: bool = True
    """Whether a metric that no prefix matches is exported."""

    def keep(self, name: str) -> bool:
        """Whether ``name`` is exported."""
        found = [
            rule
            for rule in self.prefixes
            if rule.startswith(("+", "-")) and name.startswith(rule[1:])
        ]
        if not found:
            return self.default
        return max(found, key=lambda rule: (len(rule), rule[0] == "-"))[0] == "+"


ALLOW_ALL: Final = PrefixFilter()


class MetricNames:
    """The configured metric prefix, host name and filter."""

    def __init__(
        self,
        *,
        prefix: str = "consul",
        host: str = "",
        rules: PrefixFilter = ALLOW_ALL,
        labels: Mapping[str, str] | None = None,
    ) -> None:
        """``labels`` has the agent's ``node`` and ``datacenter``."""
        self._prefix = f"{prefix}." if prefix else ""
        self._gauges = f"{self._prefix}{host}." if host else self._prefix
        self._labels = labels or {}
        self.rules = rules
        """A reload replaces them."""

    def gauge(self, name: str) -> str:
        """The full name of a Consul-compatible gauge, with the host name if that is enabled."""
        return self._gauges + name

    def counter(self, name: str) -> str:
        """The full name of a Consul-compatible counter or timer."""
        return self._prefix + name

    def labels(self, alias: Alias) -> dict[str, str]:
        """The labels that ``alias`` takes from the configuration."""
        return {name: value for name, value in self._labels.items() if name == alias.label}


class Sample(NamedTuple):
    """One sample."""

    name: str
    value: float
    labels: Mapping[str, str] = {}
    cumulative: bool = False
    """Whether it is cumulative since the start of the process."""
    buckets: Mapping[float, float] | None = None
    """Only for a timer, whose ``value`` is its sum; see :class:`Cumulative`."""
    rate: float | None = None
    """Only for one value of a timer: the share of its values that are sent."""


class Cumulative(NamedTuple):
    """A counter or a histogram, cumulative since the start of the process."""

    name: str
    labels: Mapping[str, str]
    times: float
    total: float
    buckets: Mapping[float, float] | None = None
    """A histogram's count in each bucket, by upper bound; they do not include each other."""


def _counted(metric: Metric) -> Iterator[Cumulative]:
    """One for each set of labels. Of a histogram the buckets come before its count and sum."""
    buckets: dict[float, float] = {}
    times = 0.0
    for name, labels, value, *_ in metric.samples:
        if metric.type == "counter" and name.endswith("_total"):
            yield Cumulative(name, labels, value, value)
        elif metric.type == "histogram" and name.endswith("_bucket"):
            buckets[float(labels["le"])], times = value - times, value
        elif metric.type == "histogram" and name.endswith("_sum"):
            if isinstance(metric, FineHistogram):
                buckets = metric.fine[tuple(labels.values())]
            yield Cumulative(metric.name, labels, times, value, buckets)
            buckets, times = {}, 0.0


def _merged(
    name: str, labels: Mapping[str, str], parts: list[Cumulative], of: Metric
) -> Cumulative:
    """The sum of the series ``parts``, in Consul's unit."""
    scale = 1000 if of.name.endswith("_seconds") else 1
    buckets: defaultdict[float, float] = defaultdict(float)
    for part in parts:
        for bound, count in (part.buckets or {}).items():
            buckets[bound * scale] += count
    times, total = sum(part.times for part in parts), sum(part.total for part in parts)
    return Cumulative(
        name, labels, times, total * scale, buckets if of.type == "histogram" else None
    )


class Collection:
    """The metrics at one moment, as far as they pass the filter."""

    def __init__(
        self, metrics: Iterable[Metric], runtime: Mapping[str, float], names: MetricNames
    ) -> None:
        self._all = {metric.name: metric for metric in metrics}
        self._runtime = runtime
        self._names = names
        self._keep = names.rules.keep

    def process(self) -> list[Metric]:
        """The standard metrics of a process."""
        return [metric for name, metric in self._all.items() if name.startswith(_PROCESS)]

    def native(self) -> list[Metric]:
        """The native metrics."""
        kept = (metric for name, metric in self._all.items() if self._keep(name))
        return [metric for metric in kept if not metric.name.startswith(_PROCESS)]

    def _aliases(self, *types: str) -> Iterator[tuple[Alias, Metric]]:
        for alias in ALIASES:
            source = self._all.get(alias.source.removesuffix("_total"))
            if source is not None and source.type in types:
                yield alias, source

    def consul_gauges(self) -> list[Sample]:
        """The gauges under Consul's names. An unknown value is NaN."""
        names, found = self._names, []
        for alias, source in self._aliases("gauge"):
            if values := [one.value for one in source.samples if alias.matches(one.labels)]:
                value = min(values) if alias.is_lowest else max(values)
                found.append(Sample(names.gauge(alias.name), value, names.labels(alias)))
        found += (Sample(names.gauge(f"runtime.{name}"), it) for name, it in self._runtime.items())
        return [one for one in found if self._keep(one.name)]

    def consul_counted(self) -> list[Cumulative]:
        """The counters and timers under Consul's names; they exist before their first event."""
        found = []
        for alias, source in self._aliases("counter", "histogram"):
            groups: dict[tuple[str, ...], list[Cumulative]] = {} if alias.keeps else {(): []}
            for one in _counted(source):
                if alias.matches(one.labels):
                    groups.setdefault(tuple(one.labels[it] for it in alias.keeps), []).append(one)
            for values, parts in groups.items():
                labels = self._names.labels(alias) | dict(zip(alias.keeps, values, strict=True))
                found.append(_merged(self._names.counter(alias.name), labels, parts, source))
        return [one for one in found if self._keep(one.name)]

    def counted(self) -> Iterator[Cumulative]:
        """The counters and histograms of the JSON format, under native and Consul's names."""
        for metric in self.native():
            yield from _counted(metric)
        yield from self.consul_counted()
        for name, sources in JSON_COUNTERS.items():
            found = (self._all.get(source.removesuffix("_total")) for source in sources)
            total = sum(one.total for metric in found if metric for one in _counted(metric))
            if self._keep(full_name := self._names.counter(name)):
                yield Cumulative(full_name, {}, total, total)

    def samples(self) -> Iterator[Sample]:
        """Everything for a sink; a native histogram yields its sum and its count."""
        yield from (one for one in self.consul_gauges() if not isnan(one.value))
        for one in self.consul_counted():
            yield Sample(one.name, one.total, one.labels, cumulative=True, buckets=one.buckets)
        for metric in self.native():
            for name, labels, value, *_ in metric.samples:
                if not isnan(value) and not name.endswith(("_bucket", "_created")):
                    yield Sample(name, value, labels, cumulative=metric.type in _GROWING)


class Telemetry:
    """The metrics of one process. ``process`` supplies Consul's ``runtime`` gauges."""

    def __init__(
        self,
        registry: CollectorRegistry,
        process: Callable[[], Mapping[str, float]],
        names: MetricNames,
    ) -> None:
        self._registry = registry
        self._process = process
        self.names = names

    def collect(self) -> Collection:
        """Read every metric once."""
        return Collection(self._registry.collect(), self._process(), self.names)

    def measured(self) -> Iterator[Sample]:
        """See :meth:`Collection.samples`."""
        return self.collect().samples()
