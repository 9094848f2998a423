"""``/v1/lictor/acl/token-users``: the agents that depend on a token, before it is deleted."""

from __future__ import annotations

import asyncio
from typing import TypedDict

from lictor.registry.errors import RegistryError
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.agent_health import token_mark
from lictor.registry.model.operator.agents import Agents, ListAgents
from lictor.registry.model.questions.catalog import ChecksInState
from lictor.registry.model.records import CRITICAL, SERF_HEALTH

route = RouteTable("lictor", since="lictor", namespaced=False)


class TokenUsers(TypedDict):
    """Which agents use a token, according to their last reports."""

    Users: list[str]
    """Each as ``datacenter/node: use``."""
    Unknown: list[str]
    """The datacenters and agents that are down, or do not report their tokens."""


@route("GET", "/v1/lictor/acl/token-users", acl="acl:write", local_acl=True)
async def read_token_users(request: Request) -> Reply[TokenUsers]:
    """List the agents of all datacenters that use the request's token, as far as it may read."""
    request.require("acl", "", "write")
    names = sorted(area.datacenter for area in await request.server.areas())
    parts = await asyncio.gather(*(_in_datacenter(request, name) for name in names))
    return Reply.of(
        TokenUsers(
            Users=[each for part in parts for each in part["Users"]],
            Unknown=[each for part in parts for each in part["Unknown"]],
        )
    )


async def _in_datacenter(request: Request, name: str) -> TokenUsers:
    is_own = name == request.config.datacenter
    servers = request.server if is_own else request.server.for_datacenter(name)
    if servers is None:
        return TokenUsers(Users=[], Unknown=[name])
    try:
        live: Agents = await servers.operate(ListAgents())
        checks = (await servers.read(ChecksInState(CRITICAL))).value
    except RegistryError:
        if is_own:
            raise
        return TokenUsers(Users=[], Unknown=[name])
    mark = token_mark(request.secret)
    unknown = {check.node for check in checks if check.check_id == SERF_HEALTH}
    users = []
    for report in live.agents:
        if report.health is None or report.health.tokens is None:
            unknown.add(report.node)
        elif use := report.health.tokens.get(mark):
            users.append(f"{name}/{report.node}: {use}")
    return TokenUsers(Users=users, Unknown=[f"{name}/{node}" for node in sorted(unknown)])
