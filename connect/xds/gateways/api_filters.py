"""CORS, JWT and rate limits on an API gateway.

Every HTTP listener has all these filters. Their settings are in its routes or come by ECDS, so a
change closes no connection.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery.gateway_entries import (
    CORS,
    APIListener,
    HTTPRoute,
    HTTPRule,
    RuleRateLimit,
    TokenBucket,
)
from lictor.connect.discovery.route_labels import gateway_labels
from lictor.connect.intentions.jwt_config import JWTProvider, JWTRequirement, ProviderReference
from lictor.connect.xds.resource import EXTENSION, JSON, Built, Definition
from lictor.connect.xds.resources import jwt, normalization
from lictor.connect.xds.resources.base import extension, regex, typed
from lictor.connect.xds.resources.listeners import discovered_filter

from .api_redirects import REDIRECT_FILTER
from .forwarded import CLIENT_KEY

CORS_FILTER: Final = "envoy.filters.http.cors"
CHECK_FILTER: Final = "lictor.tokens"
JWT_FILTER: Final = "lictor.jwt"
VALIDITY_FILTER: Final = "lictor.validity"
CLAIMS_FILTER: Final = "lictor.claims"
LIMIT_FILTER: Final = "lictor.rate_limits"
LIMIT_MESSAGE: Final = "filters.http.local_ratelimit.v3.LocalRateLimit"
MAX_CLIENTS: Final = 10_000
"""The buckets that a ``PerClient`` limit keeps; the least recently used one goes first."""

FILTERS: Final = (
    extension(CORS_FILTER, "filters.http.cors.v3.Cors"),
    discovered_filter(CHECK_FILTER, normalization.MESSAGE),
    discovered_filter(JWT_FILTER, jwt.MESSAGE),
    extension(VALIDITY_FILTER, "filters.http.rbac.v3.RBAC"),
    extension(CLAIMS_FILTER, "filters.http.rbac.v3.RBAC"),
    discovered_filter(LIMIT_FILTER, LIMIT_MESSAGE),
    REDIRECT_FILTER,
)
"""In this order a preflight needs no token, and a request without one uses up no limit."""

_NO_VALID_TOKEN: Final[JSON] = {
    "filter": "envoy.filters.http.rbac",
    "path": [{"key": "shadow_engine_result"}],
    "value": {"string_match": {"exact": "denied"}},
}
LOCAL_REPLIES: Final[JSON] = {
    "mappers": [
        {
            "filter": {
                "metadata_filter": {"matcher": _NO_VALID_TOKEN, "match_if_key_not_found": False}
            },
            "status_code": 401,
            "body": {"inline_string": "the token is not valid"},
            "headers_to_add": [
                {"header": {"key": "www-authenticate", "value": 'Bearer error="invalid_token"'}}
            ],
        }
    ]
}
"""The claims filter refuses with 403; that is 401 if the validity filter found no valid token."""


@dataclass(frozen=True, slots=True)
class BoundRule:
    """A rule of a route on one listener."""

    key: str
    """Names the rule among those of all routes."""
    rule: HTTPRule
    jwt: JWTRequirement | None
    """What the rule and its listener require together."""
    label: str
    """Its name in traffic figures."""


def bound_rules(listener: APIListener, route: HTTPRoute) -> list[BoundRule]:
    """The rules of ``route`` on ``listener``."""
    default, override = (one.jwt if one else None for one in (listener.default, listener.override))
    return [
        BoundRule(
            f"{route.name}/{at}", rule, _overridden(rule.filters.jwt or default, override), label
        )
        for at, (rule, label) in enumerate(zip(route.rules, gateway_labels(route), strict=True))
    ]


def _overridden(
    own: JWTRequirement | None, override: JWTRequirement | None
) -> JWTRequirement | None:
    """``override``, narrowed by ``own`` where they have providers in common."""
    if own is None or override is None:
        return override or own
    common = tuple(
        _with_claims(upper, lower)
        for upper in override.providers
        for lower in own.providers
        if upper.name.lower() == lower.name.lower()
    )
    return JWTRequirement(providers=common) if common else override


def _with_claims(upper: ProviderReference, lower: ProviderReference) -> ProviderReference:
    taken = {each.path for each in upper.verify_claims}
    more = (each for each in lower.verify_claims if each.path not in taken)
    return replace(upper, verify_claims=(*upper.verify_claims, *more))


def provider_names(requirement: JWTRequirement | None) -> tuple[str, ...]:
    """The providers of ``requirement``, in lower case and ascending."""
    references = requirement.providers if requirement else ()
    return tuple(sorted({each.name.lower() for each in references}))


def route_members(bound: BoundRule, providers: Sequence[JWTProvider]) -> JSON | None:
    """What each Envoy route of a rule needs; ``None`` if all its JWT providers are missing."""
    filters, configs = bound.rule.filters, {}
    members: JSON = {}
    if bound.jwt is not None:
        if not (ways := jwt.conditions(bound.jwt, providers)):
            return None
        names = provider_names(bound.jwt)
        configs[JWT_FILTER] = typed(
            "filters.http.jwt_authn.v3.PerRouteConfig", requirement_name=_requirement_name(names)
        )
        valid = [jwt.validity(each) for each in providers if each.name.lower() in names]
        message = "filters.http.rbac.v3.RBACPerRoute"
        configs[VALIDITY_FILTER] = typed(message, rbac={"shadow_rules": _allowing(valid)})
        configs[CLAIMS_FILTER] = typed(message, rbac={"rules": _allowing(ways)})
    if filters.cors is not None:
        configs[CORS_FILTER] = _cors(filters.cors)
        members["response_headers_to_add"] = [{"header": {"key": "vary", "value": "Origin"}}]
        # the service's own would admit other origins
        members["response_headers_to_remove"] = [
            "access-control-allow-origin",
            "access-control-allow-credentials",
        ]
    if filters.rate_limit is not None:
        keys = dict.fromkeys(_buckets(filters.rate_limit), bound.key)
        members["metadata"] = {"filter_metadata": {LIMIT_FILTER: keys}}
    return members | {"typed_per_filter_config": configs}


def _allowing(ways: list[list[JSON]]) -> JSON:
    permissions = [{"and_rules": {"rules": each}} for each in ways]
    policy = {"permissions": permissions, "principals": [{"any": True}]}
    return {"action": "ALLOW", "policies": {"jwt": policy}}


def _cors(cors: CORS) -> JSON:
    return typed(
        "filters.http.cors.v3.CorsPolicy",
        allow_origin_string_match=[_origin(each) for each in cors.allow_origins],
        allow_methods=",".join(cors.allow_methods).upper(),  # browsers compare case-sensitively
        allow_headers=",".join(cors.allow_headers),
        expose_headers=",".join(cors.expose_headers),
        allow_credentials=cors.allow_credentials,
        max_age=str(cors.max_age or ""),
        forward_not_matching_preflights=False,
    )


def _origin(pattern: str) -> JSON:
    if pattern == "*":
        return regex(".+")
    for scheme, port in (("http:", ":80"), ("https:", ":443")):  # which a browser leaves out
        pattern = pattern.removesuffix(port) if pattern.startswith(scheme) else pattern
    before, star, after = pattern.partition("*")
    return (
        regex(f"{re.escape(before)}[a-z0-9_.-]+{re.escape(after)}") if star else {"exact": pattern}
    )


def _requirement_name(names: Sequence[str]) -> str:
    return ascii(list(names))


def jwt_resources(requirements: Sequence[tuple[str, ...]], providers: list[JWTProvider]) -> Built:
    """The filter that verifies a token of any provider of one of ``requirements``."""
    named = {_requirement_name(each): each for each in requirements}
    yield Definition(EXTENSION, normalization.token_filter(CHECK_FILTER, providers))
    yield from jwt.resources(JWT_FILTER, providers, (), named)


def _buckets(limit: RuleRateLimit) -> dict[str, TokenBucket]:
    given = {"rule": limit, "client": limit.per_client}
    return {kind: each for kind, each in given.items() if each and each.requests_per_second}


def limit_resources(limits: Mapping[str, RuleRateLimit]) -> Built:
    """The filter with the buckets of all rules, by their keys.

    A bucket in a route's own configuration would be one for each match, service and host name.
    """
    descriptors = [
        {
            "entries": [
                {"key": kind, "value": key},
                *([{"key": "address"}] if kind == "client" else []),
            ],
            "token_bucket": {
                "max_tokens": bucket.requests_max_burst or bucket.requests_per_second,
                "tokens_per_fill": bucket.requests_per_second,
                "fill_interval": "1s",
            },
        }
        for key, limit in sorted(limits.items())
        for kind, bucket in _buckets(limit).items()
    ]
    always = {"default_value": {"numerator": 100}}
    address = {
        "metadata": {
            "descriptor_key": "address",
            "metadata_key": CLIENT_KEY,
            "default_value": "unknown",
        }
    }
    members: JSON = {
        "filter_enabled": always,
        "filter_enforced": always,
        "descriptors": descriptors,
        "rate_limits": [{"actions": [_key("rule")]}, {"actions": [_key("client"), address]}],
        "max_dynamic_descriptors": MAX_CLIENTS,
        "always_consume_default_token_bucket": False,
        "response_headers_to_add": [
            {"header": {"key": "x-envoy-ratelimited", "value": "true"}},
            {"header": {"key": "retry-after", "value": "1"}},
        ],
    }
    members = members if limits else {}
    yield Definition(
        EXTENSION, extension(LIMIT_FILTER, LIMIT_MESSAGE, stat_prefix="rules", **members)
    )


def _key(kind: str) -> JSON:
    """The action that takes a rule's key from its route; without one, no limit applies."""
    where = {"key": LIMIT_FILTER, "path": [{"key": kind}]}
    return {"metadata": {"descriptor_key": kind, "metadata_key": where, "source": "ROUTE_ENTRY"}}
