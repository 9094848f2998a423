"""The virtual hosts of an API gateway's listener, from the ``http-route`` entries bound to it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from lictor.connect.discovery.gateway_binding import covers, hostnames
from lictor.connect.discovery.gateway_entries import (
    APIListener,
    HTTPRoute,
    HTTPRule,
    HTTPService,
    NamedMatch,
    RetryFilter,
    RuleMatch,
    TimeoutFilter,
    URLRewrite,
)
from lictor.connect.discovery.traffic_entries import (
    HeaderMatch,
    HeaderModifiers,
    HTTPMatch,
    QueryMatch,
    RouteDestination,
)
from lictor.connect.proxycfg.snapshot import Upstream
from lictor.connect.xds.resource import JSON
from lictor.connect.xds.resources.base import HTTP_PROTOCOLS
from lictor.connect.xds.resources.routes import route_match, route_to, virtual_host

from .edge import UNAVAILABLE

MILLION: Final = 1_000_000
PATH_RANK: Final = {"exact": 0, "regex": 1}


def virtual_hosts(
    bound: Sequence[tuple[APIListener, HTTPRoute]], siblings: Sequence[APIListener],
    upstreams: Mapping[str, Upstream],
) -> list[JSON]:  # fmt: skip
    """A virtual host for each host name of the ``bound`` routes, which come oldest first.

    ``siblings`` are all listeners of the port. A host name belongs to the most specific of them,
    and gets only its routes: those for that name, then those for the wildcards that cover it.
    """
    served = [(own, route, host) for own, route in bound for host in hostnames(own, route)]
    domains = {host for _, _, host in served} | {one.hostname or "*" for one in siblings}
    found = []
    for domain in sorted(domains):
        owner = max(
            (one for one in siblings if covers(one.hostname or "*", domain)),
            key=lambda one: _specificity(one.hostname),
        )
        rules = [
            (host, match, rule)
            for own, route, host in served
            if own == owner and covers(host, domain)
            for rule in route.rules
            for match in rule.matches or (RuleMatch(),)
        ]
        rules.sort(key=lambda each: (-_specificity(each[0]), _precedence(each[1])))
        routes = [one for _, match, rule in rules for one in _routes(match, rule, upstreams)]
        found.append(virtual_host(domain, routes, (domain,)))
    return found


def _specificity(host: str) -> int:
    return len(host) if not host or host.startswith("*") else 1000


def _precedence(match: RuleMatch) -> tuple[int, ...]:
    """Lower goes first. Source: the Kubernetes Gateway API."""
    path = match.path
    length = len(path.value or "/") if path.match != "regex" else 0
    conditions = (not match.method, -len(match.headers), -len(match.query))
    return (PATH_RANK.get(path.match, 2), -length, *conditions)


def _routes(match: RuleMatch, rule: HTTPRule, upstreams: Mapping[str, Upstream]) -> Iterator[JSON]:
    """A route for each service, since each has its own filters and splits.

    Envoy draws one random number for a request, so cumulative fractions divide the traffic.
    """
    total, reached = sum(each.weight for each in rule.services), 0
    if not total:
        yield UNAVAILABLE | {"match": route_match(_http_match(match, match.path.value))}
    for service in rule.services:
        reached += service.weight
        destination = _destination(rule, service)
        paths = [match.path.value]
        if match.path.match == "prefix" and destination.prefix_rewrite.endswith("/"):
            paths.insert(0, paths[0].removesuffix("/") + "/")  # or /api/x would become //x
        for path in dict.fromkeys(paths):
            http = _http_match(match, path)
            route = UNAVAILABLE | {"match": route_match(http)}
            if service.name in upstreams and upstreams[service.name].protocol in HTTP_PROTOCOLS:
                route = route_to(upstreams[service.name], http, destination)
            if reached < total:
                share = {"numerator": reached * MILLION // total, "denominator": "MILLION"}
                route["match"]["runtime_fraction"] = {"default_value": share}
            yield route | {"name": service.name}


def _http_match(match: RuleMatch, path: str) -> HTTPMatch:
    kind = match.path.match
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


def _destination(rule: HTTPRule, service: HTTPService) -> RouteDestination:
    """The filters of ``rule`` and ``service``; the service's take precedence."""
    own, usual = service.filters, rule.filters
    retry = own.retry_filter or usual.retry_filter or RetryFilter()
    timeouts = own.timeout_filter or usual.timeout_filter or TimeoutFilter()
    return RouteDestination(
        prefix_rewrite=(own.url_rewrite or usual.url_rewrite or URLRewrite()).path,
        request_timeout=timeouts.request_timeout,
        idle_timeout=timeouts.idle_timeout,
        num_retries=retry.num_retries,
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
