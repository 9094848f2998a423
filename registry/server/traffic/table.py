"""The mesh's traffic of the last minute, summed from proxy reports. Pure, and bounded.

Both ends of an edge count it. Requests, failures and latencies are the caller's, which include
retries and unreachable instances. Denials are the callee's, which decides them, and so are
TCP connections that do not reach the application. An edge whose caller reports nothing has all
figures from the callee.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from operator import add
from types import MappingProxyType
from typing import Final, NamedTuple, TypeAlias

import msgspec

from lictor.connect.traffic.latency import LATENCY_BOUNDS, FineLatencies, summed
from lictor.connect.traffic.telemetry import (
    REPORT_INTERVAL,
    Edge,
    EdgeCount,
    success_rate,
    with_percentiles,
)
from lictor.registry.limits.budget import metered, ordered, spend
from lictor.registry.limits.shares import Owner, Shares

WINDOW: Final = 60.0
SLOT: Final = 10.0
"""Seconds. Counts leave the window one slot at a time."""

MAX_SERIES: Final = 20_000
"""Each end of an edge is one series, in the share of the service at that end."""

MAX_GAUGES: Final = 50_000
"""Pairs of a proxy and a series in which it has something open."""

NO_LATENCIES: Final = (0,) * (len(LATENCY_BOUNDS) + 1)

_FINE: Final[msgspec.msgpack.Decoder[FineLatencies | None]] = msgspec.msgpack.Decoder(
    FineLatencies | None
)

SeriesKey: TypeAlias = tuple[str, str, str, str]
"""Source, destination, protocol and direction."""


class Slot(NamedTuple):
    """The counts that were reported from ``opened`` on, of traffic since ``began``."""

    opened: float
    began: float
    counts: tuple[int, ...]
    """Requests, failures, denied, bytes sent and received, then the coarse latency buckets."""
    packed: bytes
    """Its ``FineLatencies`` as MessagePack, which needs a byte for most buckets."""

    @property
    def fine(self) -> FineLatencies | None:
        """The fine latency buckets."""
        return _FINE.decode(self.packed)


class Series(NamedTuple):
    """One end of an edge. Immutable, so that a thread can summarize a copy of the table."""

    slots: tuple[Slot, ...]
    total: int
    updated: float


class TrafficWindow:
    """The recent counts of every edge."""

    def __init__(self) -> None:
        self.series: dict[SeriesKey, Series] = {}
        self._shares: Shares[SeriesKey] = Shares(MAX_SERIES)
        self.truncated_until = 0.0
        """Until when the window lacks counts that were dropped because of :data:`MAX_SERIES`."""

    def add(
        self, counts: Iterable[EdgeCount], *, accessor: str, seconds: float, now: float
    ) -> None:
        """Add one report of the token ``accessor``, which covers the ``seconds`` before ``now``."""
        for edge in counts:
            key = series_key(edge)
            old = self.series.get(key)
            if old is None and not self._admit(key, Owner(accessor, edge.reporter), now):
                continue
            totals = edge.requests, edge.failures, edge.denied, edge.sent_bytes, edge.received_bytes
            row = (*totals, *(edge.latencies or NO_LATENCIES))
            slots = _recent(old.slots, now) if old else ()
            if slots and now < slots[-1].opened + SLOT:
                last = slots[-1]
                packed = msgspec.msgpack.encode(summed((last.fine, edge.fine_latencies)))
                last = last._replace(
                    counts=tuple(map(add, last.counts, row, strict=False)), packed=packed
                )
                slots = (*slots[:-1], last)
            else:
                packed = msgspec.msgpack.encode(edge.fine_latencies)
                slots = (*slots, Slot(now, now - min(seconds, WINDOW), row, packed))
            self.series[key] = Series(slots, edge.requests + (old.total if old else 0), now)

    def _admit(self, key: SeriesKey, owner: Owner, now: float) -> bool:
        if self._shares.is_full:
            self.truncated_until = now + WINDOW
            if (displaced := self._shares.displaced_by(owner)) is None:
                return False
            self._remove(displaced)
        self._shares.add(key, owner)
        return True

    def _remove(self, key: SeriesKey) -> None:
        del self.series[key]
        self._shares.remove(key)

    def expire(self, *, now: float) -> None:
        """Forget the edges that had no traffic within the window."""
        for key, series in list(self.series.items()):
            if now >= series.slots[-1].opened + WINDOW:
                self._remove(key)


def series_key(edge: EdgeCount) -> SeriesKey:
    """The series that ``edge`` adds to."""
    return (edge.source, edge.destination, edge.protocol, edge.direction)


def per_second(requests: int, *, began: float, updated: float, now: float) -> float:
    """The rate of the ``requests`` since ``began``, which were last reported at ``updated``."""
    # traffic since the last report is not known yet, unless reports have stopped
    elapsed = max(updated, now - 2 * REPORT_INTERVAL) - began
    return round(requests / max(elapsed, 1.0), 3)


def has_recovered(periods: Sequence[tuple[float, float, float]], *, now: float) -> bool:
    """Whether the failures came in one run, as while a stack starts, and calls have worked since.

    Each period has its end, its requests, and its failures and denials. One without requests
    counts if it is the last, because it is reported only while something is open.
    """
    busy = [*(it for it in periods[:-1] if it[1] or it[2]), *periods[-1:]]
    failing = [index for index, it in enumerate(busy) if it[2] > 0]
    if not failing or failing[-1] - failing[0] >= len(failing):
        return False
    since = busy[failing[-1] :]
    successes = min(sum(it[1] - it[2] for it in part) for part in (since, busy))
    return len(since) > 1 and round(successes) > 0 and now > since[0][0] + REPORT_INTERVAL


def recent_rate(series: Series | None, *, now: float) -> float:
    """The requests per second at one end of an edge."""
    if series is None or not (slots := _recent(series.slots, now)):
        return 0.0
    requests = sum(slot.counts[0] for slot in slots)
    return per_second(requests, began=slots[0].began, updated=series.updated, now=now)


def admitted_calls(
    table: Mapping[SeriesKey, Series], service: str, *, now: float
) -> Iterator[tuple[str, str]]:
    """Source and destination of the recent traffic that ``service``, or any, has let in."""
    for (source, destination, _, direction), series in metered(table.items()):
        is_wanted = direction == "inbound" and service in {"", destination}
        if is_wanted and any(it.counts[0] > it.counts[2] for it in _recent(series.slots, now)):
            yield source, destination


def _recent(slots: Sequence[Slot], now: float) -> tuple[Slot, ...]:
    return tuple(slot for slot in slots if now < slot.opened + WINDOW)


def summarize(
    table: Mapping[SeriesKey, Series],
    opened: Mapping[SeriesKey, int] = MappingProxyType({}),
    *,
    now: float,
) -> tuple[Edge, ...]:
    """The edges of ``table`` with traffic in the window, by source and destination."""
    live = {
        key: series._replace(slots=slots)
        for key, series in metered(table.items())
        if (slots := _recent(series.slots, now))
    }
    return tuple(
        _edge(key, live.get((*key, "outbound")), live.get((*key, "inbound")), opened, now)
        for key in ordered({key[:3] for key in live})
    )


def _edge(
    key: tuple[str, str, str],
    outbound: Series | None,
    inbound: Series | None,
    opened: Mapping[SeriesKey, int],
    now: float,
) -> Edge:
    spend(16)
    series = outbound or inbound
    assert series is not None
    requests, failures, denied, sent, received, *latencies = _sum(series)
    rate = partial(per_second, began=series.slots[0].began, updated=series.updated, now=now)
    if outbound is not None and inbound is not None:
        denied = sum(slot.counts[2] for slot in inbound.slots)
        if key[2] == "tcp":  # the caller sees a denied connection as a failed one
            failures = max(0, failures - denied)
            # and one that the callee could not pass to its application as a good one
            _, lost, _, taken, returned, *_ = _sum(inbound)
            failures = max(failures, min(lost, requests - denied))
            sent, received = max(sent, taken), max(received, returned)  # Envoy misses some
    ends = (
        [(it.opened + SLOT, it.counts[0], it.counts[1] + it.counts[2]) for it in end.slots]
        for end in (outbound, inbound)
        if end
    )
    recoveries = (has_recovered(it, now=now) for it in ends if any(row[2] for row in it))
    edge = Edge(
        source=key[0],
        destination=key[1],
        protocol=key[2],
        requests=requests,
        failures=failures,
        denied=denied,
        rate=rate(requests),
        sent_bytes=sent,
        received_bytes=received,
        byte_rate=rate(sent + received),
        success_rate=success_rate(requests, failures, denied),
        p50=None,
        p95=None,
        p99=None,
        total=series.total,
        latencies=tuple(latencies),
        fine_latencies=summed(slot.fine for slot in series.slots),
        recovered=failures + denied > 0 and all(recoveries),
        open=max(opened.get((*key, end), 0) for end in ("outbound", "inbound")),
    )
    return with_percentiles(edge)


def _sum(series: Series) -> list[int]:
    return [sum(column) for column in zip(*(slot.counts for slot in series.slots), strict=True)]
