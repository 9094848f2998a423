"""Catalog writes: nodes, service instances and checks.

Source: rules observed on Consul 1.8.
"""

from __future__ import annotations

import msgspec

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.migration.record import Side
from lictor.registry.model.records import (
    CRITICAL,
    SERF_HEALTH,
    HealthCheck,
    Node,
    NodeService,
    ServiceInstance,
)
from lictor.registry.state import maintenance, mesh_addresses, weights
from lictor.registry.state.declarations import Audit, command
from lictor.registry.state.permissions import catalog as permissions
from lictor.registry.state.permissions import claims
from lictor.registry.state.quota import growth
from lictor.registry.state.store import State, Transaction

from . import coordinates
from .mesh import virtual_ips
from .sessions import invalidate


@command(
    acl=permissions.register,
    growth=growth.of_registration,
    consul_owns=None,
    timing="register",
    claims=claims.registration,
    weight=weights.of_registration,
    audit=Audit(former_targets=lambda write: [f"nodes/{write.node.name}"]),
    tables_only=True,
)
def register(tx: Transaction, command: RegisterEntity) -> bool:
    """Atomically register a node, its service instance and its checks.

    Raises:
        Refused: the name belongs to a healthy node, or a check names an unknown instance.
    """
    if tx.state.node_owners.rows:
        refuse_copy(tx.state, command.node.name)
    node = ensure_node(tx, command)
    if command.service is not None:
        ensure_service(tx, node, command.service)
    for check in command.checks:
        ensure_check(tx, node, check)
    return True


@command(
    acl=permissions.deregister,
    growth=None,
    consul_owns=None,
    timing="deregister",
    claims=claims.deregistration,
    weight=weights.of_deregistration,
    audit=Audit(former_targets=lambda write: [f"nodes/{write.node}"]),
    tables_only=True,
)
def deregister(tx: Transaction, command: DeregisterEntity) -> bool:
    """Deregister a check, an instance or a node, if it exists."""
    if tx.state.node_owners.rows:
        refuse_copy(tx.state, command.node)
    node = command.node.lower()
    if command.service_id:
        remove_service(tx, node, command.service_id)
    elif command.check_id:
        remove_check(tx, node, command.check_id)
    else:
        remove_node(tx, node)
    return True


def owner_of(state: State, node: str) -> Side | None:
    """The side of a migration from Consul that owns ``node``; ``None`` if it is not mirrored."""
    owner = state.node_owners.rows.get(node.lower())
    return None if owner is None else owner.side


def refuse_copy(state: State, node: str) -> None:
    """Raise ``Refused`` if ``node`` is a copy of Consul's, which only the migration changes."""
    if owner_of(state, node) != "consul":
        return
    has_agent = (node.lower(), SERF_HEALTH) in state.checks.rows
    if has_agent or any(each.consul_owns for each in state.migration.rows.values()):
        raise Refused(
            f'the node "{node}" belongs to Consul until it moves or the migration is finished',
            code=ErrorCode.OWNED_BY_CONSUL,
        )


def ensure_node(tx: Transaction, command: RegisterEntity) -> Node:
    """Upsert the node; a node with the same ID and another name is removed.

    Raises:
        Refused: the name belongs to a healthy node.
    """
    nodes = tx.state.nodes
    desired = command.node
    existing = nodes.rows.get(desired.name.lower())
    if existing is not None and command.skip_node_update:
        return existing
    if desired.id:
        _claim_name(tx, desired, existing)
        for other in list(nodes.by("id", desired.id)):
            if other.name.lower() != desired.name.lower():
                _give_up_id(tx, other)
    node = tx.put(nodes, desired)
    if tx.state.maintenance.rows:
        maintenance.follow_node(tx, node)
    return node


def _give_up_id(tx: Transaction, renamed: Node) -> None:
    """Remove a node under its old name. A copy of Consul's node stays while Consul has that."""
    if owner_of(tx.state, renamed.name) == "consul":
        tx.put(tx.state.nodes, msgspec.structs.replace(renamed, id=""))
    else:
        remove_node(tx, renamed.name.lower())


def _claim_name(tx: Transaction, desired: Node, existing: Node | None) -> None:
    """Refuse a name that another healthy node holds.

    Source: observed; healthy means a serfHealth check that is not critical.
    """
    if existing is None or not existing.id or existing.id == desired.id:
        return
    health = tx.state.checks.rows.get((desired.name.lower(), SERF_HEALTH))
    if health is not None and health.status != CRITICAL:
        raise Refused(
            f'the node name "{desired.name}" belongs to the node {existing.id} at '
            f"{existing.address}; deregister that one, or give the node {desired.id} another name"
        )


def ensure_service(tx: Transaction, node: Node, service: NodeService) -> None:
    """Upsert the service instance."""
    old = tx.state.services.rows.get((node.name.lower(), service.id))
    new = tx.put(tx.state.services, ServiceInstance(node=node.name, service=service))
    virtual_ips.follow_instances(tx, old, new, mode=service.proxy.mode)
    mesh_addresses.follow_instance(tx, old, new)
    if tx.state.maintenance.rows:
        maintenance.follow_instance(tx, old, new)


def ensure_check(tx: Transaction, node: Node, check: HealthCheck) -> None:
    """Upsert the check, with the fields that it inherits from its service instance.

    Raises:
        Refused: it names an unknown instance, or a caller would let a maintenance pass.
    """
    state = tx.state
    if state.maintenance.rows and _is_held(
        tx, node.name.lower(), check.check_id, is_harmless=check.status == CRITICAL
    ):
        return
    if check.service_id:
        row = state.services.rows.get((node.name.lower(), check.service_id))
        if row is None:
            message = (
                f'{phrases.MISSING_SERVICE} on node "{node.name}"; register a service before its '
                "checks"
            )
            raise Refused(message, code=ErrorCode.UNKNOWN_SERVICE)
        service: NodeService = row.service
        check = msgspec.structs.replace(check, service_name=service.name, service_tags=service.tags)
    stored = tx.put(state.checks, check)
    if stored.status == CRITICAL:
        _end_sessions(tx, node.name.lower(), stored.check_id)


def remove_service(tx: Transaction, node: str, service_id: str) -> None:
    """Remove an instance and its checks; ``node`` is lower-cased."""
    state = tx.state
    for check in list(state.checks.by("instance", (node, service_id))):
        _delete_check(tx, node, check.check_id)
    if (old := tx.delete(state.services, (node, service_id))) is not None:
        virtual_ips.follow_instances(tx, old)
        mesh_addresses.follow_instance(tx, old, None)
        if state.maintenance.rows:
            maintenance.follow_instance(tx, old, None)


def remove_check(tx: Transaction, node: str, check_id: str) -> None:
    """Remove a check, unless it stands for a maintenance; ``node`` is lower-cased.

    Raises:
        Refused: a caller would remove the check of a maintenance.
    """
    if not (tx.state.maintenance.rows and _is_held(tx, node, check_id)):
        _delete_check(tx, node, check_id)


def _is_held(tx: Transaction, node: str, check_id: str, *, is_harmless: bool = False) -> bool:
    """Whether a write must leave this check alone, because it stands for a maintenance.

    A caller of the API is refused. An agent of format 13 removes each check that it does not know,
    and would take a refusal for a fault, so a sync succeeds without effect.
    """
    record = maintenance.holder_of(tx.state, node, check_id)
    if record is not None and tx.origin.address and not is_harmless:
        raise Refused(
            f'the check "{check_id}" stands for a maintenance; end that with '
            f"`{record.target.ending_command}`"
        )
    return record is not None


def _delete_check(tx: Transaction, node: str, check_id: str) -> None:
    """Remove a check, and invalidate the sessions that depend on it."""
    if tx.delete(tx.state.checks, (node, check_id)) is not None:
        _end_sessions(tx, node, check_id)


def remove_node(tx: Transaction, node: str) -> None:
    """Remove a node and everything on it; ``node`` is lower-cased."""
    state = tx.state
    for row in list(state.services.by("node", node)):
        remove_service(tx, node, row.service.id)
    for check in list(state.checks.by("node", node)):
        _delete_check(tx, node, check.check_id)
    for session in list(state.sessions.by("node", node)):
        invalidate(tx, session)
    coordinates.forget(tx, node)
    tx.delete(state.nodes, node)
    if state.maintenance.rows:
        maintenance.follow_removed_node(tx, node)


def _end_sessions(tx: Transaction, node: str, check_id: str) -> None:
    for session in list(tx.state.sessions.by("check", (node, check_id))):
        invalidate(tx, session)
