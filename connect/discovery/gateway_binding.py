"""Which routes bind to which listeners of an API gateway, and the status that says so. Pure.

Source: the types and reasons of the conditions are Consul's; ``UnsupportedValue`` is the
Kubernetes Gateway API's.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from .compiler import HTTP_LIKE
from .gateway_entries import (
    API_GATEWAY,
    FILE_CERTIFICATE,
    INLINE_CERTIFICATE,
    TCP_ROUTE,
    AnyRoute,
    APIGateway,
    APIListener,
    Condition,
    EntryStatus,
    HTTPRoute,
    HTTPRule,
    ResourceReference,
    TCPRoute,
)
from .route_rules import MAX_HEADERS, change_problems, is_parameter

EXCLUSIVE_KIND: Final = TCP_ROUTE
"""The kind of route of which a listener serves only one."""


def exclusive_parents(entry: object) -> Collection[str]:
    """The lower-cased names of the gateways at which ``entry`` needs a listener to itself."""
    return {each.name.lower() for each in entry.parents} if isinstance(entry, TCPRoute) else ()


def competing_routes(entries: Iterable[object]) -> list[AnyRoute]:
    """Those of ``entries`` that are accepted, and need a listener to themselves."""
    return [each for each in entries if isinstance(each, TCPRoute) and each.services]


def covers(pattern: str, host: str) -> bool:
    """Whether ``pattern`` (a name, ``*.suffix`` or ``*``) matches all that ``host`` does."""
    return pattern == host or (pattern.startswith("*") and host.endswith(pattern[1:]))


def hostnames(listener: APIListener, route: HTTPRoute) -> list[str]:
    """The host names that both accept; ``*`` is any."""
    own = listener.hostname or "*"
    found = (
        each if covers(own, each) else own
        for each in route.hostnames or ("*",)
        if covers(own, each) or covers(each, own)
    )
    return list(dict.fromkeys(found))


def _accepts(listener: APIListener, route: AnyRoute, parent: ResourceReference) -> bool:
    if parent.section_name not in {"", listener.name}:
        return False
    if isinstance(route, HTTPRoute):
        return listener.protocol == "http" and bool(hostnames(listener, route))
    return listener.protocol == "tcp"


def bound_routes(
    gateway: APIGateway, listener: APIListener, routes: Iterable[AnyRoute]
) -> list[AnyRoute]:
    """Those of ``routes`` that bind to ``listener``, oldest first; TCP serves only the first."""
    found = (
        route
        for route in routes
        if any(
            parent.name.lower() == gateway.name.lower() and _accepts(listener, route, parent)
            for parent in route.parents
        )
    )
    return sorted(found, key=lambda route: (route.create_index, route.name))


def rule_problems(rule: HTTPRule) -> Iterator[str]:
    """What Envoy would reject in ``rule``. Earlier releases stored such rules."""
    for at, match in enumerate(rule.matches):
        if not all(is_parameter(each.name) for each in match.query):
            yield f"Matches[{at}].Query: a Name is missing or too long"
    own = [(f"Services[{at}].", each) for at, each in enumerate(rule.services)]
    for field, side in (("Filters", "filters"), ("ResponseFilters", "response_filters")):
        counts = []
        for where, owner in (("", rule), *own):
            changes = getattr(owner, side).headers
            counts.append(sum(len(each.add) + len(each.set) for each in changes))
            for at, each in enumerate(changes):
                problems = change_problems(each, envoy=True)
                yield from (f"{where}{field}.Headers[{at}].{problem}" for problem in problems)
        vary = side == "response_filters" and rule.filters.cors is not None
        if counts[0] + max(counts[1:], default=0) + vary > MAX_HEADERS:
            yield f"{field}.Headers may add and set at most {MAX_HEADERS} headers"


def served(route: HTTPRoute) -> HTTPRoute:
    """``route`` as a gateway serves it. An invalid rule keeps its requests, and has no service."""
    rules = []
    for rule in route.rules:
        if not any(rule_problems(rule)):
            rules.append(rule)
            continue
        matches = [one for one in rule.matches if all(is_parameter(q.name) for q in one.query)]
        if matches or not rule.matches:
            rules.append(HTTPRule(matches=tuple(matches)))
    return replace(route, rules=tuple(rules))


def faults(status: EntryStatus) -> Iterator[str]:
    """A sentence for each condition of ``status`` that is a problem."""
    for each in status.conditions:
        if (each.status == "True") == (each.type == "Conflicted"):
            about = each.resource
            where = "/".join(filter(None, (about.name, about.section_name))) if about else ""
            subject = {"Accepted": "not accepted", "Bound": f"not bound to {where}"}
            yield f"{subject.get(each.type, f'listener {where}')} ({each.reason}): {each.message}"


def _condition(
    type_: str, reason: str, message: str, about: ResourceReference | None = None, *, holds: bool
) -> Condition:
    return Condition(type=type_, status=str(holds), reason=reason, message=message, resource=about)


def acceptance(route: AnyRoute, protocol_of: Callable[[str], str]) -> Condition:
    """Whether ``route`` is valid, given the protocol of each service."""
    rules = route.rules if isinstance(route, HTTPRoute) else ()
    if not route.service_names and not any(each.filters.request_redirect for each in rules):
        message = "the route has no Services"
        return _condition("Accepted", "NoUpstreamServicesTargeted", message, holds=False)
    for name in route.service_names if isinstance(route, HTTPRoute) else ():
        if (protocol := protocol_of(name)) not in HTTP_LIKE:
            message = (
                f'service "{name}" has the protocol "{protocol}", which is not HTTP;'
                " its requests get 503"
            )
            return _condition("Accepted", "InvalidDiscoveryChain", message, holds=False)
    for at, rule in enumerate(route.rules if isinstance(route, HTTPRoute) else ()):
        for problem in rule_problems(rule):
            message = f"Rules[{at}].{problem}; the requests of this rule get 503"
            return _condition("Accepted", "UnsupportedValue", message, holds=False)
    return _condition("Accepted", "Accepted", "the route has no errors", holds=True)


def route_status(
    route: AnyRoute,
    accepted: Condition,
    gateway_of: Callable[[str], APIGateway | None],
    routes: Iterable[AnyRoute],
) -> EntryStatus:
    """The status of ``route``. ``routes`` has the accepted TCP routes that it competes with."""
    conditions, rivals = [accepted], list(routes)
    for parent in route.parents:
        gateway, reason = gateway_of(parent.name), "FailedToBind"
        if gateway is None:
            reason, message = "GatewayNotFound", "no such gateway exists"
        elif accepted.status != "True" and not isinstance(route, HTTPRoute):
            message = "the route is not accepted"
        elif not (found := [one for one in gateway.listeners if _accepts(one, route, parent)]):
            message = "no listener has this name, the route's protocol and one of its hostnames"
        elif not isinstance(route, HTTPRoute) and not any(
            bound_routes(gateway, one, [route, *rivals])[0].name == route.name for one in found
        ):
            message = "an older route is bound to the TCP listener"
        else:
            reason, message = "Bound", "the gateway serves the route"
        conditions.append(_condition("Bound", reason, message, parent, holds=reason == "Bound"))
    return EntryStatus(conditions=tuple(conditions))


def gateway_status(
    gateway: APIGateway, routes: Iterable[AnyRoute], exists: Callable[[ResourceReference], bool]
) -> EntryStatus:
    """The status of ``gateway``, given the accepted TCP ``routes`` and the certificates."""
    accepted = _condition("Accepted", "Accepted", "the gateway has no errors", holds=True)
    conditions = list(_listener_conditions(gateway, list(routes), exists))
    if any(each.reason == "InvalidCertificateRef" for each in conditions):
        message = "a certificate of a listener is missing"
        accepted = _condition("Accepted", "InvalidCertificates", message, holds=False)
    return EntryStatus(conditions=(accepted, *conditions))


def _listener_conditions(
    gateway: APIGateway, routes: list[AnyRoute], exists: Callable[[ResourceReference], bool]
) -> Iterator[Condition]:
    for listener in gateway.listeners:
        own = ResourceReference(kind=API_GATEWAY, name=gateway.name, section_name=listener.name)
        bound = bound_routes(gateway, listener, routes)
        if listener.protocol == "tcp" and len(bound) > 1:
            message = f'a TCP listener serves one route; it serves "{bound[0].name}"'
            yield _condition("Conflicted", "RouteConflict", message, own, holds=True)
        else:
            message = "no routes compete for the listener"
            yield _condition("Conflicted", "NoConflict", message, own, holds=False)
        if missing := [each for each in listener.tls.certificates if not exists(each)]:
            message = "not found: " + ", ".join(_missing(each, exists) for each in missing)
            yield _condition("ResolvedRefs", "InvalidCertificateRef", message, own, holds=False)
        else:
            yield _condition(
                "ResolvedRefs", "ResolvedRefs", "all that it refers to exists", own, holds=True
            )


def _missing(certificate: ResourceReference, exists: Callable[[ResourceReference], bool]) -> str:
    other = FILE_CERTIFICATE if certificate.kind == INLINE_CERTIFICATE else INLINE_CERTIFICATE
    text = f"{certificate.kind}/{certificate.name}"
    if exists(replace(certificate, kind=other)):
        return f'{text} (to use {other}/{certificate.name}, add Kind = "{other}" to the reference)'
    return text
