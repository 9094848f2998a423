"""``/v1/lictor/rotation``: the rotations of the gossip key and the agent CA."""

from __future__ import annotations

from lictor.registry.http.api.hosts.records import as_conflict
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.operator.hosts import ReadRotation, StartRotation
from lictor.registry.model.records import Record
from lictor.registry.model.rotation import RotationProgress

route = RouteTable("lictor", since="lictor", forward="all")


class RotationBody(Record, frozen=True, kw_only=True):
    """The rotation to start."""

    secret: str = ""
    """Required. ``gossip-key``, which also needs ``keyring:write``, or ``agent-ca``, which also
    needs ``acl:write``."""
    force: bool = False
    """Go on without the hosts that cannot confirm a step."""


@route("GET", "/v1/lictor/rotation", acl="operator:read")
async def read_rotation(request: Request) -> Reply[RotationProgress]:
    """Read the rotation in progress, and the hosts that it waits for."""
    check_datacenter(request.query, request.config.datacenter)
    return Reply.of(await request.server.operate(ReadRotation()))


@route("PUT", "/v1/lictor/rotation", acl="operator:write", body=RotationBody, reword=as_conflict)
async def start_rotation(request: Request) -> Reply[RotationProgress]:
    """Start to rotate the gossip key or the agent CA, unless that rotation is in progress."""
    check_datacenter(request.query, request.config.datacenter)
    body = await request.process_body(request.decode, RotationBody)
    match body.secret:
        case "gossip-key" | "agent-ca" as secret:
            start = StartRotation(secret, body.force, request.origin)
            return Reply.of(await request.server.operate(start))
        case _:
            raise bad_request('Secret must be "gossip-key" or "agent-ca"')
