"""The mesh entry's ``RequestNormalization``, applied before a request is authorized.

Also the headers that are always dropped. Pure; shared by the proxies, the library for native
services and explanations.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple, TypeAlias

from msgspec.structs import replace

from lictor.connect.intentions.overrides import OVERRIDES
from lictor.connect.intentions.paths import Target, read

from .config_entries import RequestNormalization
from .route_header import ROUTE_HEADER

Headers: TypeAlias = tuple[tuple[str, str], ...]

XFCC: Final = "x-forwarded-client-cert"
SET_BY_PROXIES: Final = frozenset({XFCC, ROUTE_HEADER})
"""Removed from every request that is received."""

HOP_BY_HOP: Final = frozenset({
    "connection", "keep-alive", "proxy-connection", "proxy-authenticate", "proxy-authorization",
    "te", "transfer-encoding", "upgrade",
})  # fmt: skip
"""Source: RFC 9110, section 7.6.1."""

PROTECTED: Final = frozenset({"host", "content-length", "authorization", "cookie", XFCC})
"""Never dropped because ``Connection`` lists them: applications and framing depend on them."""

NOT_TRAILERS: Final = HOP_BY_HOP | PROTECTED | OVERRIDES | {"trailer"}
"""Dropped from trailers, since some applications merge those into the headers."""

_ESCAPED_SLASH: Final = re.compile("%2F|%5C", re.IGNORECASE)
_SLASHES: Final = re.compile("//+")


class Rejection(NamedTuple):
    """A request that is answered before it is authorized: 400, or 307 with a ``location``."""

    reason: str
    location: str = ""


def end_to_end(headers: Headers, hop_by_hop: frozenset[str] = HOP_BY_HOP) -> Headers:
    """``headers`` without the hop-by-hop ones."""
    left = [field for field in headers if field[0].lower() not in hop_by_hop]
    if len(left) == len(headers):
        return headers
    listed = ",".join(value for name, value in headers if name.lower() == "connection")
    if named := {each.strip(" \t") for each in listed.lower().split(",")} - PROTECTED - HOP_BY_HOP:
        left = [field for field in left if field[0].lower() not in named]
    return tuple(left)


def without_identity(headers: Headers) -> Headers:
    """``headers`` without a caller's own ``x-forwarded-client-cert`` and route, in any spelling."""
    return tuple(
        field for field in headers if field[0].lower().replace("_", "-") not in SET_BY_PROXIES
    )


def filter_headers(settings: RequestNormalization | None, headers: Headers) -> Headers:
    """``headers`` without those that ``settings`` drop."""
    if settings is None or settings.headers_with_underscores_action != "DROP_HEADER":
        return headers
    return tuple(field for field in headers if "_" not in field[0])


def normalize(
    settings: RequestNormalization | None, method: str, headers: Headers, target: Target
) -> tuple[Headers, Target] | Rejection:
    """The headers and the target as ``settings`` change them, or why the request is rejected."""
    if settings is None:
        return headers, target
    rejects = settings.headers_with_underscores_action == "REJECT_REQUEST"
    if rejects and any("_" in name for name, _ in headers):
        return Rejection("a header name contains an underscore")
    headers = filter_headers(settings, headers)
    path, action = target.raw or target.path, settings.path_with_escaped_slashes_action
    if _ESCAPED_SLASH.search(path):
        if action == "REJECT_REQUEST":
            return Rejection("the path contains an escaped slash")
        if action in {"UNESCAPE_AND_REDIRECT", "UNESCAPE_AND_FORWARD"}:
            path = _ESCAPED_SLASH.sub(lambda found: chr(int(found[0][1:], 16)), path)
        if action == "UNESCAPE_AND_REDIRECT":
            # one leading slash, or the location would name another host
            location = "/" + path.lstrip("/\\") + target.query
            return Rejection("the path has an escaped slash", location)
    if settings.merge_slashes:
        path = _SLASHES.sub("/", path)
    if settings.insecure_disable_path_normalization:
        return headers, Target(path, target.query, target.authority)
    result = read(path + target.query, method=method, lenient=True)
    if result.ambiguous and action == "KEEP_UNCHANGED":
        # the operator has said how escaped slashes are read; other ambiguities remain
        others = read(_ESCAPED_SLASH.sub("x", path), method=method, lenient=True)
        result = replace(result, ambiguous=others.ambiguous)
    return headers, replace(result, authority=target.authority)
