"""Writes to a service of the local agent, whatever characters its ID has."""

from __future__ import annotations

from http import HTTPStatus

from lictor.client.errors import AgentError, Refused
from lictor.client.http.blocking import HTTPClient
from lictor.client.http.messages import Query
from lictor.registry.compat.url import path_problem

PATH_REFUSALS = (HTTPStatus.MOVED_PERMANENTLY, HTTPStatus.BAD_REQUEST)


def put_service(agent: HTTPClient, action: str, id_: str, query: Query | None = None) -> None:
    """Send ``PUT /v1/agent/service/ACTION/ID`` to the local agent.

    An ID that a URL's path cannot hold is sent in the query parameter ``path-rest`` instead.

    Raises:
        AgentError: the agent refuses, or cannot be reached.
    """
    base = f"/v1/agent/service/{action}/"
    try:
        agent.put(base + id_, query)
    except Refused as refused:
        problem = path_problem(id_)
        if not problem or refused.status not in PATH_REFUSALS:
            raise
        named = {"path-rest": id_}
        try:
            agent.get("/v1/agent/service/(rest)", named)  # Consul would ignore the parameter
        except Refused as unknown:
            is_missing = unknown.status == HTTPStatus.NOT_FOUND
            reason = "the agent finds no service with this ID" if is_missing else str(unknown)
            raise AgentError(f"the ID has {problem}, and {reason}") from unknown
        agent.put(f"{base}(rest)", {**(query or {}), **named})
