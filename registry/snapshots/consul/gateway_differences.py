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
            yield from _overtaken(bound)
            if any(each != host and covers(each, host) for each in wildcards):
                yield WILDCARD_FALLBACK.found_in("config entry", f"api-gateway/{gateway.name}")


def _overtaken(routes: Sequence[HTTPRoute]) -> Iterator[Loss]:
    """Each match that loses requests to a rule which Consul tries later."""
    written = list(candidates(routes))
    ranks = [(precedence(each.match, each.rule), at) for at, each in enumerate(written)]
    in_consul = sorted(zip(written, ranks, strict=True), key=lambda pair: _consul_rank(pair[0]))
    for position, (loser, rank) in enumerate(in_consul):
        ahead = (each for each, its_rank in in_consul[position + 1 :] if its_rank < rank)
        if winner := next((each for each in ahead if _competes(each, loser)), None):
            detail = (
                f"Rules[{winner.number}] of {winner.route.name} takes requests from"
                f" Rules[{loser.number}]"
            )
            yield RULE_ORDER.found_in("config entry", f"http-route/{loser.route.name}", detail)


def _consul_rank(candidate: Candidate) -> tuple[int, ...]:
    match = candidate.match
    return -len(match.path.value), -len(match.headers), -len(match.query)


def _competes(one: Candidate, other: Candidate) -> bool:
    """Whether a request could fit both, and each would handle it in another way."""
    if not may_overlap(one.match, other.match):
        return False
    return replace(one.rule, matches=()) != replace(other.rule, matches=())
