"""What proxies report about themselves, and the traffic figures that are computed from it.

Pure. An *edge* is the traffic from one service to another. The proxies at both ends count it; see
``registry/server/traffic/table.py`` for how the two counts are combined.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from hashlib import sha256
from typing import Final, Literal, TypeAlias

import msgspec

from lictor import phrases
from lictor.connect.intentions.path_patterns import MAX_PATH
from lictor.connect.records import Record

from .latency import FINE_BOUNDS, LATENCY_BOUNDS, FineLatencies, Range, estimate
from .paths import MAX_PATHS, PathCount

REPORT_INTERVAL: Final = 5.0
"""Seconds between two reports of a proxy."""
FAILING_FOR: Final = 4.0
"""Seconds for which an endpoint must fail before it is reported: a restart takes less."""
FAILURE_MEMORY: Final = 90.0
"""Seconds without a call after which a container's failing port is no longer reported."""
PROXY_TTL: Final = 45.0
"""Seconds after its last report until a proxy is taken to have stopped."""

MAX_EDGES: Final = 1024
"""Edges in one report."""
MAX_ROUTES: Final = 1024
"""Counts by route and subset in one report."""
MAX_ROUTE_LABEL: Final = 128
DEFAULT_ROUTE: Final = "default"
"""The label of the HTTP requests that no route with a condition matched."""
MAX_NAME: Final = 256
MAX_WORD: Final = 32
MAX_COUNT: Final = 2**40
MAX_PROBLEMS: Final = 8
MAX_PROBLEM_LENGTH: Final = 300
"""Servers store this many of ``unsupported``, ``rejected`` and ``ejected``, cut to this length."""

ROUTER_IGNORED: Final = phrases.ROUTER_IGNORED
"""How an item of ``unsupported`` ends that is a service-router behind an API gateway."""

TOKEN_DENIED: Final = phrases.PROXY_DENIED
"""How an item of ``rejected`` begins that is a watch which ACLs refuse."""
EJECTED_AT: Final = " at "
"""What separates the service and the address in an item of ``ejected``."""
NODE_PROXY: Final = " (node proxy)"
"""How the ``version`` of a node proxy ends."""
PLAINTEXT: Final = "plaintext"
"""Stands for the other end of a connection without mutual TLS."""

Direction: TypeAlias = Literal["inbound", "outbound"]
Transport: TypeAlias = Literal["http", "tcp"]
DataPlane: TypeAlias = Literal["builtin", "envoy", "grpc"]


class EdgeCount(Record, frozen=True, kw_only=True):
    """What one proxy counted on an edge since its last report."""

    source: str
    """The calling service."""
    destination: str
    """The service that is called."""
    direction: Direction
    """``outbound`` if the proxy belongs to the source, ``inbound`` if to the destination."""
    protocol: Transport
    """``http`` includes HTTP/2 and gRPC. For ``tcp``, a request is a connection."""
    requests: int = 0
    """All requests in the period, including the failed and the denied."""
    failures: int = 0
    """How many of them failed."""
    denied: int = 0
    """How many of them an intention denied."""
    latencies: tuple[int, ...] = ()
    """Requests per latency bucket, not cumulative; may be empty. The buckets end at 0.5, 1, 2.5, 5,
    10, 25, 50, 100, 250 and 500 ms, and 1, 2.5, 5 and 10 s. The last has no end.
    """
    fine_latencies: FineLatencies | None = None
    """The same requests in finer buckets."""
    open: int = 0
    """The TCP connections, or HTTP requests and streams, that are open now."""
    sent_bytes: int = 0
    """For ``tcp``, the bytes from the source to the destination."""
    received_bytes: int = 0
    """For ``tcp``, the bytes in the other direction."""
    observed: dict[str, int] | None = None
    """The connections that have closed, by the protocol of their first bytes. For ``http``, only
    the calls that were not valid in the declared protocol.
    """
    observed_open: dict[str, int] | None = None
    """The same for the connections that are open now."""

    @property
    def reporter(self) -> str:
        """The service whose proxy counted."""
        return self.source if self.direction == "outbound" else self.destination


class RouteCount(Record, frozen=True, kw_only=True):
    """What a caller's proxy or a gateway sent by one route to one subset since its last report.

    Fields as in :class:`EdgeCount`.
    """

    destination: str
    route: str = ""
    """The label of the route that matched. Empty for ``tcp``."""
    service: str = ""
    """The service that the traffic was sent to, after splits, redirects and failover. Empty if the
    proxy answered without choosing one.
    """
    subset: str = ""
    """The subset of that service; empty for all of its instances."""
    datacenter: str = ""
    """The datacenter of that service. Default: the proxy's own."""
    protocol: Transport
    requests: int = 0
    failures: int = 0
    client_errors: int = 0
    """How many got a 4xx status or its gRPC equivalent. They are not failures."""
    open: int = 0
    fine_latencies: FineLatencies | None = None
    """Requests per latency bucket."""
    retried: int = 0
    """How many HTTP requests took more than one attempt, whatever their result."""
    cancelled: int = 0
    """How many HTTP requests did not fail, but their caller left before the response ended."""


class UnreachedInstance(Record, frozen=True, kw_only=True):
    """An instance of an upstream to which a proxy's latest connections have all failed."""

    address: str
    """The host that the proxy connects to."""
    port: int
    """The port that it connects to."""
    error: str
    """Why the last attempt failed."""
    proxy_id: str = ""
    """If the address is that of a container on the same node: the ID of that container's proxy
    registration. A proxy gives its own ID for a port at which its application accepts no
    connection.
    """


class ProxyReport(Record, frozen=True, kw_only=True):
    """A proxy's status, and its traffic since its last report."""

    node: str = ""
    """The proxy's node. The agent sets it."""
    proxy_id: str
    """The ID under which the proxy is registered."""
    service: str
    """The service that the proxy acts for."""
    data_plane: DataPlane
    """The kind of proxy: the built-in one, Envoy, or a gRPC client without a proxy."""
    version: str = ""
    """The version of that program."""
    unsupported: tuple[str, ...] = ()
    """Settings that it cannot follow."""
    rejected: tuple[str, ...] = ()
    """Configuration that it rejected or may not read, with the reason."""
    certificate_expiry: int = 0
    """When its leaf certificate expires, in seconds since the Unix epoch; 0 if unknown."""
    stopped: bool = False
    """Whether this is its last report."""
    seconds: float = REPORT_INTERVAL
    """The period that ``Edges`` cover."""
    edges: tuple[EdgeCount, ...] = ()
    """The traffic since its last report, for up to 1024 pairs of services."""
    certificate_postdated_to: int = 0
    """Set by the agent: when the leaf begins, if it is not valid yet."""
    trust: str = ""
    """A hash of the roots and trust domains that it trusts; empty if the proxy cannot tell.

    See :func:`trust_digest`.
    """
    routes: tuple[RouteCount, ...] | None = None
    """Its outbound traffic by route and subset, in up to 1024 rows. Absent if the proxy does not
    count by route.
    """
    routes_truncated: bool = False
    """Whether traffic of this period is missing from ``Routes``."""
    ejected: tuple[str, ...] = ()
    """The instances that it has ejected, such as ``api at 10.0.0.5:21000``. Envoy reports none."""
    unreached: tuple[UnreachedInstance, ...] | None = None
    """Up to eight instances that it fails to reach. Absent if the proxy cannot tell, or if your
    token may not read all services and nodes. Envoy lists only TCP calls to containers.
    """
    paths: tuple[PathCount, ...] = ()
    """The requests that a sidecar has received, by method and path, in up to 257 rows."""


class ProxyStatus(Record, frozen=True, kw_only=True):
    """A running proxy, as of its last report.

    Fields as in :class:`ProxyReport`.
    """

    node: str
    proxy_id: str
    service: str
    data_plane: str
    version: str
    unsupported: tuple[str, ...]
    rejected: tuple[str, ...]
    certificate_expiry: int
    certificate_postdated_to: int = 0
    ejected: tuple[str, ...] = ()
    unreached: tuple[UnreachedInstance, ...] | None = None

    @property
    def is_node_proxy(self) -> bool:
        """Whether a node proxy serves it."""
        return self.version.endswith(NODE_PROXY)


class Edge(Record, frozen=True, kw_only=True):
    """The recent traffic from one service to another, over all their proxies.

    Fields as in :class:`EdgeCount`.
    """

    source: str
    destination: str
    """The service that got the calls, after routes, splits, redirects and failover."""
    protocol: str
    requests: int
    failures: int
    denied: int
    rate: float
    """Requests per second."""
    success_rate: float | None
    """The share that neither failed nor was denied, from 0 to 1."""
    p50: float | None
    """The median latency in seconds. For ``tcp`` it is the time to connect."""
    p95: float | None
    """The 95th percentile, in seconds."""
    p99: float | None
    """The 99th percentile, in seconds."""
    total: int
    """Requests since this pair of services was first seen, not only the recent ones."""
    latencies: tuple[int, ...]
    """Requests per latency bucket, as in :class:`EdgeCount`, so that edges can be summed."""
    fine_latencies: FineLatencies | None = None
    p50_range: Range | None = None
    """The lower and upper bound of ``P50``. Set only if it lies beyond the last bucket, or if
    a proxy has reported no fine buckets.
    """
    p95_range: Range | None = None
    """The same for ``P95``."""
    p99_range: Range | None = None
    """The same for ``P99``."""
    open: int = 0
    sent_bytes: int = 0
    received_bytes: int = 0
    byte_rate: float = 0.0
    """For ``tcp``, bytes per second in both directions together."""
    recovered: bool = False
    """Whether the failures and denials came in one run that is over, and calls have succeeded
    since.
    """


def trust_digest(roots_pem: Iterable[str], trust_domains: Iterable[str]) -> str:
    """Identifies a set of trusted roots and accepted trust domains."""
    return sha256("\n".join(sorted({*roots_pem, *trust_domains})).encode()).hexdigest()[:16]


def denied_watches(denials: Mapping[str, str]) -> list[str]:
    """The errors of a proxy's denied watches, given by path, as items of ``rejected``."""
    return sorted(f"{TOKEN_DENIED}{path}: {error}" for path, error in denials.items())


def report_error(report: ProxyReport) -> str:
    """Why ``report`` is invalid; empty if it is valid."""
    names = [report.proxy_id, report.service]
    names += (name for edge in report.edges for name in (edge.source, edge.destination))
    if not all(0 < len(name) <= MAX_NAME for name in names):
        return f"a proxy ID or service name must have 1 to {MAX_NAME} characters"
    if max(len(report.node), len(report.version), len(report.trust)) > MAX_NAME:
        return f"Node, Version and Trust must have at most {MAX_NAME} characters"
    if not all(0 <= each.port < 2**16 for each in report.unreached or ()):
        return "a Port must be between 0 and 65535"
    if len(report.edges) > MAX_EDGES:
        return f"{len(report.edges)} edges in one report, the limit is {MAX_EDGES}"
    if not 0 < report.seconds < MAX_COUNT or not 0 <= report.certificate_expiry < MAX_COUNT:
        return "Seconds must be positive, and CertificateExpiry a Unix time"
    if len(routes := report.routes or ()) > MAX_ROUTES:
        return f"{len(routes)} routes in one report, the limit is {MAX_ROUTES}"
    if len(report.paths) > MAX_PATHS + 1:
        return f"{len(report.paths)} paths in one report, the limit is {MAX_PATHS + 1}"
    errors = (*map(_edge_error, report.edges), *map(_route_error, routes))
    return next(filter(None, (*errors, *map(_path_error, report.paths))), "")


def _edge_error(edge: EdgeCount) -> str:
    if len(edge.latencies) not in {0, len(LATENCY_BOUNDS) + 1}:
        return f"Latencies must have {len(LATENCY_BOUNDS) + 1} buckets, or none"
    counts = (edge.requests, edge.failures, edge.denied, edge.open, *edge.latencies)
    counts += (edge.sent_bytes, edge.received_bytes)
    counts += (*(edge.observed or {}).values(), *(edge.observed_open or {}).values())
    return _counts_error(counts, edge.fine_latencies)


def _route_error(row: RouteCount) -> str:
    names = (row.destination, row.service, row.subset, row.datacenter)
    if not row.destination or max(map(len, names)) > MAX_NAME:
        return f"a route needs a Destination, and names of at most {MAX_NAME} characters"
    if len(row.route) > MAX_ROUTE_LABEL or not (row.route.isascii() and row.route.isprintable()):
        return f"Route must have at most {MAX_ROUTE_LABEL} printable ASCII characters"
    counts = (row.requests, row.failures, row.client_errors, row.open, row.retried, row.cancelled)
    return _counts_error(counts, row.fine_latencies)


def _path_error(row: PathCount) -> str:
    if len(row.path) > MAX_PATH or max(len(row.method), len(row.last_failure)) > MAX_WORD:
        return f"Path can have {MAX_PATH} characters, and Method and LastFailure {MAX_WORD}"
    if "?" in row.path or not (row.method + row.path + row.last_failure).isprintable():
        return "Method, Path and LastFailure must be printable, and Path must have no query"
    return _counts_error((row.requests, row.failures, row.client_errors), row.fine_latencies)


def _counts_error(counts: tuple[int, ...], fine: FineLatencies | None) -> str:
    if fine is not None and not fine.is_valid:
        return f"FineLatencies must lie within {len(FINE_BOUNDS) + 1} buckets"
    counts += fine.counts if fine else ()
    if min(counts) < 0 or max(counts) > MAX_COUNT:
        return f"a count must be between 0 and {MAX_COUNT}"
    return ""


def with_percentiles(edge: Edge) -> Edge:
    """``edge`` with the percentiles of its latencies."""
    p50, p95, p99 = (estimate(edge.latencies, edge.fine_latencies, it) for it in (0.5, 0.95, 0.99))
    return msgspec.structs.replace(
        edge,
        p50=p50.value,
        p95=p95.value,
        p99=p99.value,
        p50_range=p50.range,
        p95_range=p95.range,
        p99_range=p99.range,
    )


def success_rate(requests: float, failures: float, denied: float) -> float | None:
    """The share of ``requests`` that succeeded; ``None`` without requests."""
    return round(max(0, requests - failures - denied) / requests, 6) if requests else None


class RejectedResource(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A resource that an xDS client rejected with a NACK."""

    name: str
    """The name of the listener, cluster or other resource."""
    version: str
    """The version that the client rejected."""
    error: str
    """The reason that the client gave."""


class TypeStatus(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """The state of one resource type of an xDS stream."""

    state: str
    """``synced``, ``pending`` or ``rejected``."""
    accepted: dict[str, str]
    """The acknowledged versions, by resource name."""
    rejected: list[RejectedResource]
    """The resources that the client refused to apply."""


class StreamStatus(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """One xDS stream, open or recently closed."""

    proxy_id: str = msgspec.field(name="ProxyID")
    """The ID under which the proxy is registered."""
    service: str
    """The service that the proxy acts for."""
    kind: str
    """The ``Kind`` of its registration, such as ``connect-proxy``."""
    data_plane: str
    """``envoy`` or ``grpc``."""
    version: str
    """The version that the client reports."""
    protocol: str
    """The variant of xDS: ``delta``, or ``sotw`` for state of the world."""
    state: str
    """``synced``, ``pending``, ``rejected``, ``closed`` or ``deregistered``."""
    connected_at: str
    """When the stream was opened."""
    types: dict[str, TypeStatus]
    """By discovery service: ``CDS`` and so on."""
    unsupported: list[str]
    """Settings that could not be followed."""
    errors: list[str]
    """Failing watches, and why the stream was closed."""
    stale_nonces: int
    """How many of the client's replies referred to an outdated update."""
    unknown_types: list[str]
    """Resource types that the client asked for and the agent does not serve."""
