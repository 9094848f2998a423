"""Gives API gateways and their routes a status when they are read."""

from __future__ import annotations

from msgspec.structs import replace

from lictor.connect.discovery.compiler import protocol_of
from lictor.connect.discovery.gateway_binding import EXCLUSIVE_KIND
from lictor.connect.discovery.gateway_entries import AnyWithStatus
from lictor.connect.discovery.gateway_statuses import GatewayStatuses
from lictor.registry.model.records import AnyConfigEntry

from .mesh_config import ViewEntries, as_read
from .view import View


class Statuses:
    """Computes statuses through a view, so that a blocking query notices their changes."""

    def __init__(self, view: View) -> None:
        table = view.state.config_entries
        self._statuses = GatewayStatuses(
            lambda kind, name: view.get(table, (kind, name.lower())),
            lambda name: view.find(table, "tcp-parent", name, among=("kind", EXCLUSIVE_KIND)),
            lambda name: protocol_of(ViewEntries(view), name),
        )

    def added_to(self, entry: AnyConfigEntry) -> AnyConfigEntry:
        """``entry`` as clients read it: with its current status, if its kind has one."""
        if isinstance(entry, AnyWithStatus):
            return replace(entry, status=self._statuses.of(entry))
        return as_read(entry)
