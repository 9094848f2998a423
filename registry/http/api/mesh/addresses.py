"""``/v1/lictor/mesh-addresses``: which addresses mean a service of the mesh."""

from __future__ import annotations

from lictor.registry.filter import MESH_ADDRESS_FIELDS
from lictor.registry.http.api.lists import caseless
from lictor.registry.http.routing.pagination import Listing
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import BLOCKING
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.questions.mesh import ListMeshAddresses

route = RouteTable("lictor", since="lictor")


@route(
    "GET",
    "/v1/lictor/mesh-addresses",
    acl="service:read",
    reads=BLOCKING,
    listing=Listing(caseless("Service"), MESH_ADDRESS_FIELDS),
)
def list_mesh_addresses(_: Request) -> ListMeshAddresses:
    """List the addresses that a transparent proxy maps to each service."""
    return ListMeshAddresses()
