"""The virtual hosts of an API gateway's listener, from the ``http-route`` entries bound to it."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from lictor.connect.discovery.gateway_binding import covers, hostnames
from lictor.connect.discovery.gateway_entries import (
    SEGMENT_PREFIX,
    APIListener,
    HTTPRoute,
    HTTPRule,
    HTTPService,
    NamedMatch,
    PathMatch,
    RedirectPath,
    RetryFilter,
    RuleMatch,
    TimeoutFilter,
    URLRewrite,
)
from lictor.connect.discovery.route_order import precedence
from lictor.connect.discovery.traffic_entries import (
    HeaderMatch,
    HeaderModifiers,
    HTTPMatch,
    QueryMatch,
    RouteDestination,
)
from lictor.connect.intentions.jwt_config import JWTProvider
from lictor.connect.proxycfg.snapshot import Upstream
from lictor.connect.xds.resource import JSON
from lictor.connect.xds.resources.base import HTTP_PROTOCOLS, regex
from lictor.connect.xds.resources.normalization import strict_paths
from lictor.connect.xds.resources.route_labels import labelled
from lictor.connect.xds.resources.routes import header_changes, route_match, route_to, virtual_host

from .api_filters import BoundRule, bound_rules, route_members
from .api_readings import reading
from .api_redirects import redirect_routes
from .api_spellings import Rules, Step, guarded
from .edge import MISDIRECTED, UNAVAILABLE

MILLION: Final = 1_000_000
NOT_FOUND: Final[JSON] = {"match": {"prefix": "/"}, "direct_response": {"status": 404}}
AMBIGUOUS: Final[JSON] = {
    "direct_response": {"status": 400, "body": {"inline_string": "the request is ambiguous"}}
}
UNANNOUNCED: Final = frozenset(
    {"accept", "accept-language", "content-language", "content-type", "cookie", "host", "origin",
     "range", "referer", "user-agent"}
)  # fmt: skip
"""Headers that a browser may send without naming them in its preflight."""


def virtual_hosts(
    bound: Sequence[tuple[APIListener, HTTPRoute]],
    siblings: Sequence[APIListener],
    upstreams: Mapping[str, Upstream],
    providers: Sequence[JWTProvider] = (),
    elsewhere: Container[APIListener] = (),
) -> list[JSON]:
    """A virtual host for each host name of the ``bound`` routes, which come oldest first.

    ``siblings`` are all listeners of the port. A host name belongs to the most specific of them,
    and gets only its routes: those for that name, then those for the wildcards that cover it.
    Those that are ``elsewhere`` need a TLS connection of their own.
    """
    served = [
        (own, bound_rules(own, route), host)
        for own, route in bound
        for host in hostnames(own, route)
    ]
    domains = {host for _, _, host in served} | {one.hostname or "*" for one in siblings}
    found = []
    for domain in sorted(domains):
        owner = max(
            (one for one in siblings if covers(one.hostname or "*", domain)),
            key=lambda one: _specificity(one.hostname),
        )
        if owner in elsewhere:
            found.append(virtual_host(domain, [MISDIRECTED], (domain,)))
            continue
        rules = [
            (host, match, each)
            for own, candidates, host in served
            if own == owner and covers(host, domain)
            for each in candidates
            for match in each.rule.matches or (RuleMatch(),)
        ]
        rules.sort(key=lambda each: (-_specificity(each[0]), precedence(each[1], each[2].rule)))
        found.append(_host(domain, [each[1:] for each in rules], upstreams, providers))
    return found


def _host(
    domain: str, rules: Rules, upstreams: Mapping[str, Upstream], providers: Sequence[JWTProvider]
) -> JSON:
    steps, configs = [Step(*each) for each in rules], {}
    if len({bound.jwt for _, bound in rules}) > 1:
        # the request decides which token it needs, so the service must read it as the gateway did
        steps, deciding = guarded(rules)
        by_path = any(match.path.value for match, _ in rules)
        configs = reading(deciding) | (strict_paths() if by_path else {})
    routes = [
        _combined(route, {"match": step.conditions})
        for step in steps
        for route in _filtered(step.match, step.rule, upstreams, providers)
    ]
    if not configs:
        return virtual_host(domain, routes, (domain,))
    routes.append(NOT_FOUND)  # a request without a route has no such settings
    return virtual_host(domain, routes, (domain,)) | {"typed_per_filter_config": configs}


def _specificity(host: str) -> int:
    return len(host) if not host or host.startswith("*") else 1000


def _filtered(
    match: RuleMatch,
    bound: BoundRule | None,
    upstreams: Mapping[str, Upstream],
    providers: Sequence[JWTProvider],
) -> Iterator[JSON]:
    """The routes of one match of a rule, with the rule's CORS, JWT and rate limit."""
    if bound is None:
        yield from (AMBIGUOUS | {"match": each} for each in _matches(match))
        return
    if (members := route_members(bound, providers)) is None:
        yield from (
            labelled(UNAVAILABLE | {"match": each}, bound.label) for each in _matches(match)
        )
        return
    preflights = _preflights(match) if bound.rule.filters.cors else ()
    for route in (*preflights, *_routes(match, bound.rule, bound.label, upstreams)):
        yield labelled(_combined(route, members), bound.label)


def _combined(first: JSON, second: JSON) -> JSON:
    """Both messages in one, with their lists joined."""
    both = dict(first)
    for name, value in second.items():
        own = both.get(name)
        if isinstance(own, dict):
            both[name] = _combined(own, value)
        else:
            both[name] = [*own, *value] if isinstance(own, list) else value
    return both


def _preflights(match: RuleMatch) -> Iterator[JSON]:
    """The routes for the preflights of requests that meet ``match``, which they only describe."""
    if not match.method and not match.headers:
        return
    method = regex(match.method or ".+")
    announced = [
        {"name": "origin", "present_match": True},
        {"name": "access-control-request-method", "string_match": method},
        *(
            {
                "name": "access-control-request-headers",
                "string_match": regex(f"(?i)(.*,)? *{re.escape(each.name)} *(,.*)?"),
            }
            for each in match.headers
            if each.name.lower() not in UNANNOUNCED
        ),
    ]
    for each in _matches(replace(match, method="OPTIONS", headers=())):
        # the CORS filter answers them, but only on a route that has a cluster
        yield {
            "match": _combined(each, {"headers": announced}),
            "route": {"cluster": "lictor.none"},
        }


def _routes(
    match: RuleMatch, rule: HTTPRule, label: str, upstreams: Mapping[str, Upstream]
) -> Iterator[JSON]:
    """A route for each service, since each has its own filters and splits.

    Envoy draws one random number for a request, so cumulative fractions divide the traffic.
    """
    total, reached = sum(each.weight for each in rule.services), 0
    if (redirect := rule.filters.request_redirect) is not None:
        changes = header_changes(None, _merged(rule.response_filters.headers))
        prefix = (redirect.path or RedirectPath()).replace_prefix_match
        by_segments = replace(match, path=PathMatch(match=SEGMENT_PREFIX, value="/"))
        for http, rewrite in _paths(match if match.path.match else by_segments, prefix):
            yield from (
                one | changes for one in redirect_routes(redirect, route_match(http), rewrite)
            )
    elif not total:
        yield from (UNAVAILABLE | {"match": each} for each in _matches(match))
    for service in rule.services:
        reached += service.weight
        destination = _destination(rule, service)
        for http, rewrite in _paths(match, destination.prefix_rewrite):
            route = UNAVAILABLE | {"match": route_match(http)}
            if service.name in upstreams and upstreams[service.name].protocol in HTTP_PROTOCOLS:
                rewritten = replace(destination, prefix_rewrite=rewrite)
                route = route_to(upstreams[service.name], http, rewritten, label)
                route["route"] |= _host_rewrite(rule, service)
            if reached < total:
                share = {"numerator": reached * MILLION // total, "denominator": "MILLION"}
                route["match"]["runtime_fraction"] = {"default_value": share}
            yield route | {"name": service.name}


def _matches(match: RuleMatch) -> list[JSON]:
    return [route_match(http) for http, _ in _paths(match, "")]


def _paths(match: RuleMatch, rewrite: str) -> list[tuple[HTTPMatch, str]]:
    """The textual matches that make up ``match``, each with what replaces the matched text."""
    kind, path = match.path.match, match.path.value
    if kind == SEGMENT_PREFIX:
        path, stem = path.rstrip("/"), rewrite.rstrip("/")
        below = (_http_match(match, "prefix", f"{path}/"), rewrite and f"{stem}/")
        itself = (_http_match(match, "exact", path or "/"), rewrite and (stem or "/"))
        return [itself, below] if path else [below]
    paths = [path]
    if kind == "prefix" and rewrite.endswith("/"):
        paths.insert(0, path.removesuffix("/") + "/")  # or /api/x would become //x
    return [(_http_match(match, kind, each), rewrite) for each in dict.fromkeys(paths)]


def _host_rewrite(rule: HTTPRule, service: HTTPService) -> JSON:
    for rewrite in (service.filters.url_rewrite, rule.filters.url_rewrite):
        if rewrite is not None and rewrite.hostname:
            return {"host_rewrite_literal": rewrite.hostname, "append_x_forwarded_host": True}
    return {}


def _http_match(match: RuleMatch, kind: str, path: str) -> HTTPMatch:
    return HTTPMatch(
        path_exact=path if kind == "exact" else "",
        path_prefix=path if kind == "prefix" else "",
        path_regex=path if kind == "regex" else "",
        header=tuple(HeaderMatch(**_condition(each)) for each in match.headers),
        query_param=tuple(QueryMatch(**_condition(each)) for each in match.query),
        methods=(match.method,) if match.method else (),
    )


def _condition(given: NamedMatch) -> dict[str, Any]:
    return {"name": given.name, given.match: True if given.match == "present" else given.value}


def retrying_destinations(rules: Iterable[HTTPRule]) -> dict[str, list[RouteDestination]]:
    """By service, the destinations of ``rules`` that have a ``RetryFilter``."""
    found: dict[str, list[RouteDestination]] = {}
    for rule in rules:
        for service in rule.services:
            if service.filters.retry_filter or rule.filters.retry_filter:
                found.setdefault(service.name, []).append(_destination(rule, service))
    return found


def _destination(rule: HTTPRule, service: HTTPService) -> RouteDestination:
    """The filters of ``rule`` and ``service``; the service's take precedence."""
    own, usual = service.filters, rule.filters
    retry = own.retry_filter or usual.retry_filter or RetryFilter()
    timeouts = own.timeout_filter or usual.timeout_filter or TimeoutFilter()
    rewrite = own.url_rewrite
    if rewrite is None or (rewrite.hostname and not rewrite.path):
        rewrite = usual.url_rewrite or URLRewrite()
    return RouteDestination(
        prefix_rewrite=rewrite.path,
        request_timeout=timeouts.request_timeout,
        idle_timeout=timeouts.idle_timeout,
        num_retries=retry.num_retries,
        retry_budget=retry.retry_budget,
        retry_on=retry.retry_on,
        retry_on_status_codes=retry.retry_on_status_codes,
        retry_on_connect_failure=retry.retry_on_connect_failure,
        request_headers=_merged(usual.headers + own.headers),
        response_headers=_merged(rule.response_filters.headers + service.response_filters.headers),
    )


def _merged(filters: tuple[HeaderModifiers, ...]) -> HeaderModifiers:
    return HeaderModifiers(
        add={name: value for each in filters for name, value in each.add.items()},
        set={name: value for each in filters for name, value in each.set.items()},
        remove=tuple(dict.fromkeys(name for each in filters for name in each.remove)),
    )
