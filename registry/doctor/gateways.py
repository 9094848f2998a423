"""Checks of gateways: their routes, and the intentions of the services behind them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from lictor.connect.discovery.config_entries import KIND_OF, WILDCARD, IngressGateway
from lictor.connect.discovery.gateway_binding import faults
from lictor.connect.discovery.gateway_entries import APIGateway, HTTPRoute, TCPRoute
from lictor.registry.limits.budget import metered
from lictor.registry.model.records import AnyConfigEntry

from .facts import Facts, Finding, error, known
from .mesh import denied_calls


def backends(entries: Iterable[AnyConfigEntry]) -> list[tuple[str, str]]:
    """Each gateway with each service that its bound routes or its listeners name."""
    found: set[tuple[str, str]] = set()
    for entry in metered(entries):
        if isinstance(entry, IngressGateway):
            found.update((entry.name, each) for each in entry.linked_services() if each != WILDCARD)
        elif isinstance(entry, HTTPRoute | TCPRoute):
            bound = (each.resource for each in entry.status.conditions if each.reason == "Bound")
            found.update((one.name, name) for one in bound if one for name in entry.service_names)
    return sorted(found)


def invalid_entries(facts: Facts) -> Iterator[Finding]:
    """API gateways and their routes are accepted and bound."""
    for entry in metered(known(facts.entries)):
        if isinstance(entry, APIGateway | HTTPRoute | TCPRoute):
            subject = f"{KIND_OF[type(entry)]}/{entry.name}"
            fix = "Correct the entry, or the one that it refers to, with `lictor config write`."
            yield from (error(subject, fault, fix) for fault in faults(entry.status))


def denied_backends(facts: Facts) -> Iterator[Finding]:
    """Intentions allow gateways to call the services behind them."""
    for gateway, service, reason in denied_calls(facts, backends(known(facts.entries))):
        yield error(
            f"{gateway} => {service}",
            f"the gateway is denied: {reason}",
            f"Allow it with `lictor intention create -replace {gateway} {service}`.",
        )
