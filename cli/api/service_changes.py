"""Sends a change of tags and metadata to the local agent, or for another node to the catalog."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from lictor.client.core.records import TagsAndMeta
from lictor.client.errors import AgentError, NotFound, parsing_response
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import ErrorCode
from lictor.registry.compat.url import path_problem


def change_service(
    agent: HTTPClient, id_: str, change: Mapping[str, object], *, node: str
) -> tuple[TagsAndMeta, str]:
    """Apply ``change``; return the result, and the instance's node unless it is the agent's.

    Without ``node``, an ID that the agent lacks is looked up in the catalog.

    Raises:
        AgentError: the change is refused, or the ID is unknown or on several nodes.
    """
    if not node:
        try:
            return _put(agent, "agent", id_, change, {}), ""
        except NotFound as error:
            if error.code is not ErrorCode.UNKNOWN_SERVICE:
                raise
        node = _find_node(agent, id_)
    return _put(agent, "catalog", id_, change, {"node": node}), node


def _put(
    agent: HTTPClient, owner: str, id_: str, change: Mapping[str, object], query: dict[str, str]
) -> TagsAndMeta:
    if path_problem(id_):
        id_, query = "(rest)", query | {"path-rest": id_}
    return agent.put(f"/v1/lictor/{owner}/service/{id_}", query, body=change).decode(TagsAndMeta)


def _find_node(agent: HTTPClient, id_: str) -> str:
    # a filter's string takes Go's escapes, except the one of a quote
    literal = "".join(char if char.isalnum() else f"\\U{ord(char):08x}" for char in id_)
    query = {"filter": f'ServiceID == "{literal}"'}
    nodes: set[str] = set()
    for name in agent.get("/v1/catalog/services", query).decode(dict[str, Any]):
        instances = agent.get(f"/v1/catalog/service/{name}", query).decode(list[dict[str, Any]])
        with parsing_response():
            nodes.update(instance["Node"] for instance in instances)
    if not nodes:
        raise AgentError(
            "neither this agent nor the catalog shows an instance with this ID; -id takes an "
            "instance's ID, and a token without node:read also needs -node"
        )
    if len(nodes) > 1:
        names = ", ".join(sorted(nodes))
        raise AgentError(f"this ID is on several nodes; choose one of {names} with -node")
    return nodes.pop()
