"""Which routes bind to which listeners of an API gateway, and the status that says so. Pure.

Source: the types and reasons of the conditions are Consul's.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from .gateway_entries import (
    API_GATEWAY,
    AnyRoute,
    APIGateway,
    APIListener,
    Condition,
    EntryStatus,
    HTTPRoute,
    ResourceReference,
)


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


def is_accepted(status: EntryStatus) -> bool:
    """Whether the entry with ``status`` is valid."""
    return any((each.type, each.status) == ("Accepted", "True") for each in status.conditions)


def _condition(
    type_: str, reason: str, message: str, about: ResourceReference | None = None, *, holds: bool
) -> Condition:
    return Condition(type=type_, status=str(holds), reason=reason, message=message, resource=about)


def acceptance(route: AnyRoute, protocol_of: Callable[[str], str]) -> Condition:
    """Whether ``route`` is valid, given the protocol of each service."""
    if not route.service_names:
        message = "the route must target at least one service"
        return _condition("Accepted", "NoUpstreamServicesTargeted", message, holds=False)
    for name in route.service_names if isinstance(route, HTTPRoute) else ():
        if (protocol := protocol_of(name)) not in {"http", "http2", "grpc"}:
            message = f'service "{name}" has the protocol "{protocol}", which is not HTTP'
            return _condition("Accepted", "InvalidDiscoveryChain", message, holds=False)
    return _condition("Accepted", "Accepted", "route is valid", holds=True)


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
            reason, message = "GatewayNotFound", "gateway was not found"
        elif accepted.status != "True":
            message = "the route is not accepted"
        elif not (found := [one for one in gateway.listeners if _accepts(one, route, parent)]):
            message = "no listener has this name, the route's protocol and one of its hostnames"
        elif not isinstance(route, HTTPRoute) and not any(
            bound_routes(gateway, one, [route, *rivals])[0].name == route.name for one in found
        ):
            message = "an older route is bound to the TCP listener"
        else:
            reason, message = "Bound", "successfully bound route"
        conditions.append(_condition("Bound", reason, message, parent, holds=reason == "Bound"))
    return EntryStatus(conditions=tuple(conditions))


def gateway_status(
    gateway: APIGateway, routes: Iterable[AnyRoute], exists: Callable[[ResourceReference], bool]
) -> EntryStatus:
    """The status of ``gateway``, given the accepted TCP ``routes`` and the certificates."""
    accepted = _condition("Accepted", "Accepted", "gateway is valid", holds=True)
    conditions = list(_listener_conditions(gateway, list(routes), exists))
    if any(each.reason == "InvalidCertificateRef" for each in conditions):
        message = "gateway references invalid certificates"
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
            message = "listener has no route conflicts"
            yield _condition("Conflicted", "NoConflict", message, own, holds=False)
        if missing := [each for each in listener.tls.certificates if not exists(each)]:
            message = "not found: " + ", ".join(f"{each.kind}/{each.name}" for each in missing)
            yield _condition("ResolvedRefs", "InvalidCertificateRef", message, own, holds=False)
        else:
            yield _condition("ResolvedRefs", "ResolvedRefs", "resolved refs", own, holds=True)
