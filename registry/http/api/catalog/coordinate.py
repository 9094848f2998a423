"""``/v1/coordinate``: the network coordinates of nodes and datacenters."""

from __future__ import annotations

from functools import partial

import msgspec

from lictor.registry.compat.json_encode import go_float
from lictor.registry.http.api.lists import by, caseless, records
from lictor.registry.http.routing.datacenter import select_datacenter
from lictor.registry.http.routing.errors import StatusError, bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Ask, Empty, Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import BLOCKING, NOT_AUDITED, RPC_WITH_INDEX
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.membership.coordinates import Coordinate
from lictor.registry.model.questions.catalog import ListCoordinates, ReadCoordinates
from lictor.registry.model.records import NodeCoordinate, Record
from lictor.registry.queries.answer import Answer

route = RouteTable("coordinate", namespaced=False, forward="all", quirks=RPC_WITH_INDEX)


class NetworkCoordinate(Record, frozen=True, kw_only=True):
    """A coordinate, with numbers formatted as in Go."""

    vec: tuple[msgspec.Raw, ...]
    """A point in eight dimensions. The distance between two estimates their round trip in
    seconds.
    """
    error: msgspec.Raw
    """How uncertain the point is; lower is better."""
    adjustment: msgspec.Raw
    """Seconds to add to each estimate, learned from recent errors."""
    height: msgspec.Raw
    """Seconds to add for the node's own link to the network."""


class CoordinateEntry(Record, frozen=True, kw_only=True):
    """A node and its coordinate."""

    node: str
    """The name of the node that was measured."""
    segment: str
    """The network segment; empty for the default one."""
    coord: NetworkCoordinate
    """The node's position."""


class DatacenterCoordinates(Record, frozen=True, kw_only=True):
    """The WAN coordinates of one datacenter's servers."""

    datacenter: str
    """The datacenter that the servers are in."""
    area_id: str
    """Always ``wan``: the gossip pool in which they were measured."""
    coordinates: tuple[CoordinateEntry, ...]
    """The position of each server."""


class CoordinateBody(Record, frozen=True, kw_only=True):
    """A coordinate in a request.

    Fields as in :class:`NetworkCoordinate`.
    """

    vec: tuple[float, ...] | None = None
    error: float = 0.0
    adjustment: float = 0.0
    height: float = 0.0


class UpdateBody(Record, frozen=True, kw_only=True):
    """The body of ``/v1/coordinate/update``.

    Fields as in :class:`CoordinateEntry`.
    """

    datacenter: str = ""
    """The node's datacenter, unless ``?dc`` names one. Default: the agent's."""
    node: str = ""
    segment: str = ""
    coord: CoordinateBody | None = None
    """Required. The node's position."""


def shown_coordinate(coordinate: Coordinate) -> NetworkCoordinate:
    """The response form of ``coordinate``."""
    return NetworkCoordinate(
        vec=tuple(map(go_float, coordinate.vec)),
        error=go_float(coordinate.error),
        adjustment=go_float(coordinate.adjustment),
        height=go_float(coordinate.height),
    )


def _shown(row: NodeCoordinate, name: str = "") -> CoordinateEntry:
    return CoordinateEntry(
        node=name or row.node, segment=row.segment, coord=shown_coordinate(row.coord)
    )


@route(
    "GET",
    "/v1/coordinate/datacenters",
    acl="public",
    query=("dc",),
    listing=records(by("Datacenter"), DatacenterCoordinates, "Datacenter", "AreaID"),
    forward="none",
)
async def list_datacenters(request: Request) -> Reply[list[DatacenterCoordinates]]:
    """List the WAN coordinates of the servers, by datacenter."""
    _check_enabled(request)
    areas = await request.server.areas()
    return Reply.of(
        [
            DatacenterCoordinates(
                datacenter=area.datacenter,
                area_id="wan",
                coordinates=tuple(map(_shown, area.places)),
            )
            for area in sorted(areas, key=lambda area: area.datacenter)
        ]
    )


@route(
    "GET",
    "/v1/coordinate/nodes",
    acl="node:read",
    reads=BLOCKING,
    listing=records(caseless("Node", "Segment"), CoordinateEntry, "Node", "Segment"),
)
def list_nodes(request: Request) -> Ask[list[CoordinateEntry]]:
    """List the LAN coordinates of all nodes."""
    _check_enabled(request)
    return Ask(ListCoordinates(request.query.get("segment")), _present_all)


def _present_all(answer: Answer) -> Reply[list[CoordinateEntry]]:
    return Reply.of([_shown(row) for row in answer.value])


@route("GET", "/v1/coordinate/node/{node}", acl="node:read", reads=BLOCKING)
def read_node(request: Request) -> Ask[list[CoordinateEntry]]:
    """Read a node's LAN coordinate."""
    _check_enabled(request)
    question = ReadCoordinates(request.rest, request.query.get("segment"))
    return Ask(question, partial(_present_node, name=request.rest))


def _present_node(answer: Answer, *, name: str) -> Reply[list[CoordinateEntry]]:
    if not answer.value:
        raise StatusError(404, "")  # without index headers
    return Reply.of([_shown(row, name) for row in answer.value])


@route("PUT", "/v1/coordinate/update", acl="node:write", audit=NOT_AUDITED, body=UpdateBody)
async def update(request: Request) -> Reply[Empty]:
    """Update a node's coordinate; written within seconds, and dropped if the node is unknown."""
    _check_enabled(request)
    body = await request.process_body(request.decode, UpdateBody)
    check_datacenter(request.query, request.config.datacenter)
    if not (request.query.get("dc") or request.query.get("datacenter")):
        select_datacenter(request, body.datacenter)
    if body.coord is None:
        raise bad_request("the body needs a Coord")  # Consul 1.8 drops the connection
    sent = body.coord
    coord = Coordinate(sent.vec or (), sent.error, sent.adjustment, sent.height)
    await request.server.update_coordinate(
        NodeCoordinate(node=body.node, segment=body.segment, coord=coord)
    )
    return Reply()


def _check_enabled(request: Request) -> None:
    if request.config.disable_coordinates:
        raise StatusError(401, "network coordinates are turned off by disable_coordinates")
