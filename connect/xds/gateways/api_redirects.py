"""The redirects of an API gateway.

Envoy would keep the port of HTTP in a redirect to HTTPS, and drop the port with a new host name. So
a Lua filter puts the target's host and port into the request, from which Envoy builds the URL.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from lictor.connect.discovery.gateway_entries import RedirectPath, RequestRedirect
from lictor.connect.xds.resource import JSON
from lictor.connect.xds.resources.base import extension, regex, typed
from lictor.connect.xds.resources.normalization import MESSAGE

from .forwarded import PROTO

NAME: Final = "lictor.redirect"
SCHEMES: Final = {80: "http", 443: "https"}
CODES: Final = {
    301: "MOVED_PERMANENTLY",
    302: "FOUND",
    303: "SEE_OTHER",
    307: "TEMPORARY_REDIRECT",
    308: "PERMANENT_REDIRECT",
}

_SCRIPT: Final = r"""
local USUAL = {http = "80", https = "443"}

function envoy_on_request(handle)
  local headers, given = handle:headers(), handle:filterContext()
  local to = {scheme = given:get("scheme"), host = given:get("host"), port = given:get("port")}
  local authority = headers:get(":authority")
  local host, port = authority:match("^(.*):(%d*)$")
  port = to.port or not to.scheme and port or ""
  if port == USUAL[to.scheme or headers:get("x-forwarded-proto")] then port = "" end
  host = to.host or host or authority
  headers:replace(":authority", port == "" and host or host .. ":" .. port)
end
"""

REDIRECT_FILTER: Final = extension(
    NAME, MESSAGE, source_codes={NAME: {"inline_string": _SCRIPT}}, clear_route_cache=False
)
"""Runs only for the routes that name its script."""


def redirect_routes(redirect: RequestRedirect, match: JSON, prefix_rewrite: str) -> Iterator[JSON]:
    """The routes that redirect ``match``; ``prefix_rewrite`` replaces the path that it matched."""
    action = {
        "scheme_redirect": redirect.scheme or None,
        "path_redirect": (redirect.path or RedirectPath()).replace_full_path or None,
        "prefix_rewrite": prefix_rewrite or None,
        "response_code": CODES[redirect.status_code or 302],
    }
    target = {
        "scheme": redirect.scheme,
        "host": redirect.hostname,
        "port": str(redirect.port or ""),
    }
    context = {name: value for name, value in target.items() if value}
    script = typed("filters.http.lua.v3.LuaPerRoute", name=NAME, filter_context=context)
    for headers in _differences(redirect) if redirect.path is None else [[]]:
        own = match | {"headers": [*match["headers"], *headers]}
        yield {"match": own, "redirect": action, "typed_per_filter_config": {NAME: script}}


def _differences(redirect: RequestRedirect) -> Iterator[list[JSON]]:
    """The ways in which a request is not at the target yet; redirecting another would be a loop."""
    if redirect.scheme:
        yield [_other(PROTO, redirect.scheme)]
    if redirect.hostname:
        yield [_other(":authority", f"(?i){re.escape(redirect.hostname)}(:[0-9]*)?")]
    if redirect.port:
        given, scheme = f".*:{redirect.port}", SCHEMES.get(redirect.port)
        if scheme is None:
            yield [_other(":authority", given)]
        else:
            yield [_other(":authority", given), _other(PROTO, scheme)]
            yield [_other(":authority", rf"{given}|[^:]*|.*\]")]


def _other(header: str, pattern: str) -> JSON:
    return {"name": header, "string_match": regex(pattern), "invert_match": True}
