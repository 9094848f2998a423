"""Proxy metrics: declared once, counted in each worker, summed in the parent.

Pure, and cheap enough for the hot path, where callers hold on to a :class:`Cell`. Workers send a
cumulative :class:`Report`; ``parent/prometheus.py`` renders the sum.

Invariants
    T1  A metric has at most ``MAX_SERIES`` series; further ones are counted as ``other``.
    T2  A worker's counts survive its exit, except for gauges.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

import msgspec

from lictor.connect.traffic.latency import FINE_BOUNDS, LATENCY_BOUNDS
from lictor.runtime.histogram import Buckets

MAX_SERIES: Final = 256
OTHER: Final = "other"
MAX_LABEL: Final = 128
"""Characters of a label's value."""

Labels = tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Metric:
    """A metric declaration: prefix ``lictor_proxy_``, base units, low-cardinality labels."""

    name: str
    help: str
    labels: tuple[str, ...] = ()
    kind: str = "counter"
    """``counter``, ``gauge``, ``lowest`` (a gauge: the minimum over workers) or ``histogram``."""
    buckets: tuple[float, ...] = ()
    """The upper bounds that are exported, without +Inf. Workers count in ``FINE_BOUNDS``."""


ENDS: Final = ("direction", "peer")
"""``peer`` is the calling service for ``inbound``, the upstream for ``outbound``."""

CONNECTIONS: Final = Metric(
    "lictor_proxy_connections_total", "Closed connections by outcome.", (*ENDS, "outcome")
)
OPEN: Final = Metric("lictor_proxy_connections_open", "Open connections.", ENDS, "gauge")
BYTES: Final = Metric(
    "lictor_proxy_bytes_total",
    "Plaintext bytes relayed.",
    (*ENDS, "flow"),
)
CONNECT_SECONDS: Final = Metric(
    "lictor_proxy_connect_seconds",
    "Connect time, including the TLS handshake.",
    ENDS,
    "histogram",
    LATENCY_BOUNDS,
)
HANDSHAKES: Final = Metric(
    "lictor_proxy_handshakes_total",
    "TLS handshakes by outcome.",
    ("direction", "outcome"),
)
DENIALS: Final = Metric(
    "lictor_proxy_denials_total",
    "Denied connections (layer 4) and requests (layer 7), by intention.",
    ("source", "rule", "layer"),
)
REQUESTS: Final = Metric(
    "lictor_proxy_requests_total",
    "HTTP requests by status class; aborted if there was no response.",
    (*ENDS, "status"),
)
REQUEST_SECONDS: Final = Metric(
    "lictor_proxy_request_seconds",
    "Time from the end of the request headers to the end of the response.",
    ENDS,
    "histogram",
    LATENCY_BOUNDS,
)
RETRIES: Final = Metric(
    "lictor_proxy_retries_total",
    "Retry decisions for failed requests.",
    ("peer", "outcome"),
)
OVERFLOWS: Final = Metric(
    "lictor_proxy_overflows_total",
    "Circuit breaker overflows.",
    ("peer", "limit"),
)
MIRRORS: Final = Metric(
    "lictor_proxy_mirrored_requests_total",
    "Copies of requests by outcome: ok, failed or dropped.",
    ("peer", "outcome"),
)
SPANS: Final = Metric(
    "lictor_proxy_spans_total",
    "Sampled spans by outcome: exported, failed (the collector did not take them) or dropped.",
    ("outcome",),
)
EJECTIONS: Final = Metric("lictor_proxy_ejections_total", "Outlier detection ejections.", ("peer",))
ENDPOINTS: Final = Metric("lictor_proxy_endpoints", "Known endpoints.", ("peer",), "lowest")
CERTIFICATE_EXPIRY: Final = Metric(
    "lictor_proxy_certificate_expiry_timestamp_seconds",
    "Expiry of the leaf certificate, as a Unix time.",
    (),
    "lowest",
)

FAULTS: Final = Metric(
    "lictor_proxy_faults_total",
    "Unexpected errors that aborted connections or an upstream update.",
)

FAILURES: Final = Metric("failures", "HTTP requests that failed, by ``classify``.", ENDS)
STREAM_CORRECTION: Final = Metric(
    "stream_correction",
    "Added to REQUEST_SECONDS, it turns durations into latencies; not every request has one.",
    ENDS,
    "histogram",
)
OPEN_REQUESTS: Final = Metric("open_requests", "HTTP requests in flight.", ENDS, "gauge")
EJECTED: Final = Metric("ejected", "Endpoints that are ejected.", ("service", "address"), "gauge")
RELAYED: Final = Metric("relayed", "Bytes relayed as TCP, also while open.", (*ENDS, "field"))
_SEEN: Final = (*ENDS, "transport", "observed")
OBSERVED: Final = Metric("observed", "Closed connections by their first bytes.", _SEEN)
OBSERVED_OPEN: Final = Metric("observed_open", "Open ones, likewise.", _SEEN, "gauge")
OTHER_PORT_SECONDS: Final = Metric(
    "other_port_seconds",
    "The part of CONNECT_SECONDS for a container's ports other than the declared one.",
    ENDS,
    "histogram",
)
OTHER_PORT_ERRORS: Final = Metric(
    "other_port_errors",
    "The part of CONNECTIONS for those ports that is not ok.",
    CONNECTIONS.labels,
)
UNEXPORTED: Final = (
    OTHER_PORT_SECONDS,
    OTHER_PORT_ERRORS,
    FAILURES,
    STREAM_CORRECTION,
    OPEN_REQUESTS,
    EJECTED,
    RELAYED,
    OBSERVED,
    OBSERVED_OPEN,
)
"""These are only for the reports to the agent."""

METRICS: Final = {
    metric.name: metric
    for metric in (
        CONNECTIONS,
        OPEN,
        BYTES,
        CONNECT_SECONDS,
        HANDSHAKES,
        DENIALS,
        REQUESTS,
        REQUEST_SECONDS,
        RETRIES,
        OVERFLOWS,
        MIRRORS,
        SPANS,
        EJECTIONS,
        ENDPOINTS,
        CERTIFICATE_EXPIRY,
        FAULTS,
    )
}
_KINDS: Final = {metric.name: metric.kind for metric in (*METRICS.values(), *UNEXPORTED)}


class Cell:
    """One number. Add to ``value``, or set it where it is a gauge."""

    __slots__ = ("value",)

    def __init__(self) -> None:
        self.value = 0.0


class Series(msgspec.Struct, frozen=True, array_like=True):
    """One series in a report: ``value`` is that of a counter or gauge, or a histogram's sum."""

    metric: str
    labels: tuple[str, ...]
    value: float
    counts: tuple[int, ...] = ()


class Report(msgspec.Struct, frozen=True, array_like=True):
    """One worker's metrics since it started, or the sum of several."""

    series: tuple[Series, ...] = ()


class Tally:
    """The metrics of one worker."""

    def __init__(self) -> None:
        self._cells: dict[tuple[str, Labels], Cell] = {}
        self._timings: dict[tuple[str, Labels], Buckets] = {}
        self._sizes: dict[str, int] = {}

    def cell(self, metric: Metric, *labels: str) -> Cell:
        """The cell of ``metric`` with these labels; hot paths should hold on to it."""
        found = self._cells.get((metric.name, labels))
        if found is None:
            key = self._admitted(metric, labels, self._cells)
            found = self._cells.setdefault(key, Cell())
        return found

    def count(self, metric: Metric, *labels: str, by: float = 1.0) -> None:
        """Add ``by``."""
        self.cell(metric, *labels).value += by

    def timing(self, metric: Metric, *labels: str) -> Buckets:
        """The histogram of ``metric`` with these labels; likewise."""
        found = self._timings.get((metric.name, labels))
        if found is None:
            key = self._admitted(metric, labels, self._timings)
            found = self._timings.setdefault(key, Buckets(FINE_BOUNDS))
        return found

    def observe(self, metric: Metric, value: float, *labels: str) -> None:
        """Add ``value`` to a histogram."""
        self.timing(metric, *labels).observe(value)

    def report(self) -> Report:
        """The current values."""
        cells = (Series(name, labels, c.value) for (name, labels), c in self._cells.items())
        timings = (
            Series(name, labels, t.total, tuple(t.counts))
            for (name, labels), t in self._timings.items()
        )
        return Report((*cells, *timings))

    def _admitted(
        self,
        metric: Metric,
        labels: Labels,
        known: dict[tuple[str, Labels], Cell] | dict[tuple[str, Labels], Buckets],
    ) -> tuple[str, Labels]:
        assert len(labels) == len(metric.labels), f"{metric.name} has labels {metric.labels}"
        key = (metric.name, tuple(label[:MAX_LABEL] for label in labels))
        if key in known:
            return key
        size = self._sizes.get(metric.name, 0)
        if size >= MAX_SERIES - 1:
            return (metric.name, (OTHER,) * len(labels))  # T1
        self._sizes[metric.name] = size + 1
        return key


def merge(reports: Iterable[Report]) -> Report:
    """The sum of ``reports``; the minimum for a ``lowest`` gauge."""
    merged: dict[tuple[str, Labels], Series] = {}
    for report in reports:
        for series in report.series:
            key = (series.metric, series.labels)
            other = merged.get(key)
            merged[key] = series if other is None else _both(other, series)
    return Report(tuple(merged.values()))


def _both(one: Series, other: Series) -> Series:
    if _KINDS[one.metric] == "lowest":
        return min(one, other, key=lambda series: series.value)
    counts = tuple(a + b for a, b in zip(one.counts, other.counts, strict=True))
    return Series(one.metric, one.labels, one.value + other.value, counts)


class Aggregator:
    """The parent's aggregate of all workers' metrics, including exited workers."""

    def __init__(self) -> None:
        self._reports: dict[int, Report] = {}
        self._ended = Report()

    def post(self, worker: int, report: Report) -> None:
        """Replace the last report of ``worker``."""
        self._reports[worker] = report

    def retire(self, worker: int) -> None:
        """Record that ``worker`` exited; its replacement counts from zero."""
        last = self._reports.pop(worker, Report())
        lasting = tuple(
            series for series in last.series if _KINDS[series.metric] in {"counter", "histogram"}
        )
        self._ended = merge((self._ended, Report(lasting)))  # T2

    def total(self) -> Report:
        """The sum."""
        return merge((self._ended, *self._reports.values()))
