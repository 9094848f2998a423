"""``/v1/catalog``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, Never

from lictor.registry.compat.encoding import encode_json, indent_json
from lictor.registry.compat.json_syntax import UnknownField
from lictor.registry.compat.unsupported import NAMESPACES
from lictor.registry.filter import CATALOG_SERVICE_FIELDS, NODE_FIELDS, SERVICE_FIELDS
from lictor.registry.http.api.lists import by, by_text, caseless, records, texts
from lictor.registry.http.routing.datacenter import select_datacenter
from lictor.registry.http.routing.errors import StatusError, bad_request
from lictor.registry.http.routing.options import consistency, node_meta
from lictor.registry.http.routing.outcomes import JSON, Ask, Reply
from lictor.registry.http.routing.pagination import Listing
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import cache_headers
from lictor.registry.http.routing.route_options import (
    AUDIT_DENIED,
    CACHED_DISCOVERY,
    DISCOVERY,
    RPC_WITH_CONSISTENCY,
)
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.commands.base import Command
from lictor.registry.model.questions.catalog import (
    ListNodes,
    ListNodeServices,
    NameServices,
    NodeServices,
    ServiceInstances,
)
from lictor.registry.model.questions.mesh import ListGatewayServices
from lictor.registry.state.mesh_config import GatewayService

from . import register as catalog_register
from .bodies import DeregisterBody, RegisterBody

MISSING_NODE = "the path must end in a node name"
MISSING_SERVICE = "the path must end in a service name"

route = RouteTable("catalog", forward="all", audit=AUDIT_DENIED, quirks=RPC_WITH_CONSISTENCY)


@route(
    "PUT",
    "/v1/catalog/register",
    acl="node:write",
    query=("dc",),
    body=RegisterBody,
    forward="body",
)
def register(request: Request) -> Command | Awaitable[Command]:
    """Register a node in the catalog, optionally with a service instance and checks."""
    request.defer_token_check()
    body = _body(request, RegisterBody)
    if body.datacenter not in {"", request.config.datacenter}:
        return _elsewhere(
            request, body.datacenter, lambda: catalog_register.registration(body, body.datacenter)
        )
    return catalog_register.registration(body, request.config.datacenter)


@route(
    "PUT",
    "/v1/catalog/deregister",
    acl="node:write",
    query=("dc",),
    body=DeregisterBody,
    forward="body",
)
def deregister(request: Request) -> Command | Awaitable[Command]:
    """Deregister a node, a service instance or a check from the catalog."""
    body = _body(request, DeregisterBody)
    if body.datacenter not in {"", request.config.datacenter}:
        return _elsewhere(request, body.datacenter, lambda: catalog_register.deregistration(body))
    return catalog_register.deregistration(body)


async def _elsewhere(request: Request, datacenter: str, build: Callable[[], Command]) -> Command:
    """A write for another datacenter. This runs on the loop, even if the handler had a thread."""
    select_datacenter(request, datacenter)
    return await request.process_body(build)


def _body[T](request: Request, type_: type[T]) -> T:
    """Decode the body; the error for a ``Namespace`` field says that it needs Consul Enterprise."""
    try:
        return request.decode(type_)
    except StatusError as error:
        cause = error.__cause__
        if not (isinstance(cause, UnknownField) and cause.name == "Namespace"):
            raise
        raise bad_request(f"{error}: {NAMESPACES.reason}") from error


@route(
    "GET",
    "/v1/catalog/datacenters",
    acl="public",
    namespaced=False,
    query=("dc", "cached"),
    listing=texts("Name", by_distance=True),
    forward="none",
)
async def list_datacenters(request: Request) -> Reply[list[str]]:
    """List the known datacenters, nearest first."""

    async def fetch() -> list[str]:
        return [area.datacenter for area in await request.server.areas()]

    try:
        consistency(request.query, request.headers)  # never blocks: ?index, ?wait are ignored
    except StatusError as error:
        return await _both(request, error, fetch)
    if "cached" not in request.query or not request.config.use_cache:
        return Reply.of(await fetch())
    terms = request.read_options.terms
    fetched = await request.context.cache.fetch(("datacenters",), fetch, terms)
    return Reply.of(fetched.value, headers=cache_headers(hit=fetched.hit, age=fetched.age))


async def _both(
    request: Request, error: StatusError, fetch: Callable[[], Awaitable[list[str]]]
) -> Reply[Never]:
    """The error and the result in one body, as in Consul 1.8, which continues after the error."""
    body = encode_json(await fetch())
    if request.config.pretty or "pretty" in request.query:
        body = indent_json(body)
    return Reply(error.status, str(error).encode() + body)


@route(
    "GET",
    "/v1/catalog/nodes",
    acl="node:read",
    reads=DISCOVERY,
    namespaced=False,
    query=("near", "node-meta"),
    listing=Listing(caseless("Node"), NODE_FIELDS),
)
def list_nodes(request: Request) -> ListNodes:
    """List nodes."""
    return ListNodes(node_meta(request.query))


@route(
    "GET",
    "/v1/catalog/services",
    acl="service:read",
    reads=CACHED_DISCOVERY,
    query=("node-meta",),
    listing=Listing(by_text, CATALOG_SERVICE_FIELDS, is_map=True),
)
def name_services(request: Request) -> NameServices:
    """List service names, each with its tags."""
    return NameServices(node_meta(request.query))


_INSTANCES: Final = Listing(caseless("Node", "ServiceID"), CATALOG_SERVICE_FIELDS)


@route(
    "GET",
    "/v1/catalog/service/{service}",
    acl="service:read",
    reads=CACHED_DISCOVERY,
    query=("near", "node-meta", "tag", "merge-central-config"),
    listing=_INSTANCES,
)
def list_instances(request: Request) -> ServiceInstances:
    """List a service's instances, regardless of health."""
    return _instances(request, connect=False)


@route(
    "GET",
    "/v1/catalog/connect/{service}",
    acl="service:read",
    reads=CACHED_DISCOVERY,
    query=("near", "node-meta", "merge-central-config"),
    listing=_INSTANCES,
)
def list_connect_instances(request: Request) -> ServiceInstances:
    """List a service's mesh-capable instances."""
    return _instances(request, connect=True)


def _instances(request: Request, *, connect: bool) -> ServiceInstances:
    return ServiceInstances(
        request.required(MISSING_SERVICE),
        tags=() if connect else tuple(request.query.all("tag")),  # Consul ignores them too
        node_meta=node_meta(request.query),
        connect=connect,
        merged="merge-central-config" in request.query,
    )


_SERVICES_BY_ID: Final = Listing(by_text, SERVICE_FIELDS, within="Services", is_map=True)


@route("GET", "/v1/catalog/node/{node}", acl="node:read", reads=DISCOVERY, listing=_SERVICES_BY_ID)
def read_node(request: Request) -> NodeServices:
    """Read a node, by name or UUID, with its service instances keyed by ID."""
    return NodeServices(request.required(MISSING_NODE))


_SERVICES: Final = Listing(caseless("ID"), SERVICE_FIELDS, within="Services")


@route(
    "GET",
    "/v1/catalog/node-services/{node}",
    acl="node:read",
    reads=DISCOVERY,
    query=("merge-central-config",),
    listing=_SERVICES,
)
def list_node_services(request: Request) -> ListNodeServices:
    """Read a node, by name or UUID, with its service instances as a list."""
    return ListNodeServices(
        request.required(MISSING_NODE), merged="merge-central-config" in request.query
    )


_GATEWAY_SERVICES: Final = records(
    by("Service.Name", "Port", "GatewayKind"),
    GatewayService,
    "Gateway.Name",
    "Service.Name",
    "GatewayKind",
    "Port",
    "Protocol",
    "Hosts",
    "SNI",
    "FromWildcard",
)


@route(
    "GET",
    "/v1/catalog/gateway-services/{gateway}",
    acl="service:read",
    reads=DISCOVERY,
    listing=_GATEWAY_SERVICES,
)
def list_gateway_services(request: Request) -> Ask[list[GatewayService] | None]:
    """List the services of an ingress or terminating gateway."""
    gateway = request.required("the path must end in a gateway name")
    nothing = b"null" if request.context.tokens is None else b"[]"  # as after ACL filtering
    return Ask(
        ListGatewayServices(gateway),
        lambda answer: Reply(200, answer.body if answer.value else nothing, JSON),
    )
