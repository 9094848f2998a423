"""``/v1/lictor/host``: the removal of a host."""

from __future__ import annotations

from typing import Final

from lictor.error_codes import ErrorCode
from lictor.registry.errors import RegistryError
from lictor.registry.http.routing.errors import StatusError
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.route_options import AUDIT_DENIED
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.operator.hosts import ExpelHost, HostRemoval

_CONFLICTS: Final = {
    ErrorCode.HOSTS_UNMANAGED,
    ErrorCode.QUORUM_NEEDED,
    ErrorCode.DATACENTER_UNREACHABLE,
}


route = RouteTable(
    "lictor",
    {
        "host-dc": ("string", "The host's datacenter; by default the agent's."),
        "force": ("flag", "Remove a server even if its datacenter does not answer."),
    },
    since="lictor",
    forward="all",
    namespaced=False,
    audit=AUDIT_DENIED,
    in_primary=True,
)


@route("DELETE", "/v1/lictor/host/{name}", acl="acl:write", query=("host-dc", "force"))
async def remove_host(request: Request) -> Reply[HostRemoval]:
    """End a host's connections, vote and tokens, and refuse its key; 409 if the quorum needs it."""
    check_datacenter(request.query, request.config.datacenter)
    request.defer_authorization("acl", "")
    removal = ExpelHost(
        request.required("Missing host name"),
        request.origin,
        datacenter=request.query.get("host-dc"),
        force=request.is_on("force"),
    )
    try:
        return Reply.of(await request.server.operate(removal))
    except RegistryError as error:
        if error.code in _CONFLICTS:
            raise StatusError(409, str(error), code=error.code) from error
        raise
