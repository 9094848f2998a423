"""Counts of outbound traffic by route and subset. Pure.

Unlike metrics, they are not cumulative: a worker drains its table into the parent's, and the parent
drains that into a report. So a route or subset without traffic has no row anywhere.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from typing import Final, NamedTuple, TypeAlias

import msgspec

from lictor.connect.traffic.latency import FINE_BOUNDS, trimmed
from lictor.connect.traffic.results import Result
from lictor.connect.traffic.telemetry import MAX_NAME, MAX_ROUTES, RouteCount


class Backend(NamedTuple):
    """The target of a discovery chain that traffic was sent to."""

    service: str = ""
    subset: str = ""
    datacenter: str = ""


NO_BACKEND: Final = Backend()

RouteKey: TypeAlias = tuple[str, str, Backend]
"""The service that was called, the route's label (empty for TCP), and the backend."""


class RouteCounts(msgspec.Struct, frozen=True):
    """The drained content of a table."""

    rows: tuple[RouteCount, ...] = ()
    is_truncated: bool = False


class _Row:
    __slots__ = (
        "cancelled",
        "client_errors",
        "failures",
        "latencies",
        "open",
        "requests",
        "retried",
    )

    def __init__(self) -> None:
        self.requests = self.failures = self.client_errors = self.retried = self.open = 0
        self.cancelled = 0
        self.latencies = [0] * (len(FINE_BOUNDS) + 1)


class RouteCounters:
    """At most ``MAX_ROUTES`` rows. If it is full, the destination with the most rows loses one."""

    def __init__(self) -> None:
        self._rows: dict[RouteKey, _Row] = {}
        self._by_destination: dict[str, list[RouteKey]] = {}
        self.is_truncated = False
        """Whether counts were lost since the last drain."""

    def count(
        self,
        key: RouteKey,
        result: Result,
        seconds: float | None,
        attempts: int = 1,
        *,
        has_left: bool = False,
    ) -> None:
        """Count one request or connection. ``seconds`` is ``None`` if it has no latency.

        ``has_left`` is whether the caller left before the end of the response.
        """
        row = self._rows.get(key) or self._row(key)
        row.requests += 1
        if result != "ok":
            row.failures += result == "failed"
            row.client_errors += result == "client_error"
        if attempts > 1:
            row.retried += 1
        if has_left and result != "failed":
            row.cancelled += 1
        if seconds is not None:
            row.latencies[bisect_left(FINE_BOUNDS, seconds)] += 1

    def add(self, counts: RouteCounts) -> None:
        """Add the counts of another table, without its gauges."""
        self.is_truncated |= counts.is_truncated
        for each in counts.rows:
            if not each.requests:
                continue
            row = self._row(key_of(each))
            row.requests += each.requests
            row.failures += each.failures
            row.client_errors += each.client_errors
            row.retried += each.retried
            row.cancelled += each.cancelled
            if (fine := each.fine_latencies) is not None:
                for bucket, count in enumerate(fine.counts, fine.first):
                    row.latencies[bucket] += count

    def drain(self, still_open: Iterable[tuple[RouteKey, int]] = ()) -> RouteCounts:
        """Remove the counts, and return them with the gauges ``still_open``."""
        for key, count in still_open:
            self._row(key).open += count
        rows = tuple(_record(key, row) for key, row in self._rows.items())
        counts = RouteCounts(rows, self.is_truncated)
        self._rows, self._by_destination, self.is_truncated = {}, {}, False
        return counts

    def _row(self, key: RouteKey) -> _Row:
        """The row of ``key``; one that is not stored if its destination has used its share."""
        if key in self._rows:
            return self._rows[key]
        row, own = _Row(), self._by_destination.get(key[0], [])
        if len(self._rows) >= MAX_ROUTES:
            self.is_truncated = True
            largest = max(self._by_destination.values(), key=len)
            if len(largest) <= len(own) + 1:
                return row
            del self._rows[largest.pop()]
        own.append(key)
        self._rows[key], self._by_destination[key[0]] = row, own
        return row


def key_of(row: RouteCount) -> RouteKey:
    """The key under which ``row`` was counted."""
    return row.destination, row.route, Backend(row.service, row.subset, row.datacenter)


def _record(key: RouteKey, row: _Row) -> RouteCount:
    destination, route, backend = key
    return RouteCount(
        destination=destination[:MAX_NAME],
        route=route,
        service=backend.service[:MAX_NAME],
        subset=backend.subset[:MAX_NAME],
        datacenter=backend.datacenter[:MAX_NAME],
        protocol="http" if route else "tcp",
        requests=row.requests,
        failures=row.failures,
        client_errors=row.client_errors,
        retried=row.retried,
        cancelled=row.cancelled,
        open=row.open,
        fine_latencies=trimmed(row.latencies),
    )


class WorkerRoutes:
    """The parent's sum of the counts that workers have sent and that are not reported yet."""

    def __init__(self) -> None:
        self._pending = RouteCounters()
        self._open: dict[int, list[tuple[RouteKey, int]]] = {}

    def post(self, worker: int, counts: RouteCounts) -> None:
        """Add the counts of ``worker``, and replace its gauges."""
        self._pending.add(counts)
        self._open[worker] = [(key_of(row), row.open) for row in counts.rows if row.open]

    def retire(self, worker: int, *, has_crashed: bool) -> None:
        """Record that ``worker`` exited. A crash loses the counts that it had not sent."""
        self._open.pop(worker, None)
        self._pending.is_truncated |= has_crashed

    def drain(self) -> RouteCounts:
        """Remove and return the counts for one report."""
        return self._pending.drain(each for gauges in self._open.values() for each in gauges)

    def restore(self, counts: RouteCounts) -> None:
        """Keep the counts of a report that failed for the next one."""
        self._pending.add(counts)
