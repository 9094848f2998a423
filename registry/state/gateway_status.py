"""Gives API gateways and their routes a status when they are read."""

from __future__ import annotations

from msgspec.structs import replace

from lictor.connect.discovery import gateway_binding as binding
from lictor.connect.discovery.compiler import protocol_of
from lictor.connect.discovery.gateway_entries import (
    API_GATEWAY,
    AnyRoute,
    APIGateway,
    Condition,
    ResourceReference,
)
from lictor.registry.model.records import AnyConfigEntry

from .mesh_config import ViewEntries, as_read
from .view import View


class Statuses:
    """Computes statuses through a view, so that a blocking query notices their changes."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._table = view.state.config_entries
        self._routes_of: dict[str, list[AnyRoute]] = {}

    def added_to(self, entry: AnyConfigEntry) -> AnyConfigEntry:
        """``entry`` as clients read it: with its current status, if its kind has one."""
        if isinstance(entry, APIGateway):
            status = binding.gateway_status(entry, self._competing(entry.name), self._exists)
        elif isinstance(entry, AnyRoute):
            gateways = binding.exclusive_parents(entry)
            rivals = [each for name in gateways for each in self._competing(name)]
            status = binding.route_status(entry, self._acceptance(entry), self._gateway, rivals)
        else:
            return as_read(entry)
        return replace(entry, status=status)

    def _competing(self, gateway: str) -> list[AnyRoute]:
        name = gateway.lower()
        if name not in self._routes_of:
            among = ("kind", binding.EXCLUSIVE_KIND)
            found = self._view.find(self._table, "tcp-parent", name, among=among)
            self._routes_of[name] = binding.competing_routes(found)
        return self._routes_of[name]

    def _acceptance(self, route: AnyRoute) -> Condition:
        return binding.acceptance(route, lambda name: protocol_of(ViewEntries(self._view), name))

    def _gateway(self, name: str) -> APIGateway | None:
        found = self._view.get(self._table, (API_GATEWAY, name.lower()))
        return found if isinstance(found, APIGateway) else None

    def _exists(self, reference: ResourceReference) -> bool:
        return self._view.get(self._table, (reference.kind, reference.name.lower())) is not None
