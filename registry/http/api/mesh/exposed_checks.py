"""``/v1/lictor/exposed-checks``: the listeners through which the agent runs a service's checks."""

from __future__ import annotations

from lictor.connect.discovery.config_entries import GLOBAL
from lictor.registry.agent.mesh.exposed_checks import ExposedPaths
from lictor.registry.http.api.agent import acl as agent_acl
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.questions.mesh import ReadConfigEntry

route = RouteTable("lictor")


@route(
    "GET",
    "/v1/lictor/exposed-checks/{proxy}",
    acl="service:write",
    local_acl=True,
    namespaced=False,
    since="lictor",
)
async def read_exposed_checks(request: Request) -> Reply[ExposedPaths]:
    """List the check paths that a local proxy must expose, by its registration and the defaults."""
    agent_acl.require_known(request, request.rest)
    proxy = (await request.agent.service(request.rest)).proxy
    service = proxy.destination_service_name if proxy else ""
    request.require("service", service, "write")
    entries = [
        (await request.server.read(ReadConfigEntry(kind, name))).value
        for kind, name in (("service-defaults", service), ("proxy-defaults", GLOBAL))
    ]
    central = any(entry is not None and entry.expose.checks for entry in entries)
    return Reply.of(request.agent.exposed_checks(request.rest, central=central))
