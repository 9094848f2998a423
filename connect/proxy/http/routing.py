"""The route table of an upstream, compiled from its discovery chain. Pure, given an rng.

Routes match the normalized path. The request keeps the path as it was written.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from dataclasses import dataclass, replace
from itertools import accumulate
from random import Random
from typing import Final

from lictor.connect.discovery.chain import Chain, ChainRoute, ChainSplit
from lictor.connect.discovery.route_header import encoded, reaches_proxy
from lictor.connect.discovery.route_labels import router_labels
from lictor.connect.discovery.route_rules import REWRITE
from lictor.connect.discovery.sticky_splits import split_hash
from lictor.connect.discovery.traffic_entries import (
    Fault,
    HashPolicy,
    HTTPMatch,
    Route,
    RouteDestination,
    Split,
)
from lictor.connect.intentions.paths import (
    BAD_REWRITE,
    BadTarget,
    Target,
    leaves_prefix,
    normalized,
)
from lictor.connect.intentions.permissions import HeaderPermission, HTTPPermission, Request, as_text
from lictor.connect.proxy.policy.retries import RetryPolicy, retry_policy
from lictor.connect.proxy.policy.route_budget import RouteBudgets
from lictor.connect.proxycfg.snapshot import Upstream
from lictor.connect.traffic.telemetry import DEFAULT_ROUTE
from lictor.registry.compat import durations

from .attributes import parameters, request_hash, with_pseudo_headers
from .headers import HeaderEdits, edits_of
from .interfaces import DEFAULT_TIMEOUTS, NO_TIMEOUT, REQUEST_TIMEOUT, Timeouts
from .parser import RequestHead

_POINTS: Final = 10_000
"""Weights are percentages with two decimals."""
_DOT_SEGMENT: Final = re.compile(r"/(?:\.|%2e){1,2}(?:/|$)", re.IGNORECASE)


class Match:
    """The conditions of one route."""

    def __init__(self, http: HTTPMatch) -> None:
        self._fold = http.case_insensitive
        self._path = self._folded(normalized(http.path_exact or http.path_prefix))
        self._exact = bool(http.path_exact)
        headers = tuple(
            HeaderPermission(
                name=each.name,
                present=each.present,
                exact=each.exact,
                prefix=each.prefix,
                suffix=each.suffix,
                regex=each.regex,
                invert=each.invert,
            )
            for each in http.header
        )
        self._pseudo = any(each.name.startswith(":") for each in headers)
        rest = HTTPPermission(path_regex=http.path_regex, methods=http.methods, header=headers)
        self._rest = None if rest == HTTPPermission() else rest
        self._query = [
            HeaderPermission(name=q.name, present=q.present, exact=q.exact, regex=q.regex)
            for q in http.query_param
        ]

    def _folded(self, path: str) -> str:
        return path.lower() if self._fold else path

    def matches(self, head: RequestHead, target: Target) -> bool:
        """Whether the request satisfies every condition."""
        path = target.path.lower() if self._fold else target.path
        if path != self._path if self._exact else not path.startswith(self._path):
            return False
        if self._rest is not None:
            headers = with_pseudo_headers(head) if self._pseudo else head.headers
            headers = as_text(headers) if self._rest.header else ()
            request = Request(method=head.method, path=target.path, headers=headers)
            if not self._rest.matches(request):
                return False
        if not self._query:
            return True
        given = parameters(target.query)
        return all(
            each.name in given and each.matches({each.name.lower(): given[each.name]})
            for each in self._query
        )

    def rewritten(self, target: Target, prefix: str) -> str:
        """The target of a matching request, with ``prefix`` in place of the matched part.

        Raises:
            BadTarget: the result could be read as a path outside ``prefix``.
        """
        raw = target.raw
        rest = "" if self._exact else target.path[len(self._path) :]
        # the rest stays as it was written, unless its dot segments could leave the new prefix
        as_written = raw and not self._exact and raw.lower().startswith(self._path.lower())
        if as_written and not _DOT_SEGMENT.search(raw):
            rest = raw[len(self._path) :]
        if leaves_prefix(prefix, rest):
            raise BadTarget(BAD_REWRITE)
        path = prefix + rest
        return (path if path[0] == "/" else f"/{path}") + target.query


@dataclass(frozen=True, slots=True)
class Action:
    """What happens to a request: one route's destination combined with one leg of a split."""

    resolver: str
    """The name of its node in the chain; empty without a chain."""
    match: Match | None = None
    prefix_rewrite: str = ""
    request_headers: HeaderEdits | None = None
    response_headers: HeaderEdits | None = None
    timeouts: Timeouts = DEFAULT_TIMEOUTS
    retry: RetryPolicy | None = None
    hash_policies: tuple[HashPolicy, ...] = ()
    mirror: str = ""
    """The resolver that gets copies."""
    mirror_percent: float = 0.0
    fault: Fault | None = None
    label: str = DEFAULT_ROUTE
    """The route's name in traffic figures."""
    route_header: str = ""
    """The label as it is sent to the callee's proxy; empty if it is not."""

    def target(self, target: Target) -> str:
        """The request target to forward. Raises BadTarget."""
        if self.prefix_rewrite and self.match is not None:
            return self.match.rewritten(target, self.prefix_rewrite)
        return target.as_written


class _Route:
    """A route and the actions of its legs."""

    def __init__(self, chain: Chain, route: ChainRoute, label: str, timeout: float) -> None:
        given = route.definition.match
        self.match = Match(given.http) if given and given.http else None
        legs = chain.nodes[route.next_node].splits or (
            ChainSplit(weight=100, next_node=route.next_node),
        )
        self.actions = [_action(chain, route, leg, self.match, label, timeout) for leg in legs]
        self.weights = list(accumulate(max(leg.weight, 0) for leg in legs))
        self.split_hash = split_hash(chain, chain.nodes[route.next_node])


class RouteTable:
    """Chooses the action for each request to one upstream."""

    def __init__(self, upstream: Upstream) -> None:
        self._routes: list[_Route] = []
        self.has_router = False
        """Whether anything but a split applies to requests."""
        if (chain := upstream.chain) is not None:
            only = ChainRoute(definition=Route(), next_node=chain.start_node)
            routes = chain.nodes[chain.start_node].routes or (only,)
            self.has_router = routes != (only,)
            labels = router_labels(route.definition for route in routes)
            timeout = REQUEST_TIMEOUT if upstream.has_default_timeout else NO_TIMEOUT
            self._routes = [
                _Route(chain, *each, timeout) for each in zip(routes, labels, strict=True)
            ]

    def attach(self, budgets: RouteBudgets) -> None:
        """Give each action that has a retry budget its state."""
        for position, route in enumerate(self._routes):
            for leg, action in enumerate(route.actions):
                if (retry := action.retry) is not None and retry.limits is not None:
                    budget = budgets.of(position, action.resolver, retry.limits)
                    route.actions[leg] = replace(action, retry=replace(retry, budget=budget))
        budgets.drop_unused()

    def action(self, head: RequestHead, target: Target, rng: Random) -> Action:
        """The action of the first route that matches; the last route matches everything."""
        if not self._routes:
            return _NO_CHAIN
        for route in self._routes:
            if route.match is None or route.match.matches(head, target):
                break
        if len(route.actions) == 1:
            return route.actions[0]
        if route.split_hash:
            hashed, _ = request_hash(route.split_hash, head, lambda: "", rng)
            if hashed is not None:
                point = (hashed % _POINTS + 0.5) / _POINTS * route.weights[-1]
                return route.actions[bisect_right(route.weights, point)]
        return rng.choices(route.actions, cum_weights=route.weights)[0]


_NO_CHAIN: Final = Action("")


def _action(
    chain: Chain,
    route: ChainRoute,
    leg: ChainSplit,
    match: Match | None,
    label: str,
    timeout: float,
) -> Action:
    destination = route.definition.destination or RouteDestination()
    split = leg.definition or Split(weight=0)
    node = chain.nodes[leg.next_node]
    assert node.resolver is not None, "the compiler flattens splitters"
    retry = retry_policy(destination)
    request = _seconds(destination.request_timeout or node.resolver.request_timeout)
    rewrite = destination.prefix_rewrite
    return Action(
        resolver=leg.next_node,
        match=match,
        prefix_rewrite=rewrite if REWRITE.fullmatch(rewrite) else "",
        # as in Envoy, the route's changes follow the split's, and so override them
        request_headers=edits_of(split.request_headers, destination.request_headers),
        response_headers=edits_of(split.response_headers, destination.response_headers),
        timeouts=Timeouts(
            response=request or timeout,
            spans_retries=request is not None or retry is not None,
            spans_body=request is not None,
            idle=_seconds(destination.idle_timeout),
        ),
        retry=retry,
        hash_policies=node.load_balancer.hash_policies if node.load_balancer else (),
        mirror=route.mirror_node,
        mirror_percent=destination.mirror.percent if destination.mirror else 0.0,
        fault=destination.fault,
        label=label,
        route_header=encoded(label)
        if label != DEFAULT_ROUTE and reaches_proxy(chain, node)
        else "",
    )


def _seconds(duration: str) -> float | None:
    """A timeout; ``None`` if unset. As in Consul, a negative one disables the timeout."""
    if not duration:
        return None
    return NO_TIMEOUT if duration.startswith("-") else durations.parse(duration)
