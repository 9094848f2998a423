"""Asks a datacenter for its name, and with which others it shares config entries."""

from __future__ import annotations

from http import HTTPStatus
from typing import Final

from lictor.client.errors import Refused
from lictor.client.http.blocking import HTTPClient
from lictor.error_codes import ErrorCode
from lictor.registry.model.apply import ItemClaims

CLAIMS: Final = "/v1/lictor/apply/claims"


class Claims(ItemClaims, frozen=True, kw_only=True):
    """The response of that route. Any token may ask it about no items."""

    datacenter: str = ""
    primary_datacenter: str = ""


def probe_federation(agent: HTTPClient) -> Claims | None:
    """A datacenter's place in its federation; ``None`` if the agent or the server is too old."""
    try:
        return agent.post(CLAIMS, body={}).decode(Claims)
    except Refused as error:
        if error.status == HTTPStatus.NOT_FOUND or error.code is ErrorCode.OLDER_SERVER:
            return None
        raise
