"""The traffic by subset and by route, summed over the callers' reports. Pure, and bounded.

A row holds cumulative counts and a copy of them from the start of each recent slot, so the figures
of the window are a difference. Only callers that intentions admit count: a rollout acts on these
figures, and any service can report what it likes.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping
from heapq import nlargest
from operator import attrgetter, sub
from typing import Final, Literal, NamedTuple, TypeAlias

import msgspec

from lictor.connect.traffic.breakdown import BreakdownRow, Dimension, OpenConnections, Totals
from lictor.connect.traffic.latency import FINE_BOUNDS, coarse, estimate, trimmed
from lictor.connect.traffic.telemetry import ProxyReport, RouteCount, success_rate
from lictor.registry.limits.budget import metered, ordered, spend
from lictor.registry.limits.shared_table import SharedGauges, SharedTable
from lictor.registry.limits.shares import Owner
from lictor.registry.model.operator.mesh import TrafficRows

from .permitted_calls import PermittedCalls
from .silent_callers import OVERDUE
from .table import MAX_GAUGES, SLOT, WINDOW, per_second

MAX_ROWS: Final = 20_000
"""A row is in the share of the caller that reported it first."""
MAX_OPEN_BY: Final = 20
MAX_MARKS: Final = 30_000
MAX_TOTAL: Final = 2**53
"""A row starts again before a count exceeds what JSON readers keep exact."""

_COUNTS: Final = msgspec.msgpack.Decoder(list[int])
_ZERO: Final = msgspec.msgpack.encode([0] * (5 + len(FINE_BOUNDS) + 1))
"""Requests, failures, client errors, retried, cancelled, then the fine latency buckets.

Most take one byte.
"""

Mark: TypeAlias = Literal["truncated", "counts", "cannot count"]
"""What held for a service within the window: its rows lost counts, or a proxy of it reported with
or without routes."""


class RowKey(NamedTuple):
    """Identifies a row; ``name`` is that of the subset or the route."""

    by: Dimension
    service: str
    datacenter: str
    name: str
    protocol: str


class _Holder(NamedTuple):
    row: RowKey
    source: str
    node: str
    is_redirected: bool


class _Slot(NamedTuple):
    opened: float
    began: float
    before: bytes


class _Row(NamedTuple):
    number: int
    counts: bytes
    slots: tuple[_Slot, ...]
    updated: float


class Reading(NamedTuple):
    """A copy of the table, which a thread can summarize."""

    epoch: str
    rows: Mapping[RowKey, _Row]
    open: Mapping[RowKey, int]
    marks: Mapping[tuple[Mark, str], float]
    open_by: Mapping[_Holder, int]


class BreakdownTable:
    """The rows of one leader's term."""

    def __init__(self, epoch: str) -> None:
        self._epoch = epoch
        self._started = 0
        self._rows: SharedTable[RowKey, _Row] = SharedTable(MAX_ROWS)
        self._marks: SharedTable[tuple[Mark, str], float] = SharedTable(MAX_MARKS)
        self.open: SharedGauges[RowKey] = SharedGauges(MAX_GAUGES)
        self.open_by: SharedGauges[_Holder] = SharedGauges(MAX_GAUGES)

    def add(
        self, report: ProxyReport, proxy: Hashable, owner: Owner, calls: PermittedCalls, now: float
    ) -> None:
        """Add what ``calls`` permits of a valid report."""
        ability: Mark = "cannot count" if report.routes is None else "counts"
        # the callees of a proxy that stops report its last calls later than it does
        delay = OVERDUE if ability == "counts" else 0
        self._marks.put((ability, report.service), now + WINDOW + delay, owner)
        opened: Counter[RowKey] = Counter()
        held: Counter[_Holder] = Counter()
        short = []
        for count in report.routes or ():
            for key in self._keys(count, calls):
                opened[key] += count.open
                if count.open and key.by == "subset":
                    is_redirected = count.destination != count.service
                    held[_Holder(key, report.service, report.node, is_redirected)] += count.open
                row = self._added(self._rows.rows.get(key), count, report.seconds, now)
                if lost := self._rows.put(key, row, owner):
                    short.append(lost.service)
        short += (key.service for key in self.open.replace(proxy, opened, owner))
        self.open_by.replace(proxy, held, owner)
        if report.routes_truncated:
            called = (each.destination for each in report.edges if each.direction == "outbound")
            short += (*filter(calls.reaches, called), *(key.service for key in opened))
        for service in dict.fromkeys(short):
            self._marks.put(("truncated", service), now + WINDOW, owner)

    def has_counting_proxy(self, service: str) -> bool:
        """Whether a proxy of ``service`` that counts by route has reported lately."""
        return ("counts", service) in self._marks.rows

    def _keys(self, count: RouteCount, calls: PermittedCalls) -> Iterator[RowKey]:
        if count.service and calls.reaches(count.service):
            datacenter = "" if count.datacenter == calls.datacenter else count.datacenter
            yield RowKey("subset", count.service, datacenter, count.subset, count.protocol)
        if calls.uses_routes_of(count.destination):
            yield RowKey("route", count.destination, "", count.route, count.protocol)

    def _added(self, row: _Row | None, count: RouteCount, seconds: float, now: float) -> _Row:
        if row is None or not (slots := _recent(row, now)):
            self._started += 1
            row, slots = _Row(self._started, _ZERO, (), now), ()
        if not slots or now >= slots[-1].opened + SLOT:
            slots = (*slots, _Slot(now, now - min(seconds, WINDOW), row.counts))
        counts = _COUNTS.decode(row.counts)
        counts[0] += count.requests
        counts[1] += count.failures
        counts[2] += count.client_errors
        counts[3] += count.retried
        counts[4] += count.cancelled
        if fine := count.fine_latencies:
            for position, more in enumerate(fine.counts, 5 + fine.first):
                counts[position] += more
        if max(counts) > MAX_TOTAL:
            return self._added(None, count, seconds, now)
        return _Row(row.number, msgspec.msgpack.encode(counts), slots, now)

    def expire(self, *, now: float) -> None:
        """Forget what was not reported within the window."""
        self._rows.remove_if(lambda row: now >= row.slots[-1].opened + WINDOW)
        self._marks.remove_if(lambda until: now >= until)

    def read(self) -> Reading:
        """A copy of the table."""
        return Reading(
            self._epoch,
            dict(self._rows.rows),
            dict(self.open.sums),
            dict(self._marks.rows),
            dict(self.open_by.sums),
        )


def summarize_rows(
    reading: Reading, calls: Iterable[tuple[str, str]], *, by: Dimension, service: str, now: float
) -> TrafficRows:
    """The rows of ``service``, or of all. ``calls`` are the pairs that the callees have seen."""

    def is_marked(mark: Mark, name: str) -> bool:
        return now < reading.marks.get((mark, name), now)

    keys = [
        key
        for key, row in metered(reading.rows.items())
        if key.by == by and service in {"", key.service} and _recent(row, now)
    ]
    names = [service] if service else ordered({name for _, name in metered(reading.marks)})
    held = defaultdict(list)
    for (key, source, node, is_redirected), count in metered(reading.open_by.items()):
        if key.service == service:
            held[key].append(
                OpenConnections(
                    subset=key.name, source=source, node=node, redirected=is_redirected, open=count
                )
            )
    return TrafficRows(
        epoch=reading.epoch,
        window=WINDOW,
        rows=tuple(_figures(reading, key, held[key], now) for key in ordered(keys)),
        truncated=tuple(name for name in names if is_marked("truncated", name)),
        uncounted=tuple(
            (source, destination)
            for source, destination in calls
            if is_marked("cannot count", source) or not is_marked("counts", source)
        ),
    )


def _recent(row: _Row, now: float) -> tuple[_Slot, ...]:
    return tuple(slot for slot in row.slots if now < slot.opened + WINDOW)


def _figures(
    reading: Reading, key: RowKey, held: list[OpenConnections], now: float
) -> BreakdownRow:
    spend(32)
    row = reading.rows[key]
    oldest, total = _recent(row, now)[0], _COUNTS.decode(row.counts)
    before = _COUNTS.decode(oldest.before)
    requests, failures, client_errors, retried, cancelled, *buckets = map(
        sub, total, before, strict=False
    )
    latencies, fine = coarse(buckets), trimmed(buckets)
    p50, p95, p99 = (estimate(latencies, fine, share).value for share in (0.5, 0.95, 0.99))
    return BreakdownRow(
        service=key.service,
        subset=key.name if key.by == "subset" else "",
        route=key.name if key.by == "route" else "",
        datacenter=key.datacenter,
        protocol=key.protocol,
        requests=requests,
        failures=failures,
        client_errors=client_errors,
        retried=retried,
        cancelled=cancelled,
        open=reading.open.get(key, 0),
        open_by=tuple(nlargest(MAX_OPEN_BY, held, key=attrgetter("open"))),
        rate=per_second(requests, began=oldest.began, updated=row.updated, now=now),
        success_rate=success_rate(requests, failures, 0),
        p50=p50,
        p95=p95,
        p99=p99,
        total=Totals(
            epoch=f"{reading.epoch}-{row.number}",
            requests=total[0],
            failures=total[1],
            client_errors=total[2],
            retried=total[3],
            cancelled=total[4],
            fine_latencies=trimmed(total[5:]),
        ),
    )
