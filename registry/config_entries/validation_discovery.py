"""Normalization and validation of the discovery chain's entries: routers, splitters, resolvers."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator
from struct import Struct
from typing import Final

import msgspec

from lictor.connect.discovery.config_entries import (
    WILDCARD,
)
from lictor.connect.discovery.route_rules import route_problems
from lictor.connect.discovery.traffic_entries import (
    HTTPMatch,
    Route,
    ServiceResolver,
    ServiceRouter,
    ServiceSplitter,
)
from lictor.registry.compat.mapstructure import MAX_FLOAT32, MIN_INT64
from lictor.registry.errors import Refused
from lictor.registry.filter import HEALTH_FIELDS, compile_filter

from . import validation_1_9
from .refusal import refuse, refuse_first

SCALE: Final = 100
"""Weights are whole hundredths of a per cent."""

_SINGLE: Final = Struct("f")

SUBSET: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
MAX_SUBSET: Final = 63


def check_router(entry: ServiceRouter) -> ServiceRouter:
    """The normalized router; raises Refused if it is invalid."""
    if not entry.name:
        refuse("Name is required")
    routes = None if entry.routes is None else tuple(map(_normal_route, entry.routes))
    for at, route in enumerate(routes or ()):
        problem = next(_route_problems(route), None)
        if problem:
            refuse(f"Route[{at}] {problem}")
    for at, route in enumerate(routes or ()):  # last, because Consul does not check these
        refuse_first(f"Route[{at}] {problem}" for problem in route_problems(route))
    return msgspec.structs.replace(entry, routes=routes)


def _normal_route(route: Route) -> Route:
    http = route.match.http if route.match else None
    if route.match is None or http is None or not http.methods:
        return route
    methods = tuple(method.upper() for method in http.methods)
    match = msgspec.structs.replace(
        route.match, http=msgspec.structs.replace(http, methods=methods)
    )
    destination = route.destination
    if destination is not None and not destination.namespace:
        # a quirk of Consul 1.8: only routes with methods get it
        destination = msgspec.structs.replace(destination, namespace="default")
    return msgspec.structs.replace(route, match=match, destination=destination)


def _route_problems(route: Route) -> Iterator[str]:
    http = route.match.http if route.match else None
    if http is not None:
        yield from _match_problems(http)
    rewrites = route.destination is not None and route.destination.prefix_rewrite
    if rewrites and not (http and (http.path_exact or http.path_prefix)):
        yield "cannot make use of PrefixRewrite without configuring either PathExact or PathPrefix"
    if route.destination is not None:
        yield from validation_1_9.destination_problems(route.destination)


def _match_problems(http: HTTPMatch) -> Iterator[str]:
    for field, path in (("PathExact", http.path_exact), ("PathPrefix", http.path_prefix)):
        if path and not path.startswith("/"):
            yield f"{field} doesn't start with '/': \"{path}\""
    if sum(map(bool, (http.path_exact, http.path_prefix, http.path_regex))) > 1:
        yield "should only contain at most one of PathExact, PathPrefix, or PathRegex"
    yield from _matcher_problems(http)
    seen: set[str] = set()
    for method in http.methods:
        if method in seen:
            yield f'Methods contains "{method}" more than once'
        seen.add(method)


def _matcher_problems(http: HTTPMatch) -> Iterator[str]:
    for at, header in enumerate(http.header):
        if not header.name:
            yield f"Header[{at}] missing required Name field"
        given = (header.present, header.exact, header.prefix, header.suffix, header.regex)
        if sum(map(bool, given)) != 1:
            yield (
                f"Header[{at}] should only contain one of Present, Exact, Prefix, Suffix, or Regex"
            )
    for at, query in enumerate(http.query_param):
        if not query.name:
            yield f"QueryParam[{at}] missing required Name field"
        if sum(map(bool, (query.present, query.exact, query.regex))) != 1:
            yield f"QueryParam[{at}] should only contain one of Present, Exact, or Regex"


def check_splitter(entry: ServiceSplitter) -> ServiceSplitter:
    """The normalized splitter; raises Refused if it is invalid."""
    if not entry.name:
        refuse("Name is required")
    if not entry.splits:
        refuse("no splits configured")
    splits = tuple(
        msgspec.structs.replace(split, weight=percent(_hundredths(split.weight)))
        for split in entry.splits
    )
    seen: set[tuple[str, str, str]] = set()
    for split in splits:
        target = (split.service or entry.name, split.service_subset, split.namespace)
        if target in seen:
            refuse(_twice(*target))
        seen.add(target)
    total = sum(_hundredths(split.weight) for split in splits)
    if total != 100 * SCALE:
        shown = _single(sum(_single(split.weight) for split in splits))
        refuse(f"the sum of all split weights must be 100, not {shown:f}")
    for at, split in enumerate(splits):
        if split.weight < 0:
            refuse(f"Splits[{at}].Weight must not be negative")
    refuse_first(validation_1_9.splitter_problems(entry))
    return msgspec.structs.replace(entry, splits=splits)


def _twice(service: str, subset: str, namespace: str) -> str:
    return (
        f'split destination occurs more than once: service="{service}", '
        f'subset="{subset}", namespace="{namespace}"'
    )


def percent(hundredths: int) -> int | float:
    """A weight as stored: an integer if it is whole."""
    whole, rest = divmod(hundredths, SCALE)
    return hundredths / SCALE if rest else whole


def _hundredths(weight: float) -> int:
    """``weight`` in hundredths, rounded half away from zero as in Go; ``MIN_INT64`` on overflow."""
    scaled = _single(_single(weight) * SCALE)
    if not abs(scaled) < -MIN_INT64:
        return MIN_INT64
    return int(scaled + 0.5) if scaled >= 0 else -int(-scaled + 0.5)


def _single(number: float) -> float:
    """``number`` rounded to float32."""
    if abs(number) > MAX_FLOAT32:
        return math.copysign(math.inf, number)
    return float(_SINGLE.unpack(_SINGLE.pack(number))[0])


def check_resolver(entry: ServiceResolver) -> ServiceResolver:
    """The normalized resolver; raises Refused if it is invalid."""
    if not entry.name:
        refuse("Name is required")
    for name in entry.subsets:
        _check_subset(name)
    if entry.default_subset and entry.default_subset not in entry.subsets:
        refuse(f'DefaultSubset "{entry.default_subset}" is not a valid subset')
    if entry.redirect and entry.failover:
        refuse("Redirect and Failover cannot both be set")
    _check_redirect(entry)
    _check_failover(entry)
    if entry.connect_timeout.startswith("-"):
        refuse(f"Bad ConnectTimeout '{entry.connect_timeout}', must be >= 0")
    refuse_first(validation_1_9.resolver_problems(entry))
    for name, subset in entry.subsets.items():
        try:
            compile_filter(subset.filter, HEALTH_FIELDS)
        except Refused as error:
            refuse(f'Filter for subset "{name}" is not a valid expression: {error}')
    return entry


def _check_subset(name: str) -> None:
    if not name:
        refuse("Subset defined with empty name")
    if len(name) > MAX_SUBSET:
        refuse(f'Subset "{name}" is invalid: must be non-empty and 63 characters or fewer')
    if not SUBSET.fullmatch(name):
        refuse(
            f'Subset "{name}" is invalid: must be 63 characters or fewer, begin or end with lower'
            " case alphanumeric characters, and contain lower case alphanumeric characters or"
            " '-' in between"
        )


def _check_redirect(entry: ServiceResolver) -> None:
    redirect = entry.redirect
    if redirect is None:
        return
    if not (
        redirect.service or redirect.service_subset or redirect.namespace or redirect.datacenter
    ):
        refuse("Redirect is empty")
    if not redirect.service:
        for field, value in (
            ("ServiceSubset", redirect.service_subset),
            ("Namespace", redirect.namespace),
        ):
            if value:
                refuse(f"Redirect.{field} defined without Redirect.Service")
        return
    wanted = redirect.service_subset
    if redirect.service == entry.name and wanted and wanted not in entry.subsets:
        refuse(f'Redirect.ServiceSubset "{wanted}" is not a valid subset of "{entry.name}"')


def _check_failover(entry: ServiceResolver) -> None:
    for subset, failover in sorted(entry.failover.items()):
        name = f'Bad Failover["{subset}"]'
        if subset != WILDCARD and subset not in entry.subsets:
            refuse(f"{name}: not a valid subset")
        if not (
            failover.service
            or failover.service_subset
            or failover.namespace
            or failover.datacenters
            or failover.targets
        ):
            refuse(f"{name} one of Service, ServiceSubset, Namespace, or Datacenters is required")
        wanted = failover.service_subset
        if wanted and failover.service in {"", entry.name} and wanted not in entry.subsets:
            refuse(f'{name}.ServiceSubset "{wanted}" is not a valid subset of "{failover.service}"')
        if "" in failover.datacenters:
            refuse(f"{name}.Datacenters: found empty datacenter")
