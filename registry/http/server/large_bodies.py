"""Requests with a large body: queued by caller, authorized, then decoded off the event loop.

A small request is decoded before its token is checked, as in Consul. A large one is denied without
decoding if no body could make its token sufficient.

A synchronous handler then runs in a worker thread, so it must only translate the request and not
read the state. A coroutine handler decodes with ``Request.process_body``.
"""

from __future__ import annotations

from collections.abc import Awaitable
from inspect import iscoroutinefunction
from typing import Final, get_args

import msgspec

from lictor.registry.acl.authorizer import Authorizer, Resource
from lictor.registry.acl.permissions import DENIED
from lictor.registry.backend.interface import Reader
from lictor.registry.errors import PermissionDenied
from lictor.registry.http.routing.acl_precedence import ACL_PERMISSIONS
from lictor.registry.http.routing.outcomes import Outcome
from lictor.registry.http.routing.request import LARGE_BODY, Request
from lictor.registry.http.routing.routes import Handler, Route
from lictor.registry.limits.workers import write_weight
from lictor.registry.model.questions.acl import ReadRights
from lictor.registry.queries.suspension import is_migration_operator

VALUE_LIMIT: Final = "kv_max_value_size"
"""The body limit of the routes whose body is a KV value, which is never decoded."""

BYTES_PER_UNIT: Final = 8

SMALL_BODY: Final = 1024
"""Bytes up to which a request is handled at once, however busy the loop is."""


def weight_of(route: Route, body: bytes) -> int:
    """The weight of a request among the large writes; 0 if it is not one."""
    return write_weight(len(body), is_value=route.body_limit == VALUE_LIMIT)


def later_units(route: Route, body: bytes) -> int:
    """An estimate of the decoding that a coroutine handler will do on the loop."""
    is_deferred = len(body) <= LARGE_BODY and iscoroutinefunction(route.handler)
    return len(body) // BYTES_PER_UNIT if is_deferred else 0


def is_large(route: Route, body: bytes) -> bool:
    """Whether ``body`` is too large to decode on the loop."""
    return len(body) > LARGE_BODY and route.body_limit != VALUE_LIMIT


def may_be_allowed(route: Route, authorizer: Authorizer) -> bool:
    """Whether ``authorizer`` could allow a request to ``route``, with the right body."""
    if route.acl in ACL_PERMISSIONS:
        access = ACL_PERMISSIONS[route.acl]
        return authorizer.allows("acl", "", access) or is_migration_operator(authorizer)
    if not route.acl.endswith(":write") or route.acl_optional:
        return True
    # the body decides which resource: a registration may be of a node or of a service
    return any(authorizer.allows_any(resource, "write") for resource in get_args(Resource))


async def handled(handler: Handler, request: Request) -> Outcome:
    """Authorize ``request``, then run ``handler``.

    Raises:
        PermissionDenied: the token is unknown, or insufficient for any body.
    """
    route = request.route
    if request.context.tokens is not None and route.acl and not await _may_pass(route, request):
        raise PermissionDenied(DENIED)
    if iscoroutinefunction(route.handler):
        outcome = handler(request)
    else:
        outcome = await request.offload(handler, request)
    return await outcome if isinstance(outcome, Awaitable) else outcome


async def _may_pass(route: Route, request: Request) -> bool:
    if route.local_acl:
        return may_be_allowed(route, request.authorizer)
    if route.forward == "body" and (there := await _named_servers(request)) is not None:
        return may_be_allowed(route, await _authorizer(there))
    if route.acl_optional or may_be_allowed(route, await _authorizer(request.server)):
        return True
    config = request.config
    if not route.in_primary or config.current_primary in {"", config.datacenter}:
        return False
    primary = request.server.for_datacenter(config.current_primary)
    return primary is not None and may_be_allowed(route, await _authorizer(primary))


class _Destination(msgspec.Struct):
    """The datacenter in a body, in its two usual spellings. Decoding skips all other fields."""

    name: str | None = msgspec.field(name="Datacenter", default=None)
    datacenter: str | None = None


async def _named_servers(request: Request) -> Reader | None:
    """The servers of the datacenter that the body names, if that is another one."""
    try:
        found = await request.offload(msgspec.json.Decoder(_Destination).decode, request.body)
    except ValueError, RecursionError:
        return None  # the handler reports it
    name = found.name or found.datacenter
    if not name or name == request.config.datacenter:
        return None
    return request.server.for_datacenter(name)


async def _authorizer(servers: Reader) -> Authorizer:
    authorizer: Authorizer = (await servers.read(ReadRights())).value.authorizer
    return authorizer
