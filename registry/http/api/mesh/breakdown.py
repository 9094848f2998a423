"""``/v1/lictor/traffic/subsets`` and ``/routes``: the traffic of services in more detail."""

from __future__ import annotations

from lictor.connect.traffic.breakdown import Breakdown, Dimension
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import FILTERED
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.operator.mesh import ReadTrafficRows, TrafficRows

route = RouteTable(
    "lictor",
    {"service": ("string", "Only the rows of this service.")},
    since="lictor",
    forward="reads",
)


@route("GET", "/v1/lictor/traffic/subsets", acl="service:read", query=("service",))
async def read_traffic_by_subset(request: Request) -> Reply[Breakdown]:
    """Read rate, success and latency of each subset over the last minute."""
    return await _read(request, "subset")


@route("GET", "/v1/lictor/traffic/routes", acl="service:read", query=("service",))
async def read_traffic_by_route(request: Request) -> Reply[Breakdown]:
    """Read rate, success and latency of each route over the last minute."""
    return await _read(request, "route")


async def _read(request: Request, by: Dimension) -> Reply[Breakdown]:
    check_datacenter(request.query, request.config.datacenter)
    service = request.query.get("service")
    found: TrafficRows = await request.server.operate(ReadTrafficRows(by, service))
    body = Breakdown(
        window=found.window,
        truncated=bool(found.truncated),
        uncounted=len({source for source, _ in found.uncounted}),
        rows=found.rows,
        epoch="" if found.hidden == "all" else found.epoch,
    )
    is_partial = found.hidden and not service
    return Reply.of(
        body, headers={**FILTERED, "X-Lictor-Hidden": found.hidden} if is_partial else {}
    )
