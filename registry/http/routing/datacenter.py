"""Cross-datacenter requests (``?dc=``): the handler runs here, against a remote backend.

Forwarding is transparent to handlers. If there is no path to the datacenter, the handler gets the
local backend and rejects the request.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from msgspec import structs

from lictor.registry.compat.url import Query
from lictor.registry.errors import Refused, RegistryError

from .request import ServerContext
from .routes import Route

FORWARDED: Final = frozenset(
    {
        "catalog",
        "coordinate",
        "event",
        "health",
        "intentions",
        "kv",
        "operator",
        "query",
        "session",
        "snapshot",
        "status",
        "txn",
    }
)
"""API groups whose requests can be forwarded to another datacenter."""

READS_FORWARDED: Final = frozenset({"acl", "config", "connect", "discovery-chain", "internal"})
"""API groups of which only reads are forwarded. Source: observed for ``config``."""

LOCAL: Final = frozenset(
    {
        "/v1/catalog/datacenters",
        "/v1/catalog/deregister",
        "/v1/catalog/register",
        "/v1/coordinate/datacenters",
        "/v1/event/list",
    }
)
"""Routes in those groups that ignore ``?dc``, as in Consul."""

LOCAL_PREFIXES: Final = (
    "/v1/agent/connect/ca/leaf/",
    "/v1/internal/federation-state",
    "/v1/internal/ui/metrics-proxy/",
)
"""Prefixes of the routes that concern this agent or all datacenters."""

RPC_GROUPS: Final = (FORWARDED | READS_FORWARDED) - {"connect", "event", "snapshot"}
"""API groups that a Consul client agent forwards by RPC, so that errors get the RPC prefix.

Snapshots use a separate stream there, which returns errors without the prefix.
"""

RPC_ERROR_PREFIX: Final = "rpc error making call: "
"""A client agent's prefix for an error from a server. Source: observed."""


def refusal(error: RegistryError, route: Route) -> RegistryError:
    """``error`` as a client agent reports it: prefixed, even if it was detected before the RPC."""
    text = str(error)
    if (
        not isinstance(error, Refused)
        or route.group.name not in RPC_GROUPS
        or text.startswith(RPC_ERROR_PREFIX)
    ):
        return error
    return type(error)(RPC_ERROR_PREFIX + text)


def context_for(context: ServerContext, route: Route, query: Query) -> ServerContext:
    """The context for a request to ``route``: ``context``, or a copy with a remote backend."""
    wanted = query.get("dc") or query.get("datacenter")
    if not wanted or wanted == context.config.datacenter:
        return context
    if route.path in LOCAL or not _is_forwardable(route):
        return context
    server = context.server.for_datacenter(wanted)
    if server is None:
        return context
    config = structs.replace(context.config, datacenter=wanted)
    return replace(context, config=config, server=server, is_remote=True)


def _is_forwardable(route: Route) -> bool:
    """Whether a request to ``route`` can be forwarded to another datacenter."""
    if route.group.name in READS_FORWARDED:
        return (route.blocking or route.method == "GET") and not route.path.startswith(
            LOCAL_PREFIXES
        )
    return route.group.name in FORWARDED
