"""``/v1/lictor/federation/promote``: make a secondary datacenter the primary."""

from __future__ import annotations

from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.operator.federation import Promote
from lictor.registry.model.promotion import PromotionResult

route = RouteTable(
    "lictor",
    {"force": ("flag", "Promote although the primary answers, or records would be lost.")},
    since="lictor",
    forward="all",
    namespaced=False,
)


@route("PUT", "/v1/lictor/federation/promote", acl="acl:write,operator:write", query=("force",))
async def promote_datacenter(request: Request) -> Reply[PromotionResult]:
    """Make this datacenter the primary, whatever ``primary_datacenter`` says."""
    check_datacenter(request.query, request.config.datacenter)
    is_forced = request.is_on("force")
    return Reply.of(await request.server.operate(Promote(is_forced, request.origin)))
