"""The traffic of one Envoy between two reports, by edge and by route. Sans-IO."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Hashable
from operator import add
from typing import Final, NamedTuple, TypeAlias

from lictor.connect.traffic.latency import FINE_BOUNDS, coarse, trimmed
from lictor.connect.traffic.telemetry import (
    MAX_COUNT,
    MAX_EDGES,
    MAX_ROUTES,
    Direction,
    EdgeCount,
    RouteCount,
    Transport,
)
from lictor.connect.xds.resources.access_logs import OPEN_INTERVAL

MAX_OPEN: Final = 20_000
OPEN_TIMEOUT: Final = 2.5 * OPEN_INTERVAL
"""Seconds after its last entry at which a stream counts as closed: its end may have been lost."""
ROUTE_SHARE: Final = 16
"""Rows that a destination may have once the table of routes is half full."""

Target: TypeAlias = tuple[str, str, str]
"""A service, its subset and its datacenter."""
Key: TypeAlias = tuple[str, str, Direction, Transport, str, Target | None]
"""Source, destination, direction, protocol, route and target.

Without a target it counts only as an edge. Without a destination it counts only as a route of the
source, a gateway that answered itself.
"""

_COLUMNS: Final = {"ok": 0, "failed": 1, "client_error": 2, "denied": 3}
_OPEN: Final = 4
_RETRIED: Final = 5
_CANCELLED: Final = 6
_SENT: Final = 7
_RECEIVED: Final = 8
_OBSERVED: Final = {"other": 9, "grpc": 10, "http": 11}
_LATENCIES: Final = 12


class Counts(NamedTuple):
    """The traffic of one period."""

    edges: tuple[EdgeCount, ...]
    routes: tuple[RouteCount, ...]
    truncated: bool
    rows: dict[Key, list[int]]
    """For :meth:`Counters.restore`."""


class Counters:
    """A request is counted in one row; an edge is the sum of its routes' rows."""

    def __init__(self) -> None:
        self._rows: dict[Key, list[int]] = {}
        self._routes: Counter[str] = Counter()
        """The number of rows with a target, by destination."""
        self._route_rows = 0
        self._open: dict[Hashable, tuple[Key, float]] = {}
        self._relayed: dict[Hashable, tuple[int, int]] = {}
        """The bytes of each open connection that are counted already."""
        self.truncated = False
        """Whether outbound traffic of this period may be missing."""

    def count(
        self,
        key: Key,
        result: str,
        seconds: float | None,
        attempts: int = 1,
        *,
        has_left: bool = False,
    ) -> None:
        """Count a request or a connection. ``result`` is a ``Result``, or ``denied``.

        ``has_left`` is whether the caller left before the end of the response.
        """
        row = self._rows.get(key) or self._new_row(key)
        row[_COLUMNS[result]] += 1
        if attempts > 1:
            row[_RETRIED] += 1
        if has_left and result != "failed":
            row[_CANCELLED] += 1
        if seconds is not None:
            row[_LATENCIES + bisect_left(FINE_BOUNDS, seconds)] += 1

    def observe(self, key: Key, protocol: str) -> None:
        """Note that a call failed in another ``protocol`` than the declared one."""
        (self._rows.get(key) or self._new_row(key))[_OBSERVED[protocol]] += 1

    def relayed(self, stream: Hashable, key: Key, totals: tuple[int, int], *, age: float) -> None:
        """Count a connection's new bytes. Those of an old, unknown one may be from any time."""
        before = self._relayed.get(stream, (0, 0) if age < OPEN_TIMEOUT else totals)
        if stream in self._open:
            self._relayed[stream] = totals
        if totals != before:
            row = self._rows.get(key) or self._new_row(key)
            row[_SENT] += max(totals[0] - before[0], 0)
            row[_RECEIVED] += max(totals[1] - before[1], 0)

    def still_open(self, stream: Hashable, key: Key, *, now: float) -> None:
        """Note that a request or a connection has not ended."""
        if stream in self._open or len(self._open) < MAX_OPEN:
            self._open[stream] = (key, now)
        else:
            self.truncated = True

    def closed(self, stream: Hashable) -> None:
        """Note the end of a request or a connection."""
        self._open.pop(stream, None)

    def _new_row(self, key: Key) -> list[int]:
        """The row for a new ``key``. If the table is full: that of its edge, or one to discard."""
        if key[5] is not None:
            limit = MAX_ROUTES if self._routes[key[1]] < ROUTE_SHARE else MAX_ROUTES // 2
            if self._route_rows >= limit:
                self.truncated, edge = True, (*key[:4], "", None)
                return self._rows.get(edge) or self._new_row(edge)
            self._routes[key[1]] += 1
            self._route_rows += 1
        row = [0] * (_LATENCIES + len(FINE_BOUNDS) + 1)
        if len(self._rows) - self._route_rows < MAX_EDGES:
            self._rows[key] = row
        return row

    def drain(self, *, now: float) -> Counts:
        """Remove and return the counts, with what is open ``now``."""
        self._open = {one: seen for one, seen in self._open.items() if now - seen[1] < OPEN_TIMEOUT}
        self._relayed = {one: seen for one, seen in self._relayed.items() if one in self._open}
        for key, _ in self._open.values():
            (self._rows.get(key) or self._new_row(key))[_OPEN] += 1
        edges: dict[tuple[str, str, Direction, Transport], list[int]] = {}
        for key, row in self._rows.items():
            if (edge := key[:4]) in edges:
                edges[edge] = list(map(add, edges[edge], row, strict=True))
            elif key[1] and len(edges) < MAX_EDGES:
                edges[edge] = row
        counts = Counts(
            tuple(_edge(*edge, row) for edge, row in edges.items()),
            tuple(_route(key, key[5], row) for key, row in self._rows.items() if key[5]),
            self.truncated,
            self._rows,
        )
        self._rows, self._routes, self._route_rows, self.truncated = {}, Counter(), 0, False
        return counts

    def restore(self, counts: Counts) -> None:
        """Add drained ``counts`` again, since their report did not arrive."""
        self.truncated |= counts.truncated
        for key, drained in counts.rows.items():
            row = self._rows.get(key) or self._new_row(key)
            row[:] = map(add, row, drained, strict=True)
            row[_OPEN] = 0


def _edge(
    source: str, destination: str, direction: Direction, protocol: Transport, row: list[int]
) -> EdgeCount:
    return EdgeCount(
        source=source,
        destination=destination,
        direction=direction,
        protocol=protocol,
        requests=sum(row[:_OPEN]),
        failures=row[_COLUMNS["failed"]],
        denied=row[_COLUMNS["denied"]],
        open=row[_OPEN],
        sent_bytes=min(row[_SENT], MAX_COUNT),
        received_bytes=min(row[_RECEIVED], MAX_COUNT),
        observed={name: row[at] for name, at in _OBSERVED.items() if row[at]} or None,
        latencies=coarse(row[_LATENCIES:]),
        fine_latencies=trimmed(row[_LATENCIES:]),
    )


def _route(key: Key, target: Target, row: list[int]) -> RouteCount:
    source, destination, _, protocol, route, _ = key
    service, subset, datacenter = target
    return RouteCount(
        destination=destination or source,
        route=route,
        service=service,
        subset=subset,
        datacenter=datacenter,
        protocol=protocol,
        requests=sum(row[:_OPEN]),
        failures=row[_COLUMNS["failed"]],
        client_errors=row[_COLUMNS["client_error"]],
        retried=row[_RETRIED],
        cancelled=row[_CANCELLED],
        open=row[_OPEN],
        fine_latencies=trimmed(row[_LATENCIES:]),
    )
