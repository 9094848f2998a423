"""The endpoints for Lictor's own version."""

from __future__ import annotations

from typing import TypedDict

from lictor import __version__
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.host_api import Releases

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
)
def list_releases(request: Request) -> Reply[Releases]:
    """Read the release of Lictor on each member of this agent's datacenter, by node name."""
    request.require("operator", "", "read")
    nodes = dict(sorted(request.agent.releases().items()))
    return Reply.of(Releases(datacenter=request.config.datacenter, nodes=nodes))
