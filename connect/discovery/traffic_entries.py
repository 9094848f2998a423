"""Traffic management config entries: service routers, splitters and resolvers.

Source: fields and their order as Consul 1.8.7 prints them; newer ones are marked.
"""

from __future__ import annotations

import msgspec
from typing_extensions import override

from lictor.connect.records import UNNAMED, DefaultName, Entry, GoDuration, Record, Uint32


class HeaderModifiers(Record, frozen=True, kw_only=True):
    """Headers to add, set or remove. Since Consul 1.11."""

    add: dict[str, str] = msgspec.field(default_factory=dict)
    set: dict[str, str] = msgspec.field(default_factory=dict)
    remove: tuple[str, ...] = ()


# -- routers ---------------------------------------------------------------------------------------


class HeaderMatch(Record, frozen=True, kw_only=True):
    """A condition on a header."""

    name: str
    present: bool = False
    exact: str = ""
    prefix: str = ""
    suffix: str = ""
    regex: str = ""
    invert: bool = False


class QueryMatch(Record, frozen=True, kw_only=True):
    """A condition on a query parameter."""

    name: str
    present: bool = False
    exact: str = ""
    regex: str = ""


class HTTPMatch(Record, frozen=True, kw_only=True):
    """Conditions on a request; all that are set must match."""

    path_exact: str = ""
    path_prefix: str = ""
    path_regex: str = ""
    case_insensitive: bool = False
    header: tuple[HeaderMatch, ...] = ()
    query_param: tuple[QueryMatch, ...] = ()
    methods: tuple[str, ...] = ()


class RouteMatch(Record, frozen=True, kw_only=True):
    """A route's conditions; empty matches every request."""

    http: HTTPMatch | None = None


class Mirror(Record, frozen=True, kw_only=True):
    """Request mirroring: a copy goes to another service, whose response is discarded. Ours."""

    service: str = ""
    """Empty is the router's service."""
    service_subset: str = ""
    percent: int | float = 100


class FaultDelay(Record, frozen=True, kw_only=True):
    """A fixed delay before a request is forwarded."""

    duration: GoDuration = GoDuration("")
    percent: int | float = 100


class FaultAbort(Record, frozen=True, kw_only=True):
    """A local reply instead of forwarding the request."""

    status: int = 0
    percent: int | float = 100


class Fault(Record, frozen=True, kw_only=True):
    """Fault injection; the delay comes first, and the two are drawn independently. Ours."""

    delay: FaultDelay | None = None
    abort: FaultAbort | None = None


class RouteDestination(Record, frozen=True, kw_only=True):
    """The destination of a route, with its rewrite, timeout and retry settings."""

    request_timeout: GoDuration = GoDuration("")
    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    prefix_rewrite: str = ""
    num_retries: Uint32 = Uint32(0)
    retry_on_connect_failure: bool = False
    retry_on_status_codes: tuple[Uint32, ...] = ()
    idle_timeout: GoDuration = GoDuration("")
    retry_on: tuple[str, ...] = ()
    request_headers: HeaderModifiers | None = None
    response_headers: HeaderModifiers | None = None
    mirror: Mirror | None = None
    fault: Fault | None = None
    partition: DefaultName = UNNAMED


class Route(Record, frozen=True, kw_only=True):
    """One route; the first match wins."""

    match: RouteMatch | None = None
    destination: RouteDestination | None = None


class ServiceRouter(Entry, frozen=True, kw_only=True, tag="service-router"):
    """Routes requests by their HTTP attributes."""

    name: str
    routes: tuple[Route, ...] | None
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int

    @override
    def linked_services(self) -> list[str]:
        destinations = [route.destination for route in self.routes or () if route.destination]
        mirrors = [each.mirror.service for each in destinations if each.mirror]
        return [self.name, *(each.service for each in destinations), *mirrors]


# -- splitters -------------------------------------------------------------------------------------


class Split(Record, frozen=True, kw_only=True):
    """A weighted share of the traffic."""

    weight: int | float
    """Percent, to two decimals; an integer if whole, as Go prints it."""
    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    request_headers: HeaderModifiers | None = None
    response_headers: HeaderModifiers | None = None
    partition: DefaultName = UNNAMED


class ServiceSplitter(Entry, frozen=True, kw_only=True, tag="service-splitter"):
    """Divides traffic by weight."""

    name: str
    splits: tuple[Split, ...] | None
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int

    @override
    def linked_services(self) -> list[str]:
        return [self.name, *(split.service for split in self.splits or ())]


# -- resolvers -------------------------------------------------------------------------------------


class Subset(Record, frozen=True, kw_only=True):
    """A filtered subset of a service's instances."""

    filter: str = ""
    only_passing: bool = False


class Redirect(Record, frozen=True, kw_only=True):
    """A redirect to another service, subset or datacenter."""

    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    datacenter: str = ""
    partition: DefaultName = UNNAMED


class FailoverTarget(Record, frozen=True, kw_only=True):
    """One failover target. Since Consul 1.14."""

    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    datacenter: str = ""
    partition: DefaultName = UNNAMED


class FailoverPolicy(Record, frozen=True, kw_only=True):
    """The order of failover targets. Since Consul 1.16."""

    mode: str = ""
    """``sequential`` (also if empty) or ``order-by-locality``."""
    regions: tuple[str, ...] = ()


class PrioritizeByLocality(Record, frozen=True, kw_only=True):
    """Whether callers prefer instances in their own zone, then region. Since Consul 1.17."""

    mode: str = ""
    """``none`` (also if empty) or ``failover``."""


class Failover(Record, frozen=True, kw_only=True):
    """The targets to use when there is no healthy instance."""

    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    datacenters: tuple[str, ...] = ()
    targets: tuple[FailoverTarget, ...] = ()
    policy: FailoverPolicy | None = None


class RingHash(Record, frozen=True, kw_only=True):
    """Ring size limits for ring hash load balancing."""

    minimum_ring_size: int = 0
    maximum_ring_size: int = 0


class LeastRequest(Record, frozen=True, kw_only=True):
    """How many endpoints least-request load balancing compares."""

    choice_count: int = 0


class HashCookie(Record, frozen=True, kw_only=True):
    """A cookie that the proxy generates if the request has none."""

    session: bool = False
    ttl: GoDuration = msgspec.field(name="TTL", default=GoDuration(""))
    path: str = ""


class HashPolicy(Record, frozen=True, kw_only=True):
    """The request attribute that is hashed."""

    field: str = ""
    field_value: str = ""
    cookie_config: HashCookie | None = None
    source_ip: bool = False
    terminal: bool = False


class LoadBalancer(Record, frozen=True, kw_only=True):
    """The load balancing policy. Since Consul 1.9."""

    policy: str = ""
    ring_hash_config: RingHash | None = None
    least_request_config: LeastRequest | None = None
    hash_policies: tuple[HashPolicy, ...] = ()

    @property
    def hashes_source(self) -> bool:
        """Whether a policy hashes ``SourceIP``."""
        return any(each.source_ip for each in self.hash_policies)


class ServiceResolver(Entry, frozen=True, kw_only=True, tag="service-resolver"):
    """Resolves a service name to instances."""

    name: str
    connect_timeout: GoDuration = GoDuration("")
    default_subset: str = ""
    subsets: dict[str, Subset] = msgspec.field(default_factory=dict)
    redirect: Redirect | None = None
    failover: dict[str, Failover] = msgspec.field(default_factory=dict)
    request_timeout: GoDuration = GoDuration("")
    load_balancer: LoadBalancer | None = None
    prioritize_by_locality: PrioritizeByLocality | None = None
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int

    @override
    def linked_services(self) -> list[str]:
        failovers = self.failover.values()
        named = [self.name, self.redirect.service if self.redirect else ""]
        named += [each.service for each in failovers]
        return named + [target.service for each in failovers for target in each.targets]
