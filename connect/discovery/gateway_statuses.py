"""Computes the status of an API gateway or a route from the entries that it depends on. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from . import gateway_binding as binding
from .gateway_entries import (
    API_GATEWAY,
    AnyRoute,
    AnyWithStatus,
    APIGateway,
    EntryStatus,
    ResourceReference,
)


class GatewayStatuses:
    """The statuses in one set of entries.

    ``entry`` finds an entry by kind and name. ``exclusive_routes`` lists the routes that need a
    listener of the gateway with that lower-case name to themselves.
    """

    def __init__(
        self,
        entry: Callable[[str, str], object],
        exclusive_routes: Callable[[str], Iterable[object]],
        protocol_of: Callable[[str], str],
    ) -> None:
        self._entry = entry
        self._exclusive_routes = exclusive_routes
        self._protocol_of = protocol_of
        self._routes_of: dict[str, list[AnyRoute]] = {}

    def of(self, entry: AnyWithStatus) -> EntryStatus:
        """The status of ``entry``."""
        if isinstance(entry, APIGateway):
            return binding.gateway_status(entry, self._competing(entry.name), self._exists)
        gateways = binding.exclusive_parents(entry)
        rivals = [each for name in gateways for each in self._competing(name)]
        acceptance = binding.acceptance(entry, self._protocol_of)
        return binding.route_status(entry, acceptance, self._gateway, rivals)

    def _competing(self, gateway: str) -> list[AnyRoute]:
        name = gateway.lower()
        if name not in self._routes_of:
            self._routes_of[name] = binding.competing_routes(self._exclusive_routes(name))
        return self._routes_of[name]

    def _gateway(self, name: str) -> APIGateway | None:
        found = self._entry(API_GATEWAY, name)
        return found if isinstance(found, APIGateway) else None

    def _exists(self, reference: ResourceReference) -> bool:
        return self._entry(reference.kind, reference.name) is not None
