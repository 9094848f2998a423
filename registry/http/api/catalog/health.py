"""``/v1/health``."""

from __future__ import annotations

from typing import Final

from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.agent.acl.cache import DENY_ALL
from lictor.registry.filter import CHECK_FIELDS, HEALTH_FIELDS, compile_filter
from lictor.registry.http.api.lists import caseless
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.options import check_datacenter, node_meta
from lictor.registry.http.routing.pagination import Listing
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import (
    CACHED_DISCOVERY,
    DISCOVERY,
    RPC_WITH_CONSISTENCY,
)
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.questions.catalog import (
    ChecksInState,
    NodeChecks,
    ServiceChecks,
    ServiceHealth,
)

MISSING_SERVICE = "the path must end in a service name"

route = RouteTable(
    "health",
    {"passing": ("flag", "Only instances whose checks are all passing.")},
    forward="all",
    quirks=RPC_WITH_CONSISTENCY,
)


_CHECKS: Final = Listing(caseless("Node", "CheckID"), CHECK_FIELDS)


@route("GET", "/v1/health/node/{node}", acl="node:read", reads=DISCOVERY, listing=_CHECKS)
def list_node_checks(request: Request) -> NodeChecks:
    """List a node's checks."""
    return NodeChecks(request.required("the path must end in a node name"))


@route(
    "GET",
    "/v1/health/checks/{service}",
    acl="service:read",
    reads=DISCOVERY,
    query=("near", "node-meta"),
    listing=_CHECKS,
)
def list_service_checks(request: Request) -> ServiceChecks:
    """List the checks of a service's instances."""
    return ServiceChecks(request.required(MISSING_SERVICE), node_meta(request.query))


@route(
    "GET",
    "/v1/health/state/{state}",
    acl="node:read",
    reads=DISCOVERY,
    query=("near", "node-meta"),
    listing=_CHECKS,
)
def list_checks_in_state(request: Request) -> ChecksInState:
    """List the checks with a status; ``any`` lists all."""
    return ChecksInState(
        request.required("the path must end in a status: any, passing, warning or critical"),
        node_meta(request.query),
    )


_HEALTH: Final = Listing(caseless("Node.Node", "Service.ID"), HEALTH_FIELDS)


@route(
    "GET",
    "/v1/health/service/{service}",
    acl="service:read",
    reads=CACHED_DISCOVERY,
    query=("near", "node-meta", "tag", "passing", "merge-central-config"),
    listing=_HEALTH,
)
def list_service_health(request: Request) -> ServiceHealth:
    """List a service's instances with their checks."""
    return service_health(request, connect=False)


@route(
    "GET",
    "/v1/health/connect/{service}",
    acl="service:read",
    local_acl=True,
    reads=CACHED_DISCOVERY,
    query=("near", "node-meta", "passing", "merge-central-config"),
    listing=_HEALTH,
)
def list_connect_health(request: Request) -> ServiceHealth:
    """List a service's mesh-capable instances with their checks."""
    question = service_health(request, connect=True)
    _require_read(request)
    return question


@route(
    "GET",
    "/v1/health/ingress/{service}",
    acl="service:read",
    local_acl=True,
    reads=CACHED_DISCOVERY,
    query=("near", "node-meta", "tag", "passing", "merge-central-config"),
    listing=_HEALTH,
)
def list_ingress_health(request: Request) -> ServiceHealth:
    """List the ingress gateways for a service with their checks."""
    question = service_health(request, connect=False, ingress=True)
    _require_read(request)
    return question


def _require_read(request: Request) -> None:
    """Require ``service:read``. If an outage leaves the token unresolved, the read decides."""
    if isinstance(request.resolved, Authorizer) and request.resolved is not DENY_ALL:
        request.require("service", request.rest, "read")


def service_health(request: Request, *, connect: bool, ingress: bool = False) -> ServiceHealth:
    """The question of a request for a service's instances."""
    name = request.required(MISSING_SERVICE)
    # Consul's agent validates ?passing last, after the servers have responded
    check_datacenter(request.query, request.config.datacenter)
    compile_filter(request.query.get("filter"), HEALTH_FIELDS)
    return ServiceHealth(
        name,
        tags=() if connect else tuple(request.query.all("tag")),  # Consul ignores them too
        node_meta=node_meta(request.query),
        connect=connect,
        ingress=ingress,
        passing=_wants_passing(request),
        merged="merge-central-config" in request.query,
    )


def _wants_passing(request: Request) -> bool:
    """A bare ``?passing`` is true; a value is parsed as a Go boolean."""
    if not request.query.get("passing"):
        return "passing" in request.query
    passing = request.flag("passing")
    if passing is None:
        raise bad_request("?passing is neither true nor false")
    return passing
