"""A service's traffic by subset or by route, as the API returns it."""

from __future__ import annotations

from typing import Literal, TypeAlias

from lictor.connect.records import Record

from .latency import FineLatencies

Dimension: TypeAlias = Literal["subset", "route"]


class Totals(Record, frozen=True, kw_only=True):
    """The counts of a row since it appeared. Subtract two readings to get those of an interval.

    Fields as in :class:`BreakdownRow`.
    """

    epoch: str
    """Changes whenever the counts start again from zero."""
    requests: int
    failures: int
    client_errors: int
    retried: int
    cancelled: int
    fine_latencies: FineLatencies | None
    """Requests per latency bucket."""


class OpenConnections(Record, frozen=True, kw_only=True):
    """What the proxies of one caller on one node have open to a subset."""

    subset: str
    """The name of the subset."""
    source: str = ""
    """The calling service; absent if your token may neither read it nor write the called one."""
    node: str = ""
    """Its node; absent without ``Source``, or if your token may not read it."""
    redirected: bool = False
    """Whether it called another service, whose entries lead here."""
    open: int
    """The TCP connections, or HTTP requests and streams."""


class BreakdownRow(Record, frozen=True, kw_only=True):
    """The recent traffic of one subset or route, over all callers."""

    service: str
    """For a subset, the service that the traffic was sent to. For a route, the one called."""
    subset: str
    """Empty in the row of a route, and for traffic that was sent to no particular subset."""
    route: str
    """The label of the route. Empty in the row of a subset, and for ``tcp``."""
    datacenter: str
    """The datacenter of the subset, if it is not this one."""
    protocol: str
    """``http``, which includes gRPC, or ``tcp``, for which a request is a connection."""
    requests: int
    """All requests, including those that failed."""
    failures: int
    """How many of them failed."""
    client_errors: int
    """How many got a 4xx status or its gRPC equivalent. They are not failures."""
    retried: int
    """How many HTTP requests took more than one attempt, whatever their result."""
    cancelled: int
    """How many HTTP requests did not fail, but their caller left before the response ended."""
    open: int
    """The TCP connections, or HTTP requests and streams, that are open now."""
    rate: float
    """Requests per second."""
    success_rate: float | None
    """The share that did not fail, from 0 to 1."""
    p50: float | None
    """The median latency in seconds. For ``tcp`` it is the time to connect."""
    p95: float | None
    """The 95th percentile, in seconds."""
    p99: float | None
    """The 99th percentile, in seconds."""
    total: Totals
    """The counts since this row appeared, not only the recent ones."""
    open_by: tuple[OpenConnections, ...] = ()
    """The 20 largest parts of ``Open``, if you ask for the subsets of one service."""


class Breakdown(Record, frozen=True, kw_only=True):
    """The traffic by subset or by route within the last ``Window`` seconds."""

    window: float
    """The seconds that the figures cover."""
    truncated: bool
    """Whether counts were lost within that time, for example because a limit was reached."""
    uncounted: int
    """The number of calling services whose traffic is missing, since no proxy in this datacenter
    counts it by subset and route.
    """
    rows: tuple[BreakdownRow, ...]
    """The figures of each subset or route."""
    epoch: str
    """Changes with the leader, which starts without rows."""
