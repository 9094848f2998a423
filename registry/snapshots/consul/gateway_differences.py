"""The requests that an imported API gateway would route differently than in Consul. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from lictor.connect.discovery.gateway_binding import bound_routes, covers, hostnames
from lictor.connect.discovery.gateway_entries import APIGateway, HTTPRoute
from lictor.connect.discovery.route_order import Candidate, candidates, may_overlap, precedence
from lictor.registry.snapshots.losses import Loss

from .deviations import RULE_ORDER, WILDCARD_FALLBACK


def in_gateway(gateway: APIGateway, routes: Sequence[HTTPRoute]) -> Iterator[Loss]:
    """The differences among those of ``routes`` that are bound to ``gateway``."""
    for listener in gateway.listeners:
        by_host: dict[str, list[HTTPRoute]] = {}
        for route in bound_routes(gateway, listener, routes):
            assert isinstance(route, HTTPRoute)
            for host in hostnames(listener, route):
                by_host.setdefault(host, []).append(route)
        wildcards = [host for host in by_host if host.startswith("*")]
        for host, bound in by_host.items():
            yield from _overtaking(bound, (gateway.name, listener.name, host))
            if any(each != host and covers(each, host) for each in wildcards):
                yield WILDCARD_FALLBACK.found_in("config entry", f"api-gateway/{gateway.name}")


def _overtaking(routes: Sequence[HTTPRoute], place: tuple[str, ...]) -> Iterator[Loss]:
    """Each match that takes requests from a rule which Consul tries earlier."""
    written = list(candidates(routes))
    ranks = [(precedence(each.match, each.rule), at) for at, each in enumerate(written)]
    in_consul = sorted(zip(written, ranks, strict=True), key=lambda pair: _consul_rank(pair[0]))
    for position, (loser, rank) in enumerate(in_consul):
        ahead = (each for each, its_rank in in_consul[position + 1 :] if its_rank < rank)
        for winner in (each for each in ahead if _competes(each, loser)):
            detail = (
                f"Rules[{winner.number}] takes requests from Rules[{loser.number}] of"
                f" {loser.route.name}"
            )
            yield RULE_ORDER.found_in(
                "config entry",
                f"http-route/{winner.route.name}",
                detail,
                evidence=(place, _access(winner), _access(loser)),
                path=("rules", winner.number),
            )


def _access(candidate: Candidate) -> object:
    """Which requests reach what, and on which conditions."""
    filters, services = candidate.rule.filters, sorted(it.name for it in candidate.rule.services)
    return candidate.match, services, filters.jwt, filters.headers, filters.url_rewrite


def _consul_rank(candidate: Candidate) -> tuple[int, ...]:
    match = candidate.match
    return -len(match.path.value), -len(match.headers), -len(match.query)


def _competes(one: Candidate, other: Candidate) -> bool:
    """Whether a request could fit both, and each would handle it in another way."""
    if not may_overlap(one.match, other.match):
        return False
    return replace(one.rule, matches=()) != replace(other.rule, matches=())
