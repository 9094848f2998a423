"""The endpoints for Lictor's own version."""

from __future__ import annotations

from typing import TypedDict

from lictor import __version__
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.host_api import Releases
from lictor.registry.model.operator.agents import ListAgents

route = RouteTable("lictor")


class Versions(TypedDict):
    """Lictor's version, and the Consul version that it reports."""

    Compatible: str
    """The Consul version that the agent reports to clients."""
    Version: str
    """The release of Lictor that the agent runs."""


@route(
    "GET", "/v1/lictor/version", acl="public", namespaced=False, since="lictor", rate_limited=False
)
def read_version(request: Request) -> Reply[Versions]:
    """Read Lictor's version and the Consul version that it reports to clients."""
    return Reply.of({"Version": __version__, "Compatible": request.config.version})


@route(
    "GET",
    "/v1/lictor/releases",
    acl="operator:read",
    local_acl=True,
    namespaced=False,
    since="lictor",
    forward="reads",
)
async def list_releases(request: Request) -> Reply[Releases]:
    """Read the release of Lictor on each member of a datacenter, by node name.

    Of another datacenter, it has only the live agents for which the token has ``agent:read``.
    """
    request.require("operator", "", "read")
    if request.context.is_remote:
        agents = (await request.server.operate(ListAgents())).agents
        nodes = {each.node: each.release for each in agents}
        datacenter = request.query.get("dc") or request.query.get("datacenter") or ""
    else:
        nodes, datacenter = request.agent.releases(), request.config.datacenter
    return Reply.of(Releases(datacenter=datacenter, nodes=dict(sorted(nodes.items()))))
