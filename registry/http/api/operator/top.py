"""``/v1/lictor/top``: the costliest callers."""

from __future__ import annotations

from typing import Final, TypedDict

from lictor.registry.backend.caller_report import costliest
from lictor.registry.compat.url import BadNumber
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.options import check_datacenter
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.limits.callers import MAX_ROWS
from lictor.registry.model.operator.agents import AgentCallers, ReadCallers

DEFAULT_ROWS: Final = 20

route = RouteTable(
    "lictor",
    {"rows": ("integer", f"Callers per agent: {DEFAULT_ROWS} by default, {MAX_ROWS} at most.")},
    since="lictor",
    forward="all",
)


class Top(TypedDict):
    """A report of each server, then one of the client agent that was asked."""

    Agents: list[AgentCallers]
    """A report of each server, then one of the client agent that was asked."""


@route("GET", "/v1/lictor/top", acl="operator:read", query=("rows",), rate_limited=False)
async def read_top(request: Request) -> Reply[Top]:
    """List the costliest callers of the last minute, at every server and at this agent."""
    config, context = request.config, request.context
    try:
        limit = request.number("rows") if "rows" in request.query else DEFAULT_ROWS
    except BadNumber:
        limit = 0
    if not 1 <= limit <= MAX_ROWS:
        raise bad_request(f"rows must be a number from 1 to {MAX_ROWS}")
    check_datacenter(request.query, config.datacenter)
    agents: list[AgentCallers] = await request.server.operate(ReadCallers(limit))
    if not config.server and not context.is_remote:
        agents.append(costliest(context.workers.callers, limit, config.node_name))
    return Reply.of({"Agents": agents})
