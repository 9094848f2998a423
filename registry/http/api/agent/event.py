"""``/v1/event``: user events, broadcast to every agent by gossip."""

from __future__ import annotations

from typing import Final

from lictor.registry.agent.user_events import (
    PREFIX,
    EventResponse,
    UserEvent,
    check_filters,
    encode,
    index_of,
    shown,
)
from lictor.registry.http.api.lists import by, records
from lictor.registry.http.routing.options import check_datacenter, waiting
from lictor.registry.http.routing.outcomes import Reply
from lictor.registry.http.routing.request import ACL_INTERVAL, Request
from lictor.registry.http.routing.route_options import HANDLER_BLOCKS
from lictor.registry.http.routing.routes import RouteTable
from lictor.runtime.interfaces import uuid4

from . import acl as agent_acl

MAX_PAYLOAD: Final = 300
"""Bytes. Source: Consul."""

route = RouteTable(
    "event",
    {
        "node": ("string", "Only agents whose node name matches this regular expression."),
        "service": ("string", "Only agents with a service that matches this regular expression."),
        "tag": ("string", "With `service`: a regular expression that one of its tags must match."),
        "name": ("string", "Only events with this name."),
    },
    local_acl=True,
    namespaced=False,
    forward="all",
)


@route(
    "PUT", "/v1/event/fire/{name}", acl="event:write", query=("node", "service", "tag"), body=bytes
)
async def fire(request: Request) -> Reply[EventResponse]:
    """Fire a user event at all agents, or those matching ``?node``, ``?service`` and ``?tag``."""
    request.limit_body(MAX_PAYLOAD)
    query = request.query
    event = UserEvent(
        id=uuid4(request.context.runtime.rng),
        name=request.required("the path must end in the event's name"),
        # a body of unknown length is ignored, as in Consul
        payload=(request.body or None) if "Content-Length" in request.headers else None,
        node_filter=query.get("node"),
        service_filter=query.get("service"),
        tag_filter=query.get("tag"),
    )
    check_filters(event)
    check_datacenter(query, request.config.datacenter)
    request.require("event", event.name, "write")
    if request.context.is_remote:
        await request.server.fire(f"{PREFIX}{event.name}", encode(event))
    else:
        await request.agent.fire(event)
    return Reply.of(shown(event))


_EVENTS: Final = records(
    by("LTime", "ID"),
    EventResponse,
    "ID",
    "Name",
    "NodeFilter",
    "ServiceFilter",
    "TagFilter",
    "LTime",
)


@route(
    "GET",
    "/v1/event/list",
    acl="event:read",
    reads=HANDLER_BLOCKS,
    query=("name", "dc"),
    listing=_EVENTS,
    forward="none",
)
async def list_events(request: Request) -> Reply[list[EventResponse]]:
    """List the recent events that matched this agent, optionally by ``?name``."""
    wait, index = waiting(request.query)
    name = request.query.get("name")
    clock = request.context.runtime.clock
    longest = request.config.max_query_time
    until = clock.now() + (min(wait, longest) if wait > 0 else longest)
    events, last = await request.agent.events(name)
    while True:
        readable = agent_acl.events(request, events)
        newest = index_of(readable[-1]) if readable else 1  # clients look for this event
        if newest != index or (left := until - clock.now()) <= 0:
            break
        events, last = await request.agent.events(name, index=last, wait=min(left, ACL_INTERVAL))
        await request.resolve_token(request.secret)
    seen = list(map(shown, readable))
    filtered = agent_acl.filtered_header(request, events, seen)
    return Reply.of(seen, headers={"X-Consul-Index": str(newest), **filtered})
