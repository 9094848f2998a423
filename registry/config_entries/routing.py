"""The kinds ``service-router`` and ``service-splitter``."""

from __future__ import annotations

import math
from collections.abc import Iterator
from struct import Struct
from typing import Final

import msgspec

from lictor.connect.discovery.gateway_entries import RetryFilter
from lictor.connect.discovery.route_rules import modifier_problems, route_problems
from lictor.connect.discovery.traffic_entries import (
    Fault,
    HTTPMatch,
    RetryBudget,
    Route,
    RouteDestination,
    ServiceRouter,
    ServiceSplitter,
)
from lictor.registry.compat.mapstructure import MAX_FLOAT32, MIN_INT64

from .kind import SERVICE_READ, Kind
from .problems import below, refuse, refuse_first

RETRY_ON: Final = frozenset(
    {
        "5xx", "gateway-error", "reset", "connect-failure", "envoy-ratelimited", "retriable-4xx",
        "refused-stream", "cancelled", "deadline-exceeded", "internal", "resource-exhausted",
        "unavailable",
    }
)  # fmt: skip
MAX_BUDGET: Final = 1000
"""The limit on both numbers of a ``RetryBudget``."""
SCALE: Final = 100
"""Weights are whole hundredths of a per cent."""
_SINGLE: Final = Struct("f")


# -- routers ---------------------------------------------------------------------------------------


def check_router(entry: ServiceRouter) -> ServiceRouter:
    """The normalized router; raises Refused if it is invalid."""
    if not entry.name:
        refuse("Name is required")
    routes = None if entry.routes is None else tuple(map(_normal_route, entry.routes))
    for at, route in enumerate(routes or ()):
        refuse_first(f"Route[{at}] {problem}" for problem in _route_problems(route))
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
    return msgspec.structs.replace(route, match=match)


def _route_problems(route: Route) -> Iterator[str]:
    http = route.match.http if route.match else None
    if http is not None:
        yield from _match_problems(http)
    rewrites = route.destination is not None and route.destination.prefix_rewrite
    if rewrites and not (http and (http.path_exact or http.path_prefix)):
        yield "has a PrefixRewrite, which needs a match by PathPrefix or PathExact"
    if route.destination is not None:
        yield from _destination_problems(route.destination)


def _match_problems(http: HTTPMatch) -> Iterator[str]:
    for field, path in (("PathExact", http.path_exact), ("PathPrefix", http.path_prefix)):
        if path and not path.startswith("/"):
            yield f"{field} is \"{path}\"; begin it with '/'"
    if sum(map(bool, (http.path_exact, http.path_prefix, http.path_regex))) > 1:
        yield "has several path matches; keep PathExact, PathPrefix or PathRegex"
    yield from _matcher_problems(http)
    seen: set[str] = set()
    for method in http.methods:
        if method in seen:
            yield f'Methods has "{method}" twice'
        seen.add(method)


def _matcher_problems(http: HTTPMatch) -> Iterator[str]:
    for at, header in enumerate(http.header):
        if not header.name:
            yield f"Header[{at}] needs a Name"
        given = (header.present, header.exact, header.prefix, header.suffix, header.regex)
        if sum(map(bool, given)) != 1:
            yield f"Header[{at}] needs a single test: Exact, Prefix, Suffix, Regex or Present"
    for at, query in enumerate(http.query_param):
        if not query.name:
            yield f"QueryParam[{at}] needs a Name"
        if sum(map(bool, (query.present, query.exact, query.regex))) != 1:
            yield f"QueryParam[{at}] needs a single test: Exact, Regex or Present"


def _destination_problems(destination: RouteDestination) -> Iterator[str]:
    """Validation errors of a route destination."""
    for each in destination.retry_on:
        if each not in RETRY_ON:
            yield f'RetryOn has the unknown condition "{each}"'
    yield from budget_problems(destination)
    if destination.mirror is not None:
        yield from _percent_problems(destination.mirror.percent, "Mirror")
    if destination.fault is not None:
        yield from _fault_problems(destination.fault)


def budget_problems(retry: RouteDestination | RetryFilter) -> Iterator[str]:
    """Validation errors of the ``RetryBudget`` of ``retry``."""
    if (budget := retry.retry_budget) is None:
        return
    for name, value in (("Percent", budget.percent), ("MinPerSecond", budget.min_per_second)):
        if not 0 <= value <= MAX_BUDGET:
            yield f"RetryBudget.{name} must be between 0 and {MAX_BUDGET}"
    if budget.disabled and budget != RetryBudget(disabled=True):
        yield "RetryBudget is Disabled; remove its Percent and MinPerSecond"
    if not (
        retry.retry_on_status_codes or {*retry.retry_on} - {"connect-failure", "refused-stream"}
    ):
        yield (
            "RetryBudget limits nothing, since retries after a failed connection attempt are free;"
            " add another condition to RetryOn or RetryOnStatusCodes"
        )


def _fault_problems(fault: Fault) -> Iterator[str]:
    if fault.delay is None and fault.abort is None:
        yield "Fault must have a Delay or an Abort"
    if fault.delay is not None:
        if not fault.delay.duration or fault.delay.duration.startswith("-"):
            yield "Fault.Delay.Duration must be greater than 0"
        yield from _percent_problems(fault.delay.percent, "Fault.Delay")
    if fault.abort is not None:
        if not 400 <= fault.abort.status <= 599:
            yield "Fault.Abort.Status must be between 400 and 599"
        yield from _percent_problems(fault.abort.percent, "Fault.Abort")


def _percent_problems(percent: float, where: str) -> Iterator[str]:
    if not 0 <= percent <= 100:
        yield f"{where}.Percent must be between 0 and 100"


# -- splitters -------------------------------------------------------------------------------------


def check_splitter(entry: ServiceSplitter) -> ServiceSplitter:
    """The normalized splitter; raises Refused if it is invalid."""
    if not entry.name:
        refuse("Name is required")
    if not entry.splits:
        refuse("Splits is empty; add a split, or delete the entry")
    splits = tuple(
        msgspec.structs.replace(split, weight=percent(_hundredths(split.weight)))
        for split in entry.splits
    )
    seen: set[tuple[str, str, str]] = set()
    for split in splits:
        if split.request_headers or split.response_headers:
            continue
        target = (split.service or entry.name, split.service_subset, split.namespace)
        if target in seen:
            refuse(_twice(*target))
        seen.add(target)
    total = sum(_hundredths(split.weight) for split in splits)
    if total != 100 * SCALE:
        shown = _single(sum(_single(split.weight) for split in splits))
        refuse(f"the weights of Splits add up to {shown:g}; make that 100")
    for at, split in enumerate(splits):
        if split.weight < 0:
            refuse(f"Splits[{at}].Weight must not be negative")
    for at, split in enumerate(splits):
        refuse_first(below(f"Splits[{at}]", modifier_problems(split)))
    return msgspec.structs.replace(entry, splits=splits)


def _twice(service: str, subset: str, namespace: str) -> str:
    return (
        f'two Splits lead to the service "{service}" (subset "{subset}", namespace '
        f'"{namespace}") and change no headers; merge them'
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


KINDS: Final = (
    Kind(ServiceSplitter, check_splitter, read=SERVICE_READ, write="service", write_order=60),
    Kind(ServiceRouter, check_router, read=SERVICE_READ, write="service", write_order=70),
)
