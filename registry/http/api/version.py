"""The endpoint for Lictor's own version."""

from __future__ import annotations

from importlib.metadata import PackageNotFoundError, version
from typing import TypedDict

from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable

route = RouteTable("lictor")


def own_version() -> str:
    """Lictor's version; ``0`` when it runs from a checkout that was never installed."""
    try:
        return version("lictor")
    except PackageNotFoundError:
        return "0"


class Versions(TypedDict):
    """Lictor's version, and the Consul version that it reports."""

    Compatible: str
    Version: str


@route(
    "GET", "/v1/lictor/version", acl="public", namespaced=False, since="lictor", rate_limited=False
)
def read_version(request: Request) -> Reply[Versions]:
    """Read Lictor's version and the Consul version that it reports to clients."""
    return Reply.of({"Version": own_version(), "Compatible": request.config.version})
