"""Where each route of a service or of a gateway's entry ends, under a set of entries. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from lictor.connect.discovery.chain import Overrides
from lictor.connect.discovery.config_entries import WILDCARD, IngressGateway
from lictor.connect.discovery.gateway_entries import AnyRoute, HTTPRoute
from lictor.connect.discovery.route_labels import gateway_labels, router_labels
from lictor.connect.traffic.telemetry import DEFAULT_ROUTE
from lictor.registry.doctor.calls import Branch, branches_of, routes_of
from lictor.registry.model.records import AnyConfigEntry

from .draft import Entries

ANY_PROTOCOL: Final = Overrides(protocol="http")
"""The servers check the protocols, also those that the token may not read."""


class Path(NamedTuple):
    """One route."""

    called: tuple[str, ...]
    """The services in whose figures its traffic is counted."""
    branches: tuple[Branch, ...]


def paths_of_service(entries: Entries, name: str) -> dict[str, Path]:
    """The routes by label, up to the first that takes every request. Raises NoChain."""
    chain = entries.chain(name, ANY_PROTOCOL)
    routes = routes_of(chain)
    found = {}
    for label, route in zip(router_labels(it.definition for it in routes), routes, strict=True):
        found[label] = Path((name,), tuple(branches_of(chain, route)))
        if label == DEFAULT_ROUTE:
            break
    return found


def paths_of_gateway(entries: Entries, entry: AnyConfigEntry | None) -> dict[str, Path]:
    """The rules or listeners of ``entry``, each through the last route of its services.

    Raises:
        NoChain: the entries of one of these services conflict.
    """
    found = {}
    for label, weights in _backends(entry):
        branches: list[Branch] = []
        for name, weight in weights.items():
            chain, share = entries.chain(name, ANY_PROTOCOL), weight / sum(weights.values())
            ends = branches_of(chain, routes_of(chain)[-1])
            branches += (each._replace(weight=each.weight * share) for each in ends)
        found[label] = Path(tuple(weights), tuple(branches))
    return found


def _backends(entry: AnyConfigEntry | None) -> Iterator[tuple[str, dict[str, int]]]:
    """Each label with the weights of its services."""
    if isinstance(entry, HTTPRoute):
        for label, rule in zip(gateway_labels(entry), entry.rules, strict=True):
            weighted = {each.name: int(each.weight) for each in rule.services if each.weight}
            yield label, weighted or {each.name: 1 for each in rule.services}
    elif isinstance(entry, AnyRoute):
        yield DEFAULT_ROUTE, dict.fromkeys(entry.service_names, 1)
    elif isinstance(entry, IngressGateway):
        for listener in entry.listeners or ():
            for service in listener.services or ():
                hosts = ("",) if listener.protocol == "tcp" else service.hosts or (service.name,)
                for host in hosts if service.name != WILDCARD else ():
                    yield f"{host}:{listener.port}", {service.name: 1}
