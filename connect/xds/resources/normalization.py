"""Path normalization and request validation, as a Lua filter that runs before RBAC and routing.

Envoy's own ``normalize_path`` decodes and escapes other characters than the built-in proxy does, so
one intention would give two verdicts. This is :func:`lictor.connect.intentions.paths.read` in Lua.
Routes match the normalized path. A gateway forwards it if the written one could be another route's;
a sidecar does if the caller's permissions match on paths.

The filter also drops override headers. Its ``overrides`` are those to drop from every request.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from lictor.connect.discovery.config_entries import RequestNormalization
from lictor.connect.discovery.request_normalization import NOT_TRAILERS, XFCC
from lictor.connect.intentions.jwt_authn import credential_headers, payload_headers
from lictor.connect.intentions.jwt_config import DEFAULT_LOCATIONS, JWTProvider
from lictor.connect.intentions.match import Access
from lictor.connect.intentions.overrides import OVERRIDES, PATH_OVERRIDES, overrides_of
from lictor.connect.intentions.paths import BAD_REWRITE
from lictor.connect.intentions.permissions import (
    AMBIGUOUS,
    AMBIGUOUS_FIELD,
    AMBIGUOUS_VALUE,
    MAX_ITEMS,
    Inspection,
    match_on_path,
)
from lictor.connect.xds.resource import JSON

from .base import NOTES, envoy_name, extension, typed
from .identities import segment
from .normalization_script import INBOUND, ROUTING
from .rbac import Decisions

MESSAGE: Final = "filters.http.lua.v3.Lua"
NAME: Final = "lictor.normalization"


def outbound_filter(overrides: Iterable[str]) -> JSON:
    """The filter of a sidecar's listener that only routes."""
    return _filter(NAME, {"bad_rewrite": BAD_REWRITE} | _dropping(overrides), ROUTING)


def gateway_filter(settings: RequestNormalization | None, overrides: Iterable[str]) -> JSON:
    """The filter of a gateway's listener, whose virtual hosts come from :func:`with_metadata`."""
    values = {
        "bad_rewrite": BAD_REWRITE,
        "gateway": True,
        "ambiguous_path": "the path is ambiguous",
        "keep_slashes": _keeps_slashes(settings),
    }
    return _filter(NAME, values | _dropping(overrides), ROUTING)


def around(own: JSON, others: Sequence[JSON]) -> list[JSON]:
    """``others`` after the filter ``own``, which runs again if one of them can change the route."""
    reroutes = any(
        each["name"].startswith("envoy.filters.http.lua")
        or each.get("typed_config", {}).get("clear_route_cache")
        for each in others
    )
    return [own, *others, *([own] if reroutes else ())]


def overrides_for(filters: Iterable[JSON]) -> frozenset[str]:
    """The headers to drop before ``filters``. An authorization service may decide by anything."""
    asks = any(each["name"].startswith("envoy.filters.http.ext_authz") for each in filters)
    return OVERRIDES if asks else frozenset()


def strict_paths() -> JSON:
    """The ``typed_per_filter_config`` with which a gateway refuses every ambiguous path."""
    return {NAME: typed("filters.http.lua.v3.LuaPerRoute", filter_context={"paths": True})}


def with_metadata(virtual_host: JSON, untrusted: frozenset[str]) -> JSON:
    """A gateway's ``virtual_host`` with what the filter must know about its routes.

    Of the ``untrusted`` override headers, it drops those that would get a request past the routes.
    """
    routes = virtual_host["routes"]
    paths = _routed_paths(routes)
    matched = {each["name"] for route in routes for each in route["match"].get("headers") or ()}
    # a rewrite can confine clients to a part of the service
    rewrites = any(each.get("route", {}).get("prefix_rewrite") for each in routes)
    overrides = overrides_of(path=paths != ["/"] or rewrites, method=":method" in matched)
    values = ({"paths": paths} if paths else {}) | _dropping((overrides & untrusted) - matched)
    return virtual_host | {"metadata": {"filter_metadata": {NAME: values}}}


def _routed_paths(routes: Iterable[JSON]) -> list[str]:
    """The beginnings of the paths that ``routes`` tell apart.

    A host with a regular expression lists none, so that every ambiguous path is refused.
    """
    paths = {"/"}
    for match in (route["match"] for route in routes):
        whole = match.get("path") or match.get("path_separated_prefix")
        by_header = any(each["name"] == ":path" for each in match.get("headers") or ())
        if by_header or not (whole or "prefix" in match):
            return []
        paths.add(f"{whole}/".lower() if whole else match["prefix"].lower())
    return sorted(paths)


def plaintext_filter(providers: tuple[JWTProvider, ...], *, exposed: bool = False) -> JSON:
    """The filter for callers without an identity; it drops what the proxy vouches for.

    For an ``exposed`` path, routes match the path as it was written, and no header overrides it.
    """
    values = {"raw_paths": exposed} | _dropping(PATH_OVERRIDES if exposed else ())
    return _filter(NAME, _vouched(providers) | values, INBOUND)


def token_filter(name: str, providers: Sequence[JWTProvider]) -> JSON:
    """The filter in front of a gateway's JWT filter, which finds requests with several tokens."""
    values = _vouched(tuple(providers)) | _tokens(providers) | {"raw_paths": True}
    return _filter(name, values, INBOUND) if providers else extension(name, MESSAGE)


def inbound_filter(
    name: str, decisions: Decisions, settings: RequestNormalization, overrides: Iterable[str]
) -> JSON:
    """The filter of a mesh listener.

    It also refuses what is ambiguous to the caller's permissions, and drops the caller's own
    versions of the headers that the proxy vouches for.
    """
    values = _vouched(decisions.providers) | {
        "raw_paths": settings.insecure_disable_path_normalization,
        "keep_slashes": _keeps_slashes(settings),
        "xfcc": XFCC,  # Envoy has replaced the caller's
        "max_items": MAX_ITEMS,
        "ambiguous_path": AMBIGUOUS,
        "ambiguous_header": AMBIGUOUS_FIELD,
        "ambiguous_value": AMBIGUOUS_VALUE,
    }
    values |= _tokens(decisions.providers) | _dropping(overrides)
    if decisions.permissions:
        values["sources"] = {segment(name): _checks(it) for name, it in decisions.named.items()}
        values["others"] = _checks(decisions.others)
    return _filter(name, values, INBOUND)


def rewriting(prefix: str, replacement: str = "/") -> JSON:
    """The ``metadata`` of a route that replaces ``prefix``; empty if it replaces the whole path."""
    values = {"rewritten_prefix": prefix, "last_segment": replacement.rpartition("/")[2]}
    return {"filter_metadata": {"envoy.filters.http.lua": values}}


def _keeps_slashes(settings: RequestNormalization | None) -> bool:
    return settings is not None and settings.path_with_escaped_slashes_action == "KEEP_UNCHANGED"


def _vouched(providers: tuple[JWTProvider, ...]) -> JSON:
    return {
        "vouched": _set({XFCC, *payload_headers(providers)}),
        "not_trailers": _set(NOT_TRAILERS | credential_headers(providers)),
    }


def _tokens(providers: Iterable[JWTProvider]) -> JSON:
    return {"notes": NOTES, "locations": dict(enumerate(_locations(providers), 1))}


def _locations(providers: Iterable[JWTProvider]) -> Iterator[JSON]:
    for provider in providers:
        found = {"provider": provider.name.lower()}
        for each in provider.locations or DEFAULT_LOCATIONS:
            if each.header is not None:
                name = each.header.name.lower()
                yield found | {"header": name, "prefix": each.header.value_prefix}
            elif each.query_param is not None:
                yield found | {"query": each.query_param.name}
            elif each.cookie is not None:
                yield found | {"cookie": each.cookie.name}


def _checks(access: Access) -> JSON:
    permissions = access.permissions
    inspection = Inspection.of(permissions)
    return {
        "paths": match_on_path(permissions),
        "headers": inspection.fields or False,
        "compared": _set(map(envoy_name, inspection.compared)),
        **_dropping(inspection.overrides),
    }


def _dropping(overrides: Iterable[str]) -> JSON:
    names = _set(overrides)
    return {"overrides": names} if names else {}


def _set(names: Iterable[str]) -> dict[str, bool]:
    return dict.fromkeys(sorted(names), True)


def _filter(name: str, values: JSON, script: str) -> JSON:
    source = {"inline_string": f"local S = {lua_literal(values)}\n{script}"}
    return extension(name, MESSAGE, default_source_code=source, clear_route_cache=False)


def lua_literal(value: object) -> str:
    """A Lua literal for a table, a boolean, an integer or a string."""
    if isinstance(value, Mapping):
        items = (f"[{lua_literal(key)}] = {lua_literal(each)}" for key, each in value.items())
        return f"{{{', '.join(items)}}}"
    if isinstance(value, int):
        return str(value).lower()
    codes = str(value).encode()
    plain = (chr(b) if 32 <= b < 127 and b not in b'"\\' else f"\\{b:03d}" for b in codes)
    return f'"{"".join(plain)}"'
