"""The traffic of whole services, now and over time, as the API returns it."""

from __future__ import annotations

from lictor.connect.records import Record

from .protocols import ProtocolStatus


class TrafficFigures(Record, frozen=True, kw_only=True):
    """The traffic of the last minute."""

    service: str = ""
    """In ``Forwarded``, the service that got the calls."""
    subset: str = ""
    """In ``Subsets``, its name; absent for traffic that was sent to no particular subset."""
    datacenter: str = ""
    """The datacenter of the subset, if it is not this one."""
    protocol: str
    """``tcp`` if only connections were counted, each as one request. Otherwise ``http``."""
    requests: int
    """All requests, including the failed and the denied."""
    failures: int
    """How many of them failed."""
    denied: int
    """How many of them an intention denied. Denials are not counted by subset."""
    rate: float
    """Requests per second."""
    success_rate: float | None
    """The share that neither failed nor was denied, from 0 to 1."""
    p95: float | None
    """The 95th percentile of the latency, in seconds. For ``tcp`` it is the time to connect."""
    usual_p95: float | None
    """The median of ``P95`` over the 14 minutes before; ``null`` if they had little traffic."""
    recovered: bool = False
    """Whether the failures and denials came in one run that is over, and calls have succeeded
    since.
    """


class ServiceFigures(Record, frozen=True, kw_only=True):
    """The recent traffic of one service."""

    service: str
    """The name of the service or gateway."""
    inbound: TrafficFigures | None = None
    """The calls to it, from all callers, without those in ``Forwarded``."""
    outbound: TrafficFigures | None = None
    """The calls that it makes, to all upstreams."""
    subsets: tuple[TrafficFigures, ...] = ()
    """The calls to each of its subsets."""
    forwarded: tuple[TrafficFigures, ...] = ()
    """The calls by its name that a route, split, redirect or failover sent to another service. They
    count in the ``Inbound`` of that service.
    """
    open: int = 0
    """The TCP connections, or HTTP requests and streams, that are open to it now."""


class ServiceTraffic(Record, frozen=True, kw_only=True):
    """The services that had traffic within the last minute."""

    window: float
    """The seconds that the figures cover: 60, or fewer under a new leader."""
    truncated: bool
    """Whether figures are missing because a limit was reached."""
    services: tuple[ServiceFigures, ...]
    """The figures of each service, by name."""
    protocols: tuple[ProtocolStatus, ...] = ()
    """The declared and the observed protocol of each service that is called."""


class TrafficSeries(Record, frozen=True, kw_only=True):
    """One value for each step, oldest first.

    Fields as in :class:`TrafficFigures`.
    """

    service: str = ""
    subset: str = ""
    datacenter: str = ""
    protocol: str
    rate: tuple[float, ...]
    success_rate: tuple[float | None, ...]
    p95: tuple[float | None, ...]


class ConfigChange(Record, frozen=True, kw_only=True):
    """A write to a config entry that governs a service's traffic."""

    time: float
    """When it was written, in seconds since the Unix epoch."""
    kind: str
    """The kind of the entry."""
    name: str
    """The name of the entry."""
    action: str
    """``create``, ``update`` or ``delete``."""
    weights: dict[str, float] | None = None
    """For a splitter, the new percentage of each subset or service."""


class TrafficHistory(Record, frozen=True, kw_only=True):
    """The traffic of one service over time.

    Fields as in :class:`ServiceFigures`.
    """

    end: float
    """When the last step ended, in seconds since the Unix epoch."""
    step: float
    """The seconds that one value covers."""
    steps: int
    """The number of values in each series: 90, or fewer under a new leader."""
    truncated: bool
    """Whether series may be missing because a limit was reached."""
    inbound: TrafficSeries | None = None
    outbound: TrafficSeries | None = None
    subsets: tuple[TrafficSeries, ...] = ()
    forwarded: tuple[TrafficSeries, ...] = ()
    changes: tuple[ConfigChange, ...] = ()
    """The changes of its configuration in the last 15 minutes, oldest first."""
