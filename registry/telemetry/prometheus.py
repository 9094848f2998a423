"""The Prometheus text format.

Consul's metrics are written here, since the client library would add ``_total`` to its counters.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from copy import copy
from functools import partial
from typing import Final, TypeAlias, override

from prometheus_client import Metric, generate_latest
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from lictor.registry.limits.budget import spend

from .collector import Collection
from .intervals import Intervals

QUANTILES: Final = (0.5, 0.9, 0.99)
"""Source: Consul."""
SAMPLE_UNITS: Final = 4
"""The work units of encoding one sample."""

SampleFilter: TypeAlias = Callable[[Mapping[str, str]], bool]
"""Decides by a sample's labels."""

_FORBIDDEN: Final = re.compile(r"[^a-zA-Z0-9_:]|\A[0-9]")
_ESCAPES: Final = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n"})


class _Collected(Collector):
    def __init__(self, metrics: list[Metric]) -> None:
        self._metrics = metrics

    @override
    def collect(self) -> Iterable[Metric]:
        return self._metrics


def exposition(
    found: Collection, intervals: Intervals, is_visible: SampleFilter, *, now: float
) -> Callable[[], bytes]:
    """A pure function that encodes what is visible of ``found``, so that a thread can do that.

    A native metric wins over an alias that the prefix gives the same name.
    """
    families: defaultdict[tuple[str, str], list[str]] = defaultdict(list)

    def add(name: str, kind: str, labels: Mapping[str, str], value: float, end: str = "") -> None:
        name = _FORBIDDEN.sub("_", name)
        pairs = ",".join(f'{key}="{text.translate(_ESCAPES)}"' for key, text in labels.items())
        series = f"{name}{end}{{{pairs}}}" if pairs else name + end
        families[name, kind].append(f"{series} {floatToGoString(value)}\n")  # type: ignore[no-untyped-call]

    for gauge in found.consul_gauges():
        add(gauge.name, "gauge", gauge.labels, gauge.value)
    counted = found.consul_counted()
    for counter in (one for one in counted if one.buckets is None):
        add(counter.name, "counter", counter.labels, counter.total)
    timers = [one for one in counted if one.buckets is not None]
    for timer, values in zip(timers, intervals.recent(timers, now=now), strict=True):
        for share in QUANTILES:
            labels = {**timer.labels, "quantile": str(share)}
            add(timer.name, "summary", labels, values.quantile(share))
        add(timer.name, "summary", timer.labels, timer.total, "_sum")
        add(timer.name, "summary", timer.labels, timer.times, "_count")
    native = found.native() + found.process()
    taken = {metric.name for metric in native}
    text = "".join(
        f"# HELP {name} {name}\n# TYPE {name} {kind}\n{''.join(lines)}"
        for (name, kind), lines in families.items()
        if name not in taken
    )
    return partial(_encoded, native, text, is_visible)


def _encoded(native: list[Metric], aliases: str, is_visible: SampleFilter) -> bytes:
    spend(SAMPLE_UNITS * sum(len(metric.samples) for metric in native))
    shown = list(map(copy, native))
    for metric in shown:
        metric.samples = [one for one in metric.samples if is_visible(one.labels)]
    return generate_latest(_Collected(shown)) + aliases.encode()
