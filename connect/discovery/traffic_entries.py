"""Traffic management config entries: service routers, splitters and resolvers.

Source: fields and their order as Consul 1.8.7 prints them; newer ones are marked.
"""

from __future__ import annotations

from typing import override

import msgspec

from lictor.connect.records import UNNAMED, DefaultName, Entry, GoDuration, Record, Uint32


class HeaderModifiers(Record, frozen=True, kw_only=True):
    """Headers to add, set or remove. Since Consul 1.11."""

    add: dict[str, str] = msgspec.field(default_factory=dict)
    """Headers to append, by name. A value may have variables such as ``%REQ(x-user)%``."""
    set: dict[str, str] = msgspec.field(default_factory=dict)
    """Headers to overwrite or create, by name. This happens last."""
    remove: tuple[str, ...] = ()
    """Names of headers to drop. This happens first."""


# -- routers ---------------------------------------------------------------------------------------


class HeaderMatch(Record, frozen=True, kw_only=True):
    """A condition on a header."""

    name: str
    """Required. The header to look at. Give it exactly one of the comparisons below."""
    present: bool = False
    """Matches if it is there, with any value."""
    exact: str = ""
    """Matches this whole value."""
    prefix: str = ""
    """Matches a value that starts with this."""
    suffix: str = ""
    """Matches a value that ends with this."""
    regex: str = ""
    """An RE2 expression that must match the whole value."""
    invert: bool = False
    """Match the requests that fail the comparison."""


class QueryMatch(Record, frozen=True, kw_only=True):
    """A condition on a query parameter.

    Fields as in :class:`HeaderMatch`.
    """

    name: str
    """Required. The query parameter to look at. Give it exactly one of the comparisons below."""
    present: bool = False
    exact: str = ""
    regex: str = ""


class HTTPMatch(Record, frozen=True, kw_only=True):
    """Conditions on a request; all that are set must match."""

    path_exact: str = ""
    """Matches this whole path. Set at most one of the three path fields."""
    path_prefix: str = ""
    """Matches a path that starts with this, such as ``/api/``."""
    path_regex: str = ""
    """An RE2 expression that must match the whole path."""
    case_insensitive: bool = False
    """Ignore letter case in ``PathExact`` and ``PathPrefix``."""
    header: tuple[HeaderMatch, ...] = ()
    """Conditions on headers, which must all hold."""
    query_param: tuple[QueryMatch, ...] = ()
    """Conditions on query parameters, which must all hold."""
    methods: tuple[str, ...] = ()
    """Matches any of these request methods. Default: all."""


class RouteMatch(Record, frozen=True, kw_only=True):
    """A route's conditions; empty matches every request."""

    http: HTTPMatch | None = None
    """Conditions on the request. All that are set must hold."""


class Mirror(Record, frozen=True, kw_only=True):
    """Request mirroring: a copy goes to another service, whose response is discarded. Ours."""

    service: str = ""
    """The service that gets the copies. It must allow the caller. Default: the router's service."""
    service_subset: str = ""
    """A subset from that service's resolver. Default: its default subset."""
    percent: int | float = 100
    """The share of requests to copy, from 0 to 100."""


class FaultDelay(Record, frozen=True, kw_only=True):
    """A fixed delay before a request is forwarded."""

    duration: GoDuration = GoDuration("")
    """Required. How long to wait. It does not count towards ``RequestTimeout``."""
    percent: int | float = 100
    """The share of requests to delay, from 0 to 100."""


class FaultAbort(Record, frozen=True, kw_only=True):
    """A local reply instead of forwarding the request."""

    status: int = 0
    """Required. The status to answer with, from 400 to 599."""
    percent: int | float = 100
    """The share of requests to fail, from 0 to 100."""


class Fault(Record, frozen=True, kw_only=True):
    """Fault injection; the delay comes first, and the two are drawn independently. Ours."""

    delay: FaultDelay | None = None
    """Holds requests back before they are forwarded."""
    abort: FaultAbort | None = None
    """Answers with an error and does not forward, after any delay."""


class RetryBudget(Record, frozen=True, kw_only=True):
    """A limit on the load that a route's retries add, for each calling proxy. Ours."""

    percent: int | float = 20
    """The retries that 100 recent requests earn, from 0 to 1000."""
    min_per_second: Uint32 = Uint32(1)
    """Further retries that are allowed however few requests there are, up to 1000. Unused ones are
    saved for ten seconds.
    """
    disabled: bool = False
    """Removes the budget, so that only ``NumRetries`` limits retries."""


class RouteDestination(Record, frozen=True, kw_only=True):
    """The destination of a route, with its rewrite, timeout and retry settings."""

    request_timeout: GoDuration = GoDuration("")
    """The time for the whole response, with all retries; negative for no limit. Above ``15s``, also
    raise the called service's ``LocalRequestTimeoutMs``. Default: the resolver's.
    """
    service: str = ""
    """The service that gets the traffic. Default: the entry's own."""
    service_subset: str = ""
    """A subset from that service's resolver. Default: its default subset."""
    namespace: str = ""
    """Leave it empty: only the namespace ``default`` exists."""
    prefix_rewrite: str = ""
    """Replaces the part of the path that ``PathPrefix`` or ``PathExact`` matched."""
    num_retries: Uint32 = Uint32(0)
    """The most retries of one request, up to 100. Without any retry setting, a request that cannot
    have arrived is still retried twice. Default: 1 if a retry condition is set.
    """
    retry_on_connect_failure: bool = False
    """Retry if no connection could be made."""
    retry_on_status_codes: tuple[Uint32, ...] = ()
    """Retry after a response with one of these statuses, whatever the method."""
    idle_timeout: GoDuration = GoDuration("")
    """The longest time without a byte in either direction. Default: no limit."""
    retry_on: tuple[str, ...] = ()
    """Further retry conditions: ``5xx``, ``gateway-error`` (502 to 504), ``reset`` (no response),
    ``connect-failure``, ``refused-stream``, ``retriable-4xx`` (409), ``envoy-ratelimited``, and
    gRPC's ``cancelled``, ``deadline-exceeded``, ``internal``, ``resource-exhausted`` and
    ``unavailable``.
    """
    request_headers: HeaderModifiers | None = None
    """Changes to the request's headers."""
    response_headers: HeaderModifiers | None = None
    """Changes to the response's headers."""
    mirror: Mirror | None = None
    """Sends copies of requests to another service, and discards its responses. Only in Lictor."""
    fault: Fault | None = None
    """Delays or fails requests on purpose, to test their callers. It needs a ``Delay``, an
    ``Abort`` or both. Only in Lictor.
    """
    partition: DefaultName = UNNAMED
    retry_budget: RetryBudget | None = None
    """Limits the retries of requests that may have reached the application. Only in Lictor.
    Default: 20% of the requests, plus one retry per second.
    """


class Route(Record, frozen=True, kw_only=True):
    """One route; the first match wins."""

    match: RouteMatch | None = None
    """The requests that take this route. Default: all."""
    destination: RouteDestination | None = None
    """Where they go, and with which timeouts and retries. Default: the service itself."""


class ServiceRouter(Entry, frozen=True, kw_only=True, tag="service-router"):
    """Routes requests by their HTTP attributes."""

    name: str
    """Required. The service that callers ask for. Its protocol must not be ``tcp``."""
    routes: tuple[Route, ...] | None
    """The first route that matches takes a request. Other requests go to the service itself."""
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
    """The share of requests in percent, to two decimals. The weights must add up to 100."""
    service: str = ""
    """The service that gets the traffic. Default: the entry's own."""
    service_subset: str = ""
    """A subset from that service's resolver. Default: its default subset."""
    namespace: str = ""
    """Leave it empty: only the namespace ``default`` exists."""
    request_headers: HeaderModifiers | None = None
    """Changes to the request's headers."""
    response_headers: HeaderModifiers | None = None
    """Changes to the response's headers."""
    partition: DefaultName = UNNAMED


class ServiceSplitter(Entry, frozen=True, kw_only=True, tag="service-splitter"):
    """Divides traffic by weight."""

    name: str
    """Required. The service that callers ask for. Its protocol must not be ``tcp``."""
    splits: tuple[Split, ...] | None
    """Required. The shares. Of those with one destination, all but one must change headers."""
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
    """Selects instances, like ``?filter`` of ``/v1/health/service``:
    ``Service.Meta.version == v2``. Default: all instances.
    """
    only_passing: bool = False
    """Leave out instances with a warning, as well as critical ones."""


class Redirect(Record, frozen=True, kw_only=True):
    """A redirect to another service, subset or datacenter."""

    service: str = ""
    """The service that gets the traffic. Default: the entry's own."""
    service_subset: str = ""
    """A subset from that service's resolver. Default: its default subset."""
    namespace: str = ""
    """Leave it empty: only the namespace ``default`` exists."""
    datacenter: str = ""
    """The datacenter whose instances are used. Default: the upstream's."""
    partition: DefaultName = UNNAMED


class FailoverTarget(Record, frozen=True, kw_only=True):
    """One failover target. Since Consul 1.14.

    Fields as in :class:`Redirect`.
    """

    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    datacenter: str = ""
    partition: DefaultName = UNNAMED


class FailoverPolicy(Record, frozen=True, kw_only=True):
    """The order of failover targets. Since Consul 1.16."""

    mode: str = ""
    """``sequential`` tries the targets in the order written. ``order-by-locality`` is accepted with
    a warning, and does the same. Default: ``sequential``.
    """
    regions: tuple[str, ...] = ()
    """Stored with a warning, and not followed."""


class PrioritizeByLocality(Record, frozen=True, kw_only=True):
    """Whether callers prefer instances in their own zone, then region. Since Consul 1.17."""

    mode: str = ""
    """``failover`` keeps traffic in the caller's zone while that has a usable instance, and then in
    its region. ``none`` ignores locality. Default: ``none``.
    """


class Failover(Record, frozen=True, kw_only=True):
    """The targets to use when there is no healthy instance.

    Fields as in :class:`Redirect`.
    """

    service: str = ""
    service_subset: str = ""
    namespace: str = ""
    datacenters: tuple[str, ...] = ()
    """The datacenters to try, in order."""
    targets: tuple[FailoverTarget, ...] = ()
    """Destinations to try, in order. Cannot be set with ``Service``, ``ServiceSubset`` or
    ``Datacenters``.
    """
    policy: FailoverPolicy | None = None
    """The order in which targets are tried."""


class RingHash(Record, frozen=True, kw_only=True):
    """Ring size limits for ring hash load balancing."""

    minimum_ring_size: int = 0
    """The fewest points on Envoy's hash ring; more spread keys more evenly. Default: 1024."""
    maximum_ring_size: int = 0
    """The most points on the ring. Default: 8388608, the highest allowed."""


class LeastRequest(Record, frozen=True, kw_only=True):
    """How many endpoints least-request load balancing compares."""

    choice_count: int = 0
    """How many random instances are compared; at least 2. Default: 2."""


class HashCookie(Record, frozen=True, kw_only=True):
    """A cookie that the proxy generates if the request has none."""

    session: bool = False
    """Create a cookie that ends with the browser session. Cannot be set with ``TTL``."""
    ttl: GoDuration = msgspec.field(name="TTL", default=GoDuration(""))
    """Create a cookie that lasts this long."""
    path: str = ""
    """The ``Path`` attribute of the cookie."""


class HashPolicy(Record, frozen=True, kw_only=True):
    """The request attribute that is hashed."""

    field: str = ""
    """What to hash: ``header``, ``cookie`` or ``query_parameter``. Set this or ``SourceIP``."""
    field_value: str = ""
    """The name of that header, cookie or parameter. ``Field`` needs it."""
    cookie_config: HashCookie | None = None
    """With the ``Field`` ``cookie``, makes the proxy create the cookie if a request has none."""
    source_ip: bool = False
    """Hash the client's IP address. It is the only choice for ``tcp``."""
    terminal: bool = False
    """Skip the remaining policies if this one or an earlier one has produced a hash."""


class LoadBalancer(Record, frozen=True, kw_only=True):
    """The load balancing policy. Since Consul 1.9."""

    policy: str = ""
    """``round_robin``, ``random``, ``least_request``, ``peak_ewma`` (by latency; Envoy uses
    ``least_request``), or ``ring_hash`` and ``maglev``, which send equal hashes to the same
    instance. Default: ``round_robin``.
    """
    ring_hash_config: RingHash | None = None
    """The ring size for ``ring_hash``. It matters only to Envoy."""
    least_request_config: LeastRequest | None = None
    """Settings of the policy ``least_request``."""
    hash_policies: tuple[HashPolicy, ...] = ()
    """What ``ring_hash`` and ``maglev`` hash. A request without a hash goes to a random
    instance.
    """

    @property
    def hashes_source(self) -> bool:
        """Whether a policy hashes ``SourceIP``."""
        return any(each.source_ip for each in self.hash_policies)


class ServiceResolver(Entry, frozen=True, kw_only=True, tag="service-resolver"):
    """Resolves a service name to instances."""

    name: str
    """Required. The service that callers ask for."""
    connect_timeout: GoDuration = GoDuration("")
    """The time for each attempt to connect to an instance. Default: ``5s``."""
    default_subset: str = ""
    """The subset for callers that name none. Default: all instances."""
    subsets: dict[str, Subset] = msgspec.field(default_factory=dict)
    """Groups of instances by name, such as ``v2``, for routers and splitters. A name has up to 63
    lower-case letters, digits and ``-``.
    """
    redirect: Redirect | None = None
    """Sends all traffic to another service, subset or datacenter. Here a ``ServiceSubset`` needs a
    ``Service``. Cannot be set with ``Failover``.
    """
    failover: dict[str, Failover] = msgspec.field(default_factory=dict)
    """Where traffic goes while no instance is healthy, by subset name. The key ``*`` covers all
    other subsets, and calls without a subset.
    """
    request_timeout: GoDuration = GoDuration("")
    """The time for a whole HTTP response, unless the route sets one. If it is unset, the response
    must begin within ``15s``.
    """
    load_balancer: LoadBalancer | None = None
    """How callers choose among the instances."""
    prioritize_by_locality: PrioritizeByLocality | None = None
    """Whether callers prefer nearby instances. Default: as in ``proxy-defaults``."""
    meta: dict[str, str] | None = None
    create_index: int
    modify_index: int

    @override
    def linked_services(self) -> list[str]:
        failovers = self.failover.values()
        named = [self.name, self.redirect.service if self.redirect else ""]
        named += [each.service for each in failovers]
        return named + [target.service for each in failovers for target in each.targets]
