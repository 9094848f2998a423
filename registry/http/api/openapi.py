"""``/v1/lictor/openapi.json``: serves the OpenAPI document."""

from __future__ import annotations

from collections.abc import Mapping

from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable

route = RouteTable("lictor")


@route("GET", "/v1/lictor/openapi.json", acl="public", namespaced=False, since="lictor")
async def read_openapi(request: Request) -> Reply[Mapping[str, object]]:
    """Read the OpenAPI document of this API."""
    return Reply.of(await request.offload(request.context.openapi))
