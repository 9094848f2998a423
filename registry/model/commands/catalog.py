"""Commands that change the catalog and the network coordinates."""

from __future__ import annotations

from lictor.registry.model.records import HealthCheck, Node, NodeCoordinate, NodeService

from .base import Command


class RegisterEntity(Command, frozen=True, tag="register"):
    """Register a node in the catalog, optionally with one service instance and checks."""

    node: Node
    service: NodeService | None = None
    checks: tuple[HealthCheck, ...] = ()
    skip_node_update: bool = False
    """Do not update an existing node."""


class DeregisterEntity(Command, frozen=True, tag="deregister"):
    """Deregister a check, a service instance with its checks, or a whole node.

    ``service_id`` takes precedence over ``check_id``; with neither, the node is removed.
    """

    node: str
    service_id: str = ""
    check_id: str = ""


class UpdateCoordinates(Command, frozen=True, tag="coordinates"):
    """Write network coordinates; those of unknown nodes are skipped."""

    updates: tuple[NodeCoordinate, ...]
