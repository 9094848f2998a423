"""Exports fine :class:`~.histogram.Buckets` as a Prometheus histogram with a few bounds."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate
from math import inf
from typing import Final

from prometheus_client.core import HistogramMetricFamily, Sample

from .histogram import Buckets

SECONDS: Final = (0.0001, 0.0003, 0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0)


class FineHistogram(HistogramMetricFamily):
    """A histogram that also keeps the finer counts behind its exported ``bounds``."""

    def __init__(
        self, name: str, text: str, labels: Sequence[str] = (), *, bounds: Sequence[float] = SECONDS
    ) -> None:
        super().__init__(name, text, labels=labels)
        self._labels = labels
        self._bounds = {bound: {"le": str(float(bound))} for bound in bounds} | {
            inf: {"le": "+Inf"}
        }
        self.fine: dict[tuple[str, ...], dict[float, float]] = {}
        """By label values: the count of each bucket that is not empty, by its upper bound."""

    def add(self, counted: Buckets, *labels: str) -> FineHistogram:
        """Add one series, whose bounds include the exported ones; return this family."""
        bounds, counts = (*counted.bounds, inf), counted.counts.copy()  # a thread may be counting
        below = dict(zip(bounds, accumulate(counts), strict=True))
        # not ``add_metric``, which pairs the labels again for each bucket
        named, bucket = dict(zip(self._labels, labels, strict=True)), f"{self.name}_bucket"
        self.samples += [Sample(bucket, named | le, below[at]) for at, le in self._bounds.items()]
        self.samples.append(Sample(f"{self.name}_count", named, below[inf]))
        self.samples.append(Sample(f"{self.name}_sum", named, counted.total))
        self.fine[labels] = {bound: n for bound, n in zip(bounds, counts, strict=True) if n}
        return self
