"""Commands that change the catalog and the network coordinates."""

from __future__ import annotations

from collections.abc import Iterable
from typing import override

from lictor.registry.model.audit import MAX_OBJECTS
from lictor.registry.model.records import HealthCheck, Node, NodeCoordinate, NodeService

from .base import Command


class RegisterEntity(Command, frozen=True, tag="register"):
    """Register a node in the catalog, optionally with one service instance and checks."""

    node: Node
    service: NodeService | None = None
    checks: tuple[HealthCheck, ...] = ()
    skip_node_update: bool = False
    """Do not update an existing node."""

    @override
    def targets(self) -> Iterable[str]:
        node = self.node.name
        names = [audited_record(node)]
        if self.service:
            names.append(audited_record(node, service=self.service.id))
        names += (audited_record(node, check=each.check_id) for each in self.checks)
        if len(names) <= MAX_OBJECTS:
            return names
        return [*names[:MAX_OBJECTS], f"checks/* (+{len(names) - MAX_OBJECTS} more)"]


class DeregisterEntity(Command, frozen=True, tag="deregister"):
    """Deregister a check, a service instance with its checks, or a whole node.

    ``service_id`` takes precedence over ``check_id``; with neither, the node is removed.
    """

    node: str
    service_id: str = ""
    check_id: str = ""

    @override
    def targets(self) -> Iterable[str]:
        return [audited_record(self.node, self.service_id, self.check_id)]


class UpdateCoordinates(Command, frozen=True, tag="coordinates"):
    """Write network coordinates; those of unknown nodes are skipped."""

    updates: tuple[NodeCoordinate, ...]


def audited_record(node: str, service: str = "", check: str = "") -> str:
    """The name in audit records of an instance, or else of a check, or else of the node."""
    if service or check:
        return f"{'services' if service else 'checks'}/{node.lower()}/{service or check}"
    return f"nodes/{node.lower()}"
