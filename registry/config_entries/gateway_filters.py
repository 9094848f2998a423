"""The validation of an API gateway's redirects, CORS, JWT, rate limits and trusted proxies."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterator
from typing import Final

from lictor.connect.discovery.gateway_entries import (
    CORS,
    SEGMENT_PREFIX,
    APIListener,
    HTTPFilters,
    HTTPRule,
    RedirectPath,
    RequestRedirect,
    RuleRateLimit,
    TokenBucket,
    TrustedProxies,
)
from lictor.connect.discovery.route_rules import TOKEN

from .jwt import requirement_problems
from .problems import MAX_PORT, below

HOSTNAME: Final = re.compile(r"(?=.{1,253}$)(\*\.)?([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}")
ORIGIN: Final = re.compile(r"[a-z][a-z0-9+.-]{0,31}://([^:]+|\[.+\])(?::([0-9]{1,5}))?")
REDIRECT_PATH: Final = re.compile(r'/[!"$->@-~]{0,1023}')
"""Visible ASCII without ``#`` and ``?``."""
REDIRECT_CODES: Final = (301, 302, 303, 307, 308)
MAX_HOPS: Final = 16
MAX_ITEMS: Final = 256
MAX_NAME: Final = 128


def listener_problems(listener: APIListener) -> Iterator[str]:
    """What is invalid in the policies and the trusted proxies of ``listener``."""
    for field, policy in (("Default", listener.default), ("Override", listener.override)):
        yield from requirement_problems(policy.jwt if policy else None, f"{field}.JWT")
    if listener.protocol != "http" and (listener.requirements or listener.trusted_proxies):
        yield "Protocol must be http for JWT and TrustedProxies"
    if listener.trusted_proxies is not None:
        yield from below("TrustedProxies", _proxy_problems(listener.trusted_proxies))


def _proxy_problems(proxies: TrustedProxies) -> Iterator[str]:
    if not proxies.cidrs and not proxies.hops:
        yield "CIDRs is required"
    if proxies.hops > MAX_HOPS:
        yield f"Hops must be at most {MAX_HOPS}"
    if len(proxies.cidrs) > MAX_ITEMS:
        yield f"CIDRs may have at most {MAX_ITEMS} items"
    for at, each in enumerate(proxies.cidrs):
        if not _is_network(each):
            yield f'CIDRs[{at}] must be a network such as "10.0.0.0/8", not "{each}"'
    yield from _name_problems("Headers", proxies.headers)


def _is_network(text: str) -> bool:
    try:
        ipaddress.ip_network(text)
    except ValueError:
        return False
    return "%" not in text


def _name_problems(field: str, names: tuple[str, ...]) -> Iterator[str]:
    if len(names) > MAX_ITEMS:
        yield f"{field} may have at most {MAX_ITEMS} items"
    for at, each in enumerate(names):
        if len(each) > MAX_NAME or not TOKEN.fullmatch(each):
            yield f"{field}[{at}] is not a valid name"


def rule_problems(rule: HTTPRule) -> Iterator[str]:
    """What is invalid in these filters of ``rule`` and of its services."""
    filters = rule.filters
    yield from requirement_problems(filters.jwt, "Filters.JWT")
    yield from _host_rewrite_problems(filters)
    if filters.request_redirect is not None:
        yield from below("Filters.RequestRedirect", _redirect_problems(filters.request_redirect))
        yield from _redirecting_rule_problems(rule, filters.request_redirect)
    if filters.cors is not None:
        yield from below("Filters.CORS", _cors_problems(filters.cors))
    if filters.rate_limit is not None:
        yield from below("Filters.RateLimit", _limit_problems(filters.rate_limit))
    for at, service in enumerate(rule.services):
        own = service.filters
        yield from below(f"Services[{at}]", _host_rewrite_problems(own))
        if own.jwt or own.request_redirect or own.cors or own.rate_limit:
            yield (
                f"Services[{at}].Filters: JWT, RequestRedirect, CORS and RateLimit belong in the"
                " Filters of the rule"
            )


def _is_host(name: str) -> bool:
    return name.isascii() and "*" not in name and bool(HOSTNAME.fullmatch(name.lower()))


def _host_rewrite_problems(filters: HTTPFilters) -> Iterator[str]:
    if (rewrite := filters.url_rewrite) and rewrite.hostname and not _is_host(rewrite.hostname):
        yield "Filters.URLRewrite.Hostname must be a DNS name, without a wildcard or a port"


def _redirect_problems(redirect: RequestRedirect) -> Iterator[str]:
    if not (redirect.scheme or redirect.hostname or redirect.port or redirect.path):
        yield "Scheme, Hostname, Port or Path is required"
    if redirect.scheme not in {"", "http", "https"}:
        yield 'Scheme must be "http" or "https"'
    if redirect.hostname and not _is_host(redirect.hostname):
        yield "Hostname must be a DNS name, without a wildcard or a port"
    if not 0 <= redirect.port <= MAX_PORT:
        yield f"Port must be between 1 and {MAX_PORT}"
    if redirect.status_code not in {0, *REDIRECT_CODES}:
        yield f"StatusCode must be one of {', '.join(map(str, REDIRECT_CODES))}"
    if (path := redirect.path) is not None:
        if bool(path.replace_full_path) == bool(path.replace_prefix_match):
            yield "Path must have exactly one of ReplaceFullPath and ReplacePrefixMatch"
        elif not REDIRECT_PATH.fullmatch(path.replace_full_path or path.replace_prefix_match):
            yield "Path must start with '/' and be up to 1 KiB of visible ASCII without '#' or '?'"


def _redirecting_rule_problems(rule: HTTPRule, redirect: RequestRedirect) -> Iterator[str]:
    filters = rule.filters
    if rule.services and redirect.path is not None:
        yield "Services: a rule has none if its RequestRedirect has a Path"
    effective = HTTPFilters(
        request_redirect=redirect, jwt=filters.jwt, rate_limit=filters.rate_limit
    )
    if not rule.services and filters != effective:
        yield "Filters: without Services, a RequestRedirect can go only with JWT and RateLimit"
    if (redirect.path or RedirectPath()).replace_prefix_match and any(
        each.path.match not in {"", SEGMENT_PREFIX} for each in rule.matches
    ):
        yield f"Matches: ReplacePrefixMatch needs path matches of the type {SEGMENT_PREFIX}"


def _cors_problems(cors: CORS) -> Iterator[str]:
    if not 0 < len(cors.allow_origins) <= MAX_ITEMS:
        yield f"AllowOrigins must have between 1 and {MAX_ITEMS} items"
    for at, origin in enumerate(cors.allow_origins):
        if origin != "*" and not _is_origin(origin):
            yield (
                f'AllowOrigins[{at}] must be "*", or an origin in lower case without a path, such'
                ' as "https://*.example.com"'
            )
    if cors.allow_credentials and "*" in cors.allow_origins:
        yield 'AllowCredentials cannot be used with the origin "*"'
    for field, names in (
        ("AllowMethods", cors.allow_methods),
        ("AllowHeaders", cors.allow_headers),
        ("ExposeHeaders", cors.expose_headers),
    ):
        yield from _name_problems(field, names)
        if "*" in names and len(names) > 1:
            yield f'{field} must have either "*" or names'


def _is_origin(text: str) -> bool:
    found = ORIGIN.fullmatch(text)
    if found is None or not 0 < int(found[2] or 1) <= MAX_PORT:
        return False
    return bool(HOSTNAME.fullmatch(found[1]) or re.fullmatch(r"\[[0-9a-f:]{2,39}\]", found[1]))


def _limit_problems(limit: RuleRateLimit) -> Iterator[str]:
    rate, client = limit.requests_per_second, limit.per_client or TokenBucket()
    if not rate and (limit.requests_max_burst or limit.per_client is None):
        yield "RequestsPerSecond is required"
    if limit.per_client is not None and not client.requests_per_second:
        yield "PerClient.RequestsPerSecond is required"
    if 0 < rate <= client.requests_per_second:
        # Envoy draws on the slower bucket first, so one client could empty that of the rule
        yield "PerClient.RequestsPerSecond must be less than RequestsPerSecond"
