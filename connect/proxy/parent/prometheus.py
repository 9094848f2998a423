"""Proxy metrics in the Prometheus text format. Only the parent loads the library."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import override

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.metrics_core import Metric as Family
from prometheus_client.registry import Collector

from lictor.connect.proxy.stats import METRICS, Labels, Metric, Report, Series
from lictor.connect.traffic.latency import coarse
from lictor.runtime.histogram import cumulated


def render(report: Report) -> bytes:
    """``report`` as text; metrics without series are omitted."""
    return render_labeled((), {(): report})


def render_labeled(names: Labels, reports: Mapping[Labels, Report]) -> bytes:
    """Several reports as text. Their keys are the values of the further labels ``names``."""
    series = (
        Series(each.metric, (*labels, *each.labels), each.value, each.counts)
        for labels, report in reports.items()
        for each in report.series
    )
    registry = CollectorRegistry(auto_describe=False)
    registry.register(_Families(Report(tuple(series)), names))
    return generate_latest(registry)


class _Families(Collector):
    def __init__(self, report: Report, names: Labels) -> None:
        self.names = names
        self.report = report

    @override
    def collect(self) -> Iterator[Family]:
        for metric in METRICS.values():
            series = sorted(
                (each for each in self.report.series if each.metric == metric.name),
                key=lambda each: each.labels,
            )
            if series:
                yield _family(metric, (*self.names, *metric.labels), series)


def _family(metric: Metric, labels: Labels, series: list[Series]) -> Family:
    if metric.kind == "histogram":
        family = HistogramMetricFamily(metric.name, metric.help, labels=labels)
        for each in series:
            buckets = cumulated(metric.buckets, coarse(each.counts))
            family.add_metric(each.labels, buckets, each.value)
        return family
    kind = CounterMetricFamily if metric.kind == "counter" else GaugeMetricFamily
    plain = kind(metric.name, metric.help, labels=labels)
    for each in series:
        plain.add_metric(each.labels, each.value)
    return plain
