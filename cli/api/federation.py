"""Asks a datacenter for its name, and with which others it shares config entries."""

from __future__ import annotations

from typing import Final

from lictor.client.errors import NotFound
from lictor.client.http.blocking import HTTPClient
from lictor.registry.model.apply import ItemClaims

CLAIMS: Final = "/v1/lictor/apply/claims"


class Claims(ItemClaims, frozen=True, kw_only=True):
    """The response of that route. Any token may ask it about no items."""

    datacenter: str = ""
    primary_datacenter: str = ""


def read_federation(agent: HTTPClient) -> Claims:
    """A datacenter's place in its federation. Raises AgentError."""
    return agent.post(CLAIMS, body={}).decode(Claims)


def probe_federation(agent: HTTPClient) -> Claims | None:
    """:func:`read_federation`; ``None`` if the agent is Consul's, which lacks the route."""
    try:
        return read_federation(agent)
    except NotFound:
        return None
