"""``/v1/lictor/flows``: service-to-service traffic in the mesh, as reported by proxies."""

from __future__ import annotations

from typing import Final

from lictor.connect.intentions.flows import Flow
from lictor.registry.filter import FLOW_FIELDS
from lictor.registry.http.api.lists import by
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.pagination import Listing
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import BLOCKING, NOT_AUDITED
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits import input_limits
from lictor.registry.model.questions.mesh import ListFlows

MAX_REPORT: Final = input_limits.FLOWS.maximum

route = RouteTable("lictor", since="lictor")


_FLOWS: Final = Listing(
    by("Source", "Destination", "Protocol", "Method", "Path", "Allowed"), FLOW_FIELDS
)


@route(
    "GET",
    "/v1/lictor/flows",
    acl="intentions:read",
    reads=BLOCKING,
    query=("source", "destination"),
    listing=_FLOWS,
)
def list_flows(request: Request) -> ListFlows:
    """List observed flows between services, with their counts and authorization decisions."""
    return ListFlows(request.query.get("source"), request.query.get("destination"))


@route("PUT", "/v1/lictor/flows", acl="service:write", audit=NOT_AUDITED, body=list[Flow])
async def report_flows(request: Request) -> Reply[bool]:
    """Report a proxy's flow counts; they are written within seconds."""
    flows = await request.process_body(request.decode, tuple[Flow, ...])
    if len(flows) > MAX_REPORT:
        raise bad_request(f"{len(flows)} flows in one report, the limit is {MAX_REPORT}")
    await request.server.report(flows)
    return Reply.of(True)  # noqa: FBT003 - the value is the answer
