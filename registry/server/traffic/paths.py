"""Each service's requests by method and path, summed over its sidecars' reports. Pure, and bounded.

A service also has a total. The row ``OTHER`` is what its rows leave of that, so a path that gets
no row, or loses it, is still counted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from lictor import shell
from lictor.connect.traffic.latency import FINE_BOUNDS, fine_percentile
from lictor.connect.traffic.paths import OTHER, ROW_LIMITS, PathCount, PathKey, PathRow, PathTraffic
from lictor.connect.traffic.telemetry import ProxyReport, success_rate
from lictor.registry.limits.budget import metered, spend
from lictor.registry.limits.shared_table import SharedTable
from lictor.registry.limits.shares import Owner
from lictor.shell import command_line

from .breakdown import MAX_TOTAL
from .table import SLOT, WINDOW, SeriesKey, per_second

MAX_ROWS: Final = 20_000
MAX_SERVICES: Final = 10_000

ONLY_TCP: Final = (
    "Only TCP connections to {service} were seen in the last minute. Requests are counted once its "
    "protocol is declared, as by `{command}`. For grpc and http2, its sidecars must be Envoys."
)
NO_REQUESTS: Final = (
    "No sidecar of {service} has received a request in the last minute. "
    "`{command}` also counts calls that reach no sidecar."
)
HAS_OTHER: Final = (
    "The row * has the other requests: there are too many paths, or theirs is invalid or too long. "
    "`{command}` shows them."
)

_COUNTS: Final = msgspec.msgpack.Decoder(list[int])
_ZERO: Final = (0,) * (3 + len(FINE_BOUNDS) + 1)
"""Requests, failures, client errors, then the fine latency buckets."""


class _Slot(NamedTuple):
    began: float
    updated: float
    counts: bytes
    last_failure: str

    def is_recent(self, now: float) -> bool:
        return now // SLOT - self.updated // SLOT < WINDOW / SLOT


class PathTable:
    """The rows of one leader's term. All have the same slots, so that they can be subtracted."""

    def __init__(self) -> None:
        self._rows: SharedTable[tuple[str, PathKey], tuple[_Slot, ...]] = SharedTable(MAX_ROWS)
        self._totals: SharedTable[str, tuple[_Slot, ...]] = SharedTable(MAX_SERVICES)
        self._sizes: Counter[str] = Counter()

    def add(self, report: ProxyReport, owner: Owner, now: float) -> None:
        """Add a valid report."""
        service, began = report.service, now - min(report.seconds, WINDOW)
        counts, total = report.paths, self._totals.rows.get(service, ())
        if counts or total:  # a period without requests lowers the rate
            self._totals.put(service, _added(total, counts, began, now), owner)
        for each in counts:
            key = (service, (each.method, each.path))
            if not (slots := self._rows.rows.get(key, ())):
                if key[1] == OTHER or self._sizes[service] >= ROW_LIMITS[each.result]:
                    continue
                self._sizes[service] += 1
            if lost := self._rows.put(key, _added(slots, [each], began, now), owner):
                self._sizes[lost[0]] -= 1

    def expire(self, *, now: float) -> None:
        """Forget what was not reported within the window."""
        for table in (self._rows, self._totals):
            table.remove_if(lambda slots: not slots[-1].is_recent(now))
        self._sizes = Counter(service for service, _ in self._rows.rows)

    def read(self, service: str) -> dict[PathKey, tuple[_Slot, ...]]:
        """A copy of the rows of ``service``, and last its total, as ``OTHER``."""
        rows = {key: slots for (name, key), slots in self._rows.rows.items() if name == service}
        return rows | {OTHER: self._totals.rows.get(service, ())}


def _added(
    slots: Iterable[_Slot], more: Iterable[PathCount], began: float, now: float
) -> tuple[_Slot, ...]:
    kept, counts, failure = [it for it in slots if it.is_recent(now)], list(_ZERO), ""
    if kept and kept[-1].updated // SLOT == now // SLOT:
        began, _, packed, failure = kept.pop()
        counts = _COUNTS.decode(packed)
    for each in more:
        counts[0] += each.requests
        counts[1] += each.failures
        counts[2] += each.client_errors
        failure = each.last_failure or failure
        if fine := each.fine_latencies:
            for position, count in enumerate(fine.counts, 3 + fine.first):
                counts[position] += count
    if max(counts) > MAX_TOTAL:
        counts = list(_ZERO)
    return (*kept, _Slot(began, now, msgspec.msgpack.encode(counts), failure))


def summarize_paths(
    service: str,
    table: Mapping[PathKey, Sequence[_Slot]],
    edges: Iterable[SeriesKey],
    *,
    now: float,
) -> PathTraffic:
    """The figures of what :meth:`PathTable.read` gave. ``edges`` are those with traffic."""
    period = [slot for slot in table[OTHER] if slot.is_recent(now)]
    began, updated = (period[0].began, period[-1].updated) if period else (now - WINDOW, now)
    rows, listed = [], list(_ZERO)
    for key, slots in table.items():
        spend(32)
        recent = [slot for slot in slots if slot.is_recent(now)]
        parts = (_COUNTS.decode(slot.counts) for slot in recent)
        counts: list[int] = list(map(sum, zip(_ZERO, *parts, strict=True)))
        if key == OTHER:
            counts, recent = [max(0, a - b) for a, b in zip(counts, listed, strict=True)], []
        listed = [a + b for a, b in zip(counts, listed, strict=True)]
        if counts[0]:
            rate = per_second(counts[0], began=began, updated=updated, now=now)
            rows.append(_figures(key, counts, rate, recent))
    rows.sort(key=lambda row: (-row.failures, -row.requests, row.path, row.method))
    if not rows and any(key[1:3] == (service, "tcp") for key in metered(edges)):
        note, command = ONLY_TCP, command_line("lictor connect set-protocol {} http", service)
    elif any((row.method, row.path) == OTHER for row in rows):
        note, command = HAS_OTHER, command_line("lictor connect tap {}", service)
    else:
        note, command = "" if rows else NO_REQUESTS, command_line("lictor connect stat {}", service)
    note = note.format(service=shell.quote(service), command=command)
    return PathTraffic(window=WINDOW, rows=tuple(rows), note=note)


def _figures(key: PathKey, counts: list[int], rate: float, slots: Sequence[_Slot]) -> PathRow:
    requests, failures, client_errors, *latencies = counts
    buckets = [each for each in enumerate(latencies) if each[1]]
    return PathRow(
        method=key[0],
        path=key[1],
        requests=requests,
        failures=failures,
        client_errors=client_errors,
        rate=rate,
        success_rate=success_rate(requests, failures, 0),
        p50=fine_percentile(buckets, 0.5),
        p95=fine_percentile(buckets, 0.95),
        p99=fine_percentile(buckets, 0.99),
        last_failure=next((it.last_failure for it in reversed(slots) if it.last_failure), ""),
    )
