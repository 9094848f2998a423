"""``/v1/operator/keyring``: the gossip encryption keys."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from lictor.registry.compat.url import parse_bool, quoted
from lictor.registry.http.api.lists import records
from lictor.registry.http.routing.errors import bad_request
from lictor.registry.http.routing.outcomes import Empty, Reply
from lictor.registry.http.routing.pagination import Key
from lictor.registry.http.routing.request import Request
from lictor.registry.http.routing.routes import RouteTable
from lictor.registry.model.operator.cluster import KeyringResponse
from lictor.registry.model.records import Record

MAX_RELAY: Final = 5
"""The most members that may relay a response."""

MAX_DIGITS: Final = 18
"""Longer numbers are out of any range."""

_WHOLE: Final = re.compile(r"[+-]?[0-9]+")

route = RouteTable(
    "keyring",
    {
        "relay-factor": ("integer", "The number of members that relay each response; at most 5."),
        "local-only": ("boolean", "Only this datacenter's gossip pools."),
    },
    local_acl=True,
    namespaced=False,
    rate_limited=False,
)


class KeyBody(Record, frozen=True, kw_only=True):
    """The key to install, use or remove."""

    key: str = ""
    """Required. A gossip key in base64, as ``lictor keygen`` prints it."""


def _wan_first(keyring: Any) -> Key:
    return ("" if keyring["WAN"] else "LAN", keyring["Datacenter"], keyring["Segment"])


@route(
    "GET",
    "/v1/operator/keyring",
    acl="keyring:read",
    query=("relay-factor", "local-only", "dc"),
    listing=records(_wan_first, KeyringResponse, "Datacenter", "WAN", "Segment", "NumNodes"),
)
async def list_keys(request: Request) -> Reply[Sequence[KeyringResponse]]:
    """List the keys of each gossip pool, and how many members have each."""
    request.require("keyring", "", "read")
    relay_factor = _relay_factor(request)
    local_only = _local_only(request)
    found = await request.agent.keys(
        local_only=local_only, relay_factor=relay_factor, token=request.secret
    )
    return Reply.of(found)


@route(
    "POST", "/v1/operator/keyring", acl="keyring:write", query=("relay-factor", "dc"), body=KeyBody
)
async def install_key(request: Request) -> Reply[Empty]:
    """Install a gossip key on every member."""
    return await _change(request, "install")


@route(
    "PUT", "/v1/operator/keyring", acl="keyring:write", query=("relay-factor", "dc"), body=KeyBody
)
async def use_key(request: Request) -> Reply[Empty]:
    """Make an installed key the primary key on every member."""
    return await _change(request, "use")


@route(
    "DELETE",
    "/v1/operator/keyring",
    acl="keyring:write",
    query=("relay-factor", "dc"),
    body=KeyBody,
)
async def remove_key(request: Request) -> Reply[Empty]:
    """Remove a gossip key from every member."""
    return await _change(request, "remove")


async def _change(request: Request, operation: str) -> Reply[Empty]:
    request.require("keyring", "", "write")
    body = await request.process_body(request.decode, KeyBody)
    relay_factor = _relay_factor(request)
    if _local_only(request):
        raise bad_request("a key changes in every datacenter; remove ?local-only")
    await request.agent.change_keys(
        operation, body.key, relay_factor=relay_factor, token=request.secret
    )
    return Reply()


def _relay_factor(request: Request) -> int:
    text = request.query.get("relay-factor")
    if not text:
        return 0
    if not _WHOLE.fullmatch(text) or len(text) > MAX_DIGITS or not 0 <= int(text) <= MAX_RELAY:
        raise bad_request(f"?relay-factor is {quoted(text)}; use a number from 0 to {MAX_RELAY}")
    return int(text)


def _local_only(request: Request) -> bool:
    text = request.query.get("local-only")
    if not text:
        return False
    parsed = parse_bool(text)
    if parsed is None:
        raise bad_request(f"?local-only is {quoted(text)}; use true or false")
    return parsed
