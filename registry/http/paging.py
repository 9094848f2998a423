"""Long lists in parts: ``?limit`` and ``?after``, which Consul lacks. Pure.

A part ends with the header ``X-Lictor-Next`` while there is more; its value is the next ``after``.
It names the last item of the part, not a place, so that what comes and goes meanwhile shifts
nothing. Without these parameters an answer is Consul's, byte for byte.
"""

from __future__ import annotations

import base64
import binascii
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any, Final, TypeAlias

import msgspec

from .errors import bad_request
from .gourl import BadNumber, Query, parse_uint
from .outcomes import JSON, Reply

NEXT: Final = "X-Lictor-Next"

MAX_LIMIT: Final = 2**31
"""More than any list has, and less than any codec takes."""

Key: TypeAlias = tuple[str, ...]


class Part(msgspec.Struct, frozen=True):
    """Which items of a list are wanted."""

    limit: int
    """How many at most; 0 for all."""
    after: Key | None


PAGES: Final[Mapping[str, tuple[str, ...]]] = {
    "/v1/kv/{key}": ("Key",),
    "/v1/catalog/datacenters": (),
    "/v1/catalog/nodes": ("Node",),
    "/v1/catalog/services": (),
    "/v1/catalog/service/{service}": ("Node", "ServiceID"),
    "/v1/catalog/connect/{service}": ("Node", "ServiceID"),
    "/v1/health/node/{node}": ("Node", "CheckID"),
    "/v1/health/checks/{service}": ("Node", "CheckID"),
    "/v1/health/state/{state}": ("Node", "CheckID"),
    "/v1/health/service/{service}": ("Node.Node", "Service.ID"),
    "/v1/health/connect/{service}": ("Node.Node", "Service.ID"),
    "/v1/health/ingress/{service}": ("Node.Node", "Service.ID"),
    "/v1/agent/members": ("Name",),
    "/v1/agent/services": (),
    "/v1/agent/checks": (),
    "/v1/session/list": ("ID",),
    "/v1/session/node/{node}": ("ID",),
    "/v1/connect/intentions": (
        *("DestinationNS", "DestinationName"),
        *("SourceNS", "SourceName"),
    ),
    "/v1/query": ("ID",),
    "/v1/lictor/flows": (
        *("Source", "Destination", "Protocol"),
        *("Method", "Path", "Allowed"),
    ),
    "/v1/internal/ui/nodes": ("Node",),
    "/v1/internal/ui/services": ("Name",),
}
"""The lists, and which members name an item of each; none for maps and lists of texts."""

_list: Final = msgspec.json.Decoder(list[msgspec.Raw])
_map: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])
_item: Final = msgspec.json.Decoder()
_encode: Final = msgspec.json.encode


def wanted(query: Query) -> bool:
    """Whether a part is asked for."""
    return query.any("limit", "after")


def asked(query: Query) -> Part:
    """The part that ``query`` asks for.

    Raises:
        Stated: 400, a parameter cannot be read.
    """
    return Part(min(_limit(query), MAX_LIMIT), _after(query))


def part(reply: Reply, names: Sequence[str], query: Query) -> Reply:
    """The part of ``reply``, a list or a map in JSON, that ``query`` asks for.

    Raises:
        Stated: 400, a parameter cannot be read, or what it names is nowhere to be found.
    """
    if reply.status != 200 or reply.content_type != JSON or reply.body[:1] not in (b"[", b"{"):
        return reply
    limit = _limit(query)
    after = _after(query)
    if reply.body.startswith(b"{"):
        members = list(_map.decode(reply.body).items())
        keys: list[Key] = [(name,) for name, _ in members]
        begin, end = _span(keys, after, limit)
        body = _encode(dict(members[begin:end]))
    else:
        items = _list.decode(reply.body)
        keys = [_key(_item.decode(item), names) for item in items]
        begin, end = _span(keys, after, limit)
        body = _encode(items[begin:end])
    headers = dict(reply.headers)
    if begin < end < len(keys):
        headers[NEXT] = token(keys[end - 1])
    return Reply(reply.status, body, reply.content_type, headers)


def token(key: Key) -> str:
    """``key`` as it stands in a URL."""
    return base64.urlsafe_b64encode(_encode(key)).rstrip(b"=").decode()


def _limit(query: Query) -> int:
    """How many items at most; 0 for all."""
    text = query.get("limit")
    try:
        return parse_uint(text) if text else 0
    except BadNumber as error:
        raise bad_request("Invalid limit") from error


def _after(query: Query) -> Key | None:
    text = query.get("after")
    if not text:
        return None
    try:
        raw = base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
        return tuple(msgspec.json.decode(raw, type=list[str]))
    except (ValueError, binascii.Error, msgspec.DecodeError) as error:
        raise bad_request("Invalid after") from error


def _key(item: Any, names: Sequence[str]) -> Key:
    if isinstance(item, str):
        return (item,)
    return tuple(_member(item, name) for name in names)


def _member(item: Any, path: str) -> str:
    for name in path.split("."):
        item = item.get(name) if isinstance(item, dict) else None
    return str(item)


def _span(keys: list[Key], after: Key | None, limit: int) -> tuple[int, int]:
    """From where to where the part goes."""
    begin = 0 if after is None else _place(keys, after)
    return begin, min(begin + limit, len(keys)) if limit else len(keys)


def _place(keys: list[Key], after: Key) -> int:
    """The place behind ``after``: also where it has gone, if the order tells where it was.

    Raises:
        Stated: 400, it is gone, and the list is in no order of its names.
    """
    if after in keys:
        return keys.index(after) + 1
    for fold in (_same, _folded):
        ordered = [fold(key) for key in keys]
        if all(one <= other for one, other in pairwise(ordered)):
            return bisect_right(ordered, fold(after))
    raise bad_request("Invalid after: what it names is gone")


def _same(key: Key) -> Key:
    return key


def _folded(key: Key) -> Key:
    return tuple(text.lower() for text in key)
