"""``/v1/lictor/operator/format``: the format of the cluster's data, and its hold."""

from __future__ import annotations

from lictor.connect.records import Record
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import AUDIT_DENIED
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.format_hold import FormatStatus
from lictor.registry.model.operator.cluster import ChangeFormat, ReadFormat

route = RouteTable("lictor", since="lictor", forward="all")


class FormatBody(Record, frozen=True):
    """A change of the hold. At least one field must be set."""

    hold: bool | None = None
    """`true` holds the present format. `false` raises it, and lets every later upgrade raise it."""
    release: bool = False
    """Raise a held format to that of the servers, and hold it there. This cannot be undone."""


@route("GET", "/v1/lictor/operator/format", acl="operator:read")
async def read_format(request: Request) -> Reply[FormatStatus]:
    """Read the format of the cluster's data, and whether it is held."""
    check_datacenter(request.query, request.config.datacenter)
    return Reply.of(await request.server.operate(ReadFormat()))


@route(
    "PUT", "/v1/lictor/operator/format", acl="operator:write", audit=AUDIT_DENIED, body=FormatBody
)
async def change_format(request: Request) -> Reply[FormatStatus]:
    """Hold the format so that an upgrade can be undone, or lift the hold."""
    check_datacenter(request.query, request.config.datacenter)
    body = await request.process_body(request.decode, FormatBody)
    change = ChangeFormat(body.hold, body.release, request.origin)
    return Reply.of(await request.server.operate(change))
