"""Which requests wait for one of a client's limited connections. Pure."""

from __future__ import annotations

from typing import Final

from lictor.client.errors import BadConnectionSettings, Unreachable

from .messages import Query

MAX_CONNECTIONS: Final = 16
"""Consul's agents accept 200 connections from all programs of a host together."""
RENEWALS: Final = ("/v1/session/renew/", "/v1/agent/check/pass/", "/v1/agent/check/update/")


def is_pooled(method: str, path: str, query: Query | None) -> bool:
    """A blocking query would hold up the others, and a late renewal loses a lock or an instance."""
    if method == "GET":
        return not (query and (query.get("index") or query.get("hash")))
    return not path.startswith(RENEWALS)


def pool_size(max_connections: int) -> int:
    """``max_connections``. Raises BadConnectionSettings."""
    if type(max_connections) is not int or max_connections < 1:
        raise BadConnectionSettings(
            f"max_connections must be a whole number of at least 1: {max_connections!r}"
        )
    return max_connections


def pool_timeout(where: str, size: int) -> Unreachable:
    """The error of a request that spent all its time in the queue."""
    reason = f"timed out behind this client's other requests (max_connections={size})"
    return Unreachable(f"{where}: {reason}", sent=False)
