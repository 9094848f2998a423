"""``/v1/internal/ui``, the endpoints behind the web UI, and the other ``/v1/internal`` reads."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from typing import Final, TypedDict

import msgspec

from lictor.registry.acl.permissions import require_all
from lictor.registry.filter import DUMP_FIELDS, HEALTH_FIELDS
from lictor.registry.http.api.filters import INTENTION_FIELDS
from lictor.registry.http.api.intentions.responses import Intention, intentions, most_specific
from lictor.registry.http.api.lists import by, caseless, records
from lictor.registry.http.routing.errors import StatusError
from lictor.registry.http.routing.outcomes import JSON, Ask, Reply, Text
from lictor.registry.http.routing.pagination import Listing
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import BLOCKING, RPC_WITH_INDEX
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.questions.base import length_of
from lictor.registry.model.questions.catalog import DumpNode, DumpNodes, DumpServices
from lictor.registry.model.questions.mesh import (
    DumpGateway,
    GatewayIntentions,
    NameExported,
    ReadTopology,
)
from lictor.registry.model.records import CRITICAL, PASSING, WARNING, HealthCheck, Record
from lictor.registry.model.responses import Neighbour, NodeDump, Topology
from lictor.registry.queries.answer import Answer
from lictor.registry.queries.handlers.catalog import worst
from lictor.registry.state.mesh_config import INGRESS, LinkedInstances

from .service_summaries import ServiceSummary, encode_summaries, summaries, summary

LIST_BYTES: Final = 2000
INSTANCE_BYTES: Final = 200
"""Estimated bytes of a remembered list and of each of its instances, besides the JSON."""

route = RouteTable(
    "internal",
    {
        "peer": ("string", "Only services exported to this peer."),
        "unhealthy": ("flag", "List each service's instances that are not passing."),
    },
    forward="reads",
    quirks=RPC_WITH_INDEX,
)


@route(
    "GET",
    "/v1/internal/ui/nodes",
    acl="node:read",
    reads=BLOCKING,
    namespaced=False,
    listing=Listing(caseless("Node"), DUMP_FIELDS),
)
def list_nodes(request: Request) -> DumpNodes:
    """List nodes with their service instances and checks."""
    request.refuse_namespace()  # unusually, after the read options
    return DumpNodes()


@route("GET", "/v1/internal/ui/node/{node}", acl="node:read", reads=BLOCKING, namespaced=False)
def read_node(request: Request) -> Ask[NodeDump]:
    """Read a node with its service instances and checks."""
    request.refuse_namespace()
    return Ask(DumpNode(request.required("the path must end in a node name")), _present_node)


def _present_node(answer: Answer) -> Reply[NodeDump]:
    if answer.value is None:
        raise StatusError(404, "")
    return Reply(200, answer.body, JSON)


@route(
    "GET",
    "/v1/internal/ui/services",
    acl="service:read",
    reads=BLOCKING,
    namespaced=False,
    query=("unhealthy",),
    listing=Listing(by("Name"), HEALTH_FIELDS),
)
def list_services(request: Request) -> Ask[list[ServiceSummary]]:
    """Summarize each service: its instances, their nodes and its check counts."""
    request.refuse_namespace()
    latest, unhealthy = request.context.summaries, "unhealthy" in request.query

    def present(answer: Answer) -> Reply[list[ServiceSummary]]:
        if answer.rows is None:
            return Reply.of(summaries(answer.value, unhealthy=unhealthy))
        key = answer.question, unhealthy
        encoded = encode_summaries(answer.rows, latest.get(key), unhealthy=unhealthy)
        size = LIST_BYTES + length_of(answer.question) + INSTANCE_BYTES * len(answer.rows)
        latest.put(key, encoded, size + 2 * len(encoded.body))
        return Reply(200, encoded.body, JSON)

    return Ask(DumpServices(), present)


_SUMMARIES: Final = records(
    by("Name"),
    ServiceSummary,
    "Name",
    "Kind",
    "Tags",
    "Nodes",
    "InstanceCount",
    "ChecksPassing",
    "ChecksWarning",
    "ChecksCritical",
)


@route(
    "GET",
    "/v1/internal/ui/gateway-services-nodes/{gateway}",
    acl="service:read",
    reads=BLOCKING,
    listing=_SUMMARIES,
)
def list_gateway_services(request: Request) -> Ask[list[ServiceSummary]]:
    """Summarize each service behind a gateway, with its addresses there."""
    gateway = request.required("the path must end in a gateway name")
    config = request.config

    def present(answer: Answer) -> Reply[list[ServiceSummary]]:
        linked: dict[str, list[LinkedInstances]] = {}
        for each in answer.value:
            linked.setdefault(each.link.service.name, []).append(each)
        return Reply.of(
            [
                summary(
                    name,
                    [instance for each in found for instance in each.instances],
                    tuple(_addresses(found, config.datacenter, config.domain)),
                )
                for name, found in linked.items()
            ]
        )

    return Ask(DumpGateway(gateway), present)


def _addresses(linked: Iterable[LinkedInstances], datacenter: str, domain: str) -> Iterator[str]:
    """The ``host:port`` addresses on which an ingress gateway accepts a service's requests."""
    for link in (each.link for each in linked if each.link.gateway_kind == INGRESS):
        usual = f"{link.service.name}.ingress.{datacenter}.{domain.strip('.')}."
        yield from (f"{host}:{link.port}" for host in link.hosts or (usual,))


# -- newer than Consul 1.8 ------------------------------------------------------------------------


class IntentionSummary(Record, frozen=True, kw_only=True):
    """The intention decision for traffic between two services."""

    default_allow: bool
    """Whether traffic that no intention matches is allowed."""
    allowed: bool
    """Whether connections between the two services are allowed."""
    has_permissions: bool
    """Whether HTTP permissions decide on each request."""
    has_exact: bool
    """Whether the deciding intention names both services, without ``*``."""


class NeighbourSummary(ServiceSummary, frozen=True, kw_only=True):
    """A summary of an upstream or downstream service."""

    datacenter: str
    """The datacenter of the service."""
    transparent_proxy: bool
    """Whether its proxies are transparent."""
    source: str
    """Why it is listed: ``proxy-registration``, ``specific-intention``, ``wildcard-intention`` or
    ``default-allow``.
    """
    intention: IntentionSummary
    """What the intentions say about this traffic."""


class ExportedName(Record, frozen=True, kw_only=True):
    """An exported service."""

    name: str
    """The exported service."""


class HealthSummary(Record, frozen=True, kw_only=True):
    """Counts by health status."""

    name: str = ""
    """The service or check that is counted; absent for nodes."""
    total: int
    """How many there are."""
    passing: int
    """How many are passing."""
    warning: int
    """How many have a warning."""
    critical: int
    """How many are critical."""


class ServiceTopology(TypedDict):
    """A service's upstreams and downstreams."""

    Downstreams: list[NeighbourSummary]
    """The services that call this one."""
    FilteredByACLs: bool
    """Whether services were left out that the token may not read."""
    Protocol: str
    """The service's protocol, such as ``http``."""
    TransparentProxy: bool
    """Whether its proxies are transparent."""
    Upstreams: list[NeighbourSummary]
    """The services that it calls."""


class CatalogOverview(TypedDict):
    """Counts by health status; of services and checks, by name."""

    Checks: list[HealthSummary]
    """Counts of checks, by check name."""
    Nodes: list[HealthSummary]
    """Counts of nodes, by the status of their node checks."""
    Services: list[HealthSummary]
    """Counts of instances, by service."""


@route(
    "GET",
    "/v1/internal/ui/gateway-intentions/{gateway}",
    acl="service:read",
    reads=BLOCKING,
    since="1.9",
    listing=records(most_specific, Intention, *INTENTION_FIELDS.named),
)
def list_gateway_intentions(request: Request) -> Ask[list[Intention]]:
    """List the intentions that match a gateway's services, in order of precedence."""
    question = GatewayIntentions(request.required("the path must end in a gateway name"))
    return Ask(question, lambda answer: Reply.of(intentions(answer.value)))


@route(
    "GET",
    "/v1/internal/ui/service-topology/{service}",
    acl="service:read",
    reads=BLOCKING,
    since="1.9",
)
async def read_topology(request: Request) -> Ask[ServiceTopology]:
    """Read a service's upstreams and downstreams, with the intention decision for each."""
    name, config = request.required("the path must end in a service name"), request.config
    default_allow = await request.context.default_allow()

    def line(found: Neighbour) -> NeighbourSummary:
        return NeighbourSummary(
            **msgspec.structs.asdict(summary(found.name, list(found.instances))),
            datacenter=config.datacenter,
            transparent_proxy=found.transparent,
            source=found.source,
            intention=IntentionSummary(
                default_allow=default_allow,
                allowed=found.allowed,
                has_permissions=found.has_permissions,
                has_exact=found.has_exact,
            ),
        )

    def present(answer: Answer) -> Reply[ServiceTopology]:
        found: Topology = answer.value
        return Reply.of(
            {
                "Protocol": found.protocol,
                "TransparentProxy": found.transparent,
                "Upstreams": [line(each) for each in found.upstreams],
                "Downstreams": [line(each) for each in found.downstreams],
                "FilteredByACLs": found.filtered,
            }
        )

    return Ask(ReadTopology(name, config.datacenter, default_allow), present)


@route(
    "GET",
    "/v1/internal/ui/catalog-overview",
    acl="node:read",
    reads=BLOCKING,
    since="1.12",
    listing=Listing(None, DUMP_FIELDS),
)
def read_overview(request: Request) -> Ask[CatalogOverview]:
    """Count nodes, service instances and checks by health status."""
    question = DumpNodes(overview=not request.query.get("filter"))  # a filter needs all fields
    return Ask(question, lambda answer: Reply.of(_overview(answer.value)))


def _overview(dumps: Iterable[NodeDump]) -> CatalogOverview:
    """A node's health is that of its node checks; an instance's also includes its own checks."""
    nodes: Counter[str] = Counter()
    services: dict[str, Counter[str]] = defaultdict(Counter)
    checks: dict[str, Counter[str]] = defaultdict(Counter)
    for dump in dumps:
        by_instance: dict[str, list[HealthCheck]] = defaultdict(list)
        for check in dump.checks:
            by_instance[check.service_id].append(check)
            checks[check.name][worst([check])] += 1
        nodes[worst(by_instance[""])] += 1
        for service in dump.services:
            services[service.name][worst(by_instance[""] + by_instance[service.id])] += 1
    return {
        "Nodes": _counted({"": nodes}),
        "Services": _counted(services),
        "Checks": _counted(checks),
    }


def _counted(by_name: dict[str, Counter[str]]) -> list[HealthSummary]:
    return [
        HealthSummary(
            name=name,
            total=counts.total(),
            passing=counts[PASSING],
            warning=counts[WARNING],
            critical=counts[CRITICAL],
        )
        for name, counts in sorted(by_name.items())
    ]


@route(
    "GET",
    "/v1/internal/ui/exported-services",
    acl="service:read",
    reads=BLOCKING,
    since="1.13",
    query=("peer",),
    listing=records(by("Name"), ExportedName, "Name"),
)
def list_exported(request: Request) -> Ask[list[ExportedName]]:
    """List the services in the ``exported-services`` config entry."""
    question = NameExported(request.query.get("peer"))
    return Ask(
        question, lambda answer: Reply.of([ExportedName(name=name) for name in answer.value])
    )


@route(
    "GET",
    "/v1/internal/ui/metrics-proxy/{path}",
    acl="service:read",
    local_acl=True,
    namespaced=False,
    since="1.9",
    forward="none",
)
async def fetch_metrics(request: Request) -> Reply[object | Text]:
    """Proxy a request to the metrics server; needs read access to all nodes and services."""
    server = request.config.metrics_server
    if server is None:
        raise StatusError(404, "")
    require_all(request.authorizer, "node", "", "read")
    require_all(request.authorizer, "service", "", "read")
    return await server.fetch(f"/{request.rest}", request.query)
