"""``/v1/lictor/quota``: the size of the state, and what fills it."""

from __future__ import annotations

from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.operator.cluster import ReadQuota
from lictor.registry.model.quota import QuotaStatus

route = RouteTable("lictor", since="lictor", forward="all")


@route("GET", "/v1/lictor/quota", acl="operator:read")
async def read_quota(request: Request) -> Reply[QuotaStatus]:
    """Read the size of the state, its quota and its largest owners."""
    check_datacenter(request.query, request.config.datacenter)
    return Reply.of(await request.server.operate(ReadQuota(with_owners=True)))
