"""The endpoint for readiness probes."""

from __future__ import annotations

from lictor.registry.http.routing.outcomes import TEXT, Reply, Text
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable

route = RouteTable("lictor", since="lictor")


@route(
    "GET",
    "/v1/lictor/ready",
    acl="public",
    namespaced=False,
    rate_limited=False,
    errors={503: Text},
)
def read_readiness(request: Request) -> Reply[Text]:
    """Check whether this agent is ready: 200 if it is, or else 503 with the reason.

    A server is ready when it votes, has caught up, and is known at its present address. One server
    may be stopped when all are ready. A client agent is ready when the other agents have it as
    alive, and it reaches a server that has a leader. No agent is ready while the leader cannot
    commit writes. The agent answers from what it already knows.
    """
    reason = request.agent.unready()
    if reason:
        return Reply(503, f"not ready: {reason}".encode(), TEXT)
    return Reply(200, b"ready", TEXT)
