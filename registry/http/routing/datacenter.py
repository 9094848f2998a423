"""Cross-datacenter requests (``?dc=``): the handler runs here, against a remote backend.

Forwarding is transparent to handlers. If there is no path to the datacenter, the handler gets the
local backend and rejects the request. A handler whose body names the datacenter calls
:func:`select_datacenter`.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from msgspec import structs

from lictor import phrases
from lictor.registry.compat.url import Query
from lictor.registry.errors import Refused, RegistryError

from .options import UnknownDatacenter
from .request import Request, ServerContext
from .routes import Route

RPC_ERROR_PREFIX: Final = phrases.RPC_CALL_FAILED
"""A client agent's prefix for an error from a server. Source: observed."""


def refusal(error: RegistryError, route: Route) -> RegistryError:
    """``error`` as a client agent reports it: prefixed, even if it was detected before the RPC."""
    text = str(error)
    needs_prefix = isinstance(error, Refused) and route.quirks.rpc_prefix
    if not needs_prefix or text.startswith(RPC_ERROR_PREFIX):
        return error
    return error.reworded(RPC_ERROR_PREFIX + text)


def context_for(context: ServerContext, route: Route, query: Query) -> ServerContext:
    """The context for a request to ``route``: ``context``, or a copy with a remote backend."""
    requested = query.get("dc") or query.get("datacenter")
    if not requested or requested == context.config.datacenter or not route.is_forwarded:
        return context
    return _remote(context, requested) or context


def select_datacenter(request: Request, requested: str) -> None:
    """Send the rest of ``request`` to the datacenter that its body names, if it names one.

    Raises:
        UnknownDatacenter: there is no path to it.
    """
    if requested and requested != request.config.datacenter:
        there = _remote(request.context, requested)
        if there is None:
            raise UnknownDatacenter(phrases.NO_PATH)
        request.context = there


def _remote(context: ServerContext, requested: str) -> ServerContext | None:
    server = context.server.for_datacenter(requested)
    if server is None:
        return None
    config = structs.replace(context.config, datacenter=requested)
    return replace(context, config=config, server=server, is_remote=True)
