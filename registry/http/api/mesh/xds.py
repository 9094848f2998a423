"""``/v1/lictor/xds``: the Envoys and gRPC clients that this agent configures."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypedDict

from lictor.connect.traffic.telemetry import StreamStatus
from lictor.registry.agent.facade import AgentFacade
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.response import FILTERED
from lictor.registry.http.routing.routes import RouteTable

route = RouteTable("lictor")


def xds_self(agent: AgentFacade) -> dict[str, Any] | None:
    """``xDS`` of ``/v1/agent/self``; ``None`` if it is not served. A port that is off is -1."""
    if agent.xds is None:
        return None
    plain, tls = (agent.debug_config()[name] for name in ("GRPCPort", "GRPCTLSPort"))
    return {
        "SupportedProxies": {"envoy": list(agent.xds.envoy_versions)},
        "Port": tls if tls > 0 else plain,
        "Ports": {"Plaintext": plain, "TLS": tls},
    }


class GRPCPorts(TypedDict):
    """The ports on which an agent serves xDS."""

    Plaintext: int
    """The port without TLS, or -1."""
    TLS: int
    """The port with TLS, or -1."""


@route("GET", "/v1/lictor/xds/ports", acl="public", namespaced=False, since="lictor")
def read_xds_ports(request: Request) -> Reply[GRPCPorts]:
    """Read this agent's gRPC ports, which a proxy needs before it can connect."""
    served = xds_self(request.agent)
    return Reply.of(served["Ports"] if served else {"Plaintext": -1, "TLS": -1})


@route("GET", "/v1/lictor/xds", acl="agent:read", local_acl=True, namespaced=False, since="lictor")
def list_xds_streams(request: Request) -> Reply[Sequence[StreamStatus]]:
    """List this agent's xDS streams, with the resources that each accepted or rejected.

    A rejection may quote configuration, so ``agent:read`` or ``service:write`` is needed.
    """
    allows, xds = request.authorizer.allows, request.agent.xds
    streams = xds.streams() if xds is not None else []
    if allows("agent", request.config.node_name, "read"):
        return Reply.of(streams)
    own = [one for one in streams if one.service and allows("service", one.service, "write")]
    sees_all = request.authorizer.allows_all("service", "", "write")
    return Reply.of(own, headers={} if sees_all else FILTERED)
