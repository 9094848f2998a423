"""The routes that a gateway gets whose agent is older than format version 6. Pure.

That agent drops the fields that it does not know, and reads an unknown path match as any path. So a
rule that needs either keeps its requests but loses its services: the gateway answers 503.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from .gateway_binding import bound_routes
from .gateway_entries import (
    SEGMENT_PREFIX,
    APIGateway,
    Condition,
    EntryStatus,
    HTTPRoute,
    HTTPRule,
    PathMatch,
    RuleMatch,
)

TOO_OLD: Final = Condition(
    type="Programmed",
    status="False",
    reason="AgentTooOld",
    message="this agent is too old for the rules that are shown without services; its gateways"
    " answer their requests with 503. Upgrade it, and do not write this version of the entry back",
)


def for_older_agent(route: HTTPRoute, parents: Iterable[APIGateway]) -> HTTPRoute:
    """``route``, in which what needs a newer agent is closed."""
    is_guarded = any(
        listener.requirements and bound_routes(gateway, listener, [route])
        for gateway in parents
        for listener in gateway.listeners
    )
    rules = tuple(_closed(each) if is_guarded or _is_newer(each) else each for each in route.rules)
    if rules == route.rules:
        return route
    return replace(
        route, rules=rules, status=EntryStatus(conditions=(*route.status.conditions, TOO_OLD))
    )


def _is_newer(rule: HTTPRule) -> bool:
    own = rule.filters
    rewrites = [own.url_rewrite, *(each.filters.url_rewrite for each in rule.services)]
    return (
        any((own.jwt, own.request_redirect, own.cors, own.rate_limit))
        or any(each and each.hostname for each in rewrites)
        or any(each.path.match == SEGMENT_PREFIX for each in rule.matches)
    )


def _closed(rule: HTTPRule) -> HTTPRule:
    return HTTPRule(matches=tuple(one for each in rule.matches for one in _as_text(each)))


def _as_text(match: RuleMatch) -> Iterator[RuleMatch]:
    if match.path.match != SEGMENT_PREFIX:
        yield match
        return
    if stem := match.path.value.rstrip("/"):
        yield replace(match, path=PathMatch(match="exact", value=stem))
    yield replace(match, path=PathMatch(match="prefix", value=f"{stem}/"))
