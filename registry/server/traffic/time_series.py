"""One series of rate, success and P95 over the last 15 minutes. Pure, and bounded.

A step keeps four numbers. Only the steps of the last minute also keep their latency histogram.
Percentiles are computed when a step begins, so that reading all series takes little time.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterable, Sequence
from operator import add
from statistics import median_low
from typing import Final, NamedTuple

import msgspec

from lictor.connect.traffic.latency import FineLatencies, fine_percentile
from lictor.connect.traffic.service_figures import TrafficFigures, TrafficSeries
from lictor.connect.traffic.telemetry import MAX_COUNT, REPORT_INTERVAL, success_rate

from .table import WINDOW, has_recovered, per_second

STEP: Final = 10.0
"""Seconds. Step *n* begins at ``n * STEP`` on the leader's clock."""
STEPS: Final = 90
WINDOW_STEPS: Final = int(WINDOW / STEP)
KEPT_STEPS: Final = STEPS + 2
"""The newest two may still wait for reports."""

_REQUESTS, _FAILURES, _DENIED, _P95, _WIDTH = range(5)
_EMPTY_STEP: Final = array("f", [0] * _WIDTH)
_HISTOGRAM: Final = msgspec.msgpack.Decoder(dict[int, int])
_NO_LATENCIES: Final = msgspec.msgpack.encode({})


class Sample(msgspec.Struct):
    """What one report adds to one series."""

    requests: int = 0
    failures: int = 0
    denied: int = 0
    is_http: bool = False
    latencies: list[FineLatencies] = []


class Period(NamedTuple):
    """The time that a report covers."""

    began: float
    ended: float
    shares: tuple[float, ...]
    """Its share in each step, oldest first. Whole reports would make a steady rate jump."""


class TimeSeries(msgspec.Struct, frozen=True, gc=False):
    """Never changed, so that a thread can read a copy of the table."""

    began: float
    updated: float
    http_until: float
    values: array[float]
    """Requests, failures, denied and P95 of each step, up to that of ``updated``."""
    histograms: tuple[bytes, ...]
    """Of the newest steps: requests by fine bucket, as MessagePack."""
    p95: float | None
    usual_p95: float | None
    figures: TrafficFigures | None = None
    """Those of the minute before ``updated``, if they were computed then."""


def step_of(moment: float) -> int:
    """The step that contains ``moment``."""
    return int(moment // STEP)


def complete_steps(*, since: float, now: float) -> range:
    """The newest steps after ``since`` for which every running proxy has reported."""
    end = step_of(now - REPORT_INTERVAL - 1)
    return range(max(step_of(since) + 1, end - STEPS), end)


def period_of(seconds: float, *, now: float) -> Period:
    """The ``seconds`` before ``now``."""
    began = now - max(min(seconds, WINDOW), 0.001)
    steps = range(step_of(began), step_of(now) + 1)
    overlaps = (min(now, (step + 1) * STEP) - max(began, step * STEP) for step in steps)
    return Period(began, now, tuple(each / (now - began) for each in overlaps))


def added(old: TimeSeries | None, sample: Sample, period: Period) -> TimeSeries:
    """``old`` with the traffic of one more report."""
    now = period.ended
    if old is None:
        old = TimeSeries(period.began, now, now, _EMPTY_STEP, (_NO_LATENCIES,), None, None)
    elapsed = min(step_of(now) - step_of(old.updated), KEPT_STEPS)
    values = _advanced(old, elapsed) if elapsed else old.values
    values = _EMPTY_STEP * (len(period.shares) - len(values) // _WIDTH) + values
    for step, share in enumerate(period.shares, -len(period.shares)):
        values[step * _WIDTH + _REQUESTS] += share * sample.requests
        values[step * _WIDTH + _FAILURES] += share * sample.failures
        values[step * _WIDTH + _DENIED] += share * sample.denied
    *earlier, newest = (old.histograms + (_NO_LATENCIES,) * elapsed)[-WINDOW_STEPS:]
    histograms = (*earlier, _with_latencies(newest, sample.latencies))
    return TimeSeries(
        began=old.began,
        updated=now,
        http_until=now + WINDOW if sample.is_http else old.http_until,
        values=values,
        histograms=histograms,
        p95=_p95(histograms) if elapsed or not (earlier and old.p95) else old.p95,
        usual_p95=_usual_p95(values) if elapsed else old.usual_p95,
    )


def _advanced(series: TimeSeries, steps: int) -> array[float]:
    """Its values, with the P95 of its last step and with empty ``steps`` after that."""
    values = series.values + _EMPTY_STEP * steps
    values[len(series.values) - _WIDTH + _P95] = _p95(series.histograms[-1:]) or 0
    return values[-KEPT_STEPS * _WIDTH :]


def _with_latencies(histogram: bytes, latencies: Iterable[FineLatencies]) -> bytes:
    counts = _HISTOGRAM.decode(histogram)
    for each in latencies:
        for bucket, count in enumerate(each.counts, each.first):
            if count:
                counts[bucket] = min(counts.get(bucket, 0) + count, MAX_COUNT)
    return msgspec.msgpack.encode(counts)


def _p95(histograms: Iterable[bytes]) -> float | None:
    counts = [item for each in histograms for item in _HISTOGRAM.decode(each).items()]
    return fine_percentile(counts, 0.95)


def _usual_p95(values: Sequence[float]) -> float | None:
    """Without the steps of an outage, whose quick errors would make the recovery look slow."""
    columns = (values[column : -WINDOW_STEPS * _WIDTH : _WIDTH] for column in range(_WIDTH))
    earlier = [
        p95
        for requests, failures, denied, p95 in zip(*columns, strict=True)
        if p95 and failures + denied < requests / 2
    ]
    return round(median_low(earlier), 6) if len(earlier) >= WINDOW_STEPS else None


def last_minute(
    series: TimeSeries, subset: str, datacenter: str, *, now: float
) -> TrafficFigures | None:
    """The figures of the window; ``None`` if nothing was reported in it."""
    first = step_of(now) - WINDOW_STEPS + 1
    if (steps := step_of(series.updated) - first + 1) <= 0:
        return None
    values = series.values[-steps * _WIDTH :]
    # the two ends of a call report at different moments, so their counts may not fit together
    requests = round(sum(values[_REQUESTS::_WIDTH]))
    denied = min(round(sum(values[_DENIED::_WIDTH])), requests)
    failures = max(0, min(round(sum(values[_FAILURES::_WIDTH])), requests - denied))
    began = max(series.began, first * STEP)
    after = step_of(series.updated) + 2
    ends = (step * STEP for step in range(after - len(values) // _WIDTH, after))
    unsuccessful = map(add, values[_FAILURES::_WIDTH], values[_DENIED::_WIDTH], strict=True)
    periods = zip(ends, values[_REQUESTS::_WIDTH], unsuccessful, strict=True)
    return TrafficFigures(
        subset=subset,
        datacenter=datacenter,
        protocol=_protocol(series),
        requests=requests,
        failures=failures,
        denied=denied,
        rate=per_second(requests, began=began, updated=series.updated, now=now),
        success_rate=success_rate(requests, failures, denied),
        p95=series.p95,
        usual_p95=series.usual_p95,
        recovered=failures + denied > 0 and has_recovered(list(periods), now=now),
    )


def over_time(series: TimeSeries, subset: str, datacenter: str, steps: range) -> TrafficSeries:
    """The figures of each of ``steps``."""
    values = _advanced(series, 0)
    first = step_of(series.updated) + 1 - len(values) // _WIDTH
    starts = ((step - first) * _WIDTH for step in steps)
    rows = [values[at : at + _WIDTH] if 0 <= at < len(values) else _EMPTY_STEP for at in starts]
    return TrafficSeries(
        subset=subset,
        datacenter=datacenter,
        protocol=_protocol(series),
        rate=tuple(round(row[_REQUESTS] / STEP, 3) for row in rows),
        success_rate=tuple(
            success_rate(row[_REQUESTS], max(row[_FAILURES], 0), row[_DENIED]) for row in rows
        ),
        p95=tuple(round(row[_P95], 6) or None for row in rows),
    )


def _protocol(series: TimeSeries) -> str:
    return "http" if series.updated < series.http_until else "tcp"
