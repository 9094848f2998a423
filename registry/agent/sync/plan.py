"""Plans an anti-entropy sync: the commands that make the catalog match the local state. Pure.

Invariant: after the commands of a plan are applied, the next plan is empty.

Source: exemptions of Consul.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Final

import msgspec

from lictor.registry.agent.local_state import LocalState
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.maintenance.record import target_of
from lictor.registry.model.records import (
    PASSING,
    SERF_HEALTH,
    SERVICE_MAINTENANCE_PREFIX,
    HealthCheck,
    Node,
    NodeService,
)

SERVER_SERVICE: Final = "consul"
"""The service of the servers; the leader registers it."""

CHECKS_PER_COMMAND: Final = 64
"""Checks per command: with their output they must fit in one Raft log entry."""


class Catalog:
    """The agent's copy of its node's catalog entries. Only :func:`note` modifies it."""

    def __init__(
        self,
        node: Node | None = None,
        services: Mapping[str, NodeService] | None = None,
        checks: Mapping[str, HealthCheck] | None = None,
    ) -> None:
        self.node = node
        self.services = dict(services or {})
        self.checks: dict[str, HealthCheck] = {}
        self._by_service: dict[str, set[str]] = {}
        for check in (checks or {}).values():
            self.put_check(check)

    def put_check(self, check: HealthCheck) -> None:
        """Add or replace a check."""
        self.remove_check(check.check_id)
        self.checks[check.check_id] = check
        self._by_service.setdefault(check.service_id, set()).add(check.check_id)

    def remove_check(self, check_id: str) -> None:
        """Remove a check, if it is there."""
        if (known := self.checks.pop(check_id, None)) is not None:
            self._by_service[known.service_id].discard(check_id)

    def remove_service(self, service_id: str) -> None:
        """Remove an instance and its checks, if it is there."""
        self.services.pop(service_id, None)
        for check_id in self._by_service.pop(service_id, ()):
            del self.checks[check_id]


class Changes(msgspec.Struct):
    """The services and checks that a partial sync looks at, by id.

    The value is true if it was registered since the last plan. It is then always written, an
    instance with all its checks: the caller may have found it missing from the real catalog.
    """

    services: dict[str, bool] = msgspec.field(default_factory=dict)
    checks: dict[str, bool] = msgspec.field(default_factory=dict)


def plan(
    node: Node, local: LocalState, catalog: Catalog, changes: Changes | None = None
) -> list[AnyCommand]:
    """The commands that make ``catalog`` match ``local``: for ``changes``, or for everything.

    The cost is linear in ``changes``. A service and up to ``CHECKS_PER_COMMAND`` of its checks
    share one command. ``serfHealth``, the servers' own service and the checks of the cluster's
    maintenance belong to the servers and are left alone.
    """
    if changes is None:
        changes = Changes(
            dict.fromkeys((*local.services, *catalog.services), False),
            dict.fromkeys((*local.checks, *catalog.checks), False),
        )
    commands = _deregistered(node, local, catalog, changes)
    fresh = catalog.node is not None and _same_node(node, catalog.node)
    stale = _stale_checks(local, catalog, changes)
    node_checks = tuple(stale.pop("", ()))
    for service_id in {**changes.services, **stale}:
        if service_id not in local.services:
            continue
        service, known = local.services[service_id].record, catalog.services.get(service_id)
        checks = tuple(stale.get(service_id, ()))
        is_registered = changes.services.get(service_id, False)
        if is_registered:
            checks = tuple(check.published for check in local.checks_of(service_id))
        if is_registered or known is None or not _same_service(service, known):
            commands += _registered(node, service, checks, fresh=fresh)
            fresh = True
        elif checks:
            commands += _registered(node, None, checks, fresh=fresh)
            fresh = True
    if node_checks or not fresh:
        commands += _registered(node, None, node_checks, fresh=fresh)
    return commands


def goes_first(check: HealthCheck) -> bool:
    """Whether any other write could show an instance as healthy while the catalog lacks it."""
    is_maintenance = check.check_id == SERVICE_MAINTENANCE_PREFIX + check.service_id
    return check.status != PASSING and (is_maintenance or not check.service_id)


def differences(node: Node, local: LocalState, catalog: Catalog) -> Changes:
    """The services and checks that a plan for everything would write or remove."""
    found = Changes()
    for command in plan(node, local, catalog):
        if isinstance(command, RegisterEntity):
            if command.service is not None:
                found.services[command.service.id] = False
            found.checks.update((check.check_id, False) for check in command.checks)
        elif isinstance(command, DeregisterEntity) and command.service_id:
            found.services[command.service_id] = False
        elif isinstance(command, DeregisterEntity):
            found.checks[command.check_id] = False
    return found


def _deregistered(
    node: Node, local: LocalState, catalog: Catalog, changes: Changes
) -> list[AnyCommand]:
    """The commands that remove what only the catalog has; an instance takes its checks along."""
    gone = {
        service_id
        for service_id in changes.services
        if service_id in catalog.services and service_id not in local.services
    } - {SERVER_SERVICE}
    commands: list[AnyCommand] = [
        DeregisterEntity(node.name, service_id=service_id) for service_id in sorted(gone)
    ]
    for check_id in changes.checks:
        known = catalog.checks.get(check_id)
        if known is None or check_id in local.checks or check_id == SERF_HEALTH:
            continue
        if known.service_id not in gone and target_of(known) is None:
            commands.append(DeregisterEntity(node.name, check_id=check_id))
    return commands


def _registered(
    node: Node, service: NodeService | None, checks: tuple[HealthCheck, ...], *, fresh: bool
) -> Iterator[RegisterEntity]:
    """The registration commands; ``fresh`` means that the catalog's node record is current."""
    if len(checks) > CHECKS_PER_COMMAND:  # failing checks first, so it never looks healthy
        checks = tuple(sorted(checks, key=lambda check: check.status == PASSING))
    yield RegisterEntity(node, service, checks[:CHECKS_PER_COMMAND], skip_node_update=fresh)
    for at in range(CHECKS_PER_COMMAND, len(checks), CHECKS_PER_COMMAND):
        yield RegisterEntity(
            node, None, checks[at : at + CHECKS_PER_COMMAND], skip_node_update=True
        )


def _stale_checks(
    local: LocalState, catalog: Catalog, changes: Changes
) -> dict[str, list[HealthCheck]]:
    """The changed checks that are to be written, by service id; the node's are under ``""``."""
    stale: dict[str, list[HealthCheck]] = {}
    for check_id, is_registered in changes.checks.items():
        check = local.checks.get(check_id)
        if check is None or (local.awaits_first_probe(check_id) and check_id in catalog.checks):
            continue
        if is_registered or not _same_check(check.published, catalog.checks.get(check_id)):
            stale.setdefault(check.published.service_id, []).append(check.published)
    return stale


def _same_node(ours: Node, known: Node) -> bool:
    return ours is known or (
        (ours.id, ours.address, ours.tagged_addresses, ours.meta, ours.locality)
        == (known.id, known.address, known.tagged_addresses, known.meta, known.locality)
    )


def _same_service(ours: NodeService, known: NodeService) -> bool:
    return ours is known or _comparable(ours) == _comparable(known)


def _comparable(service: NodeService) -> NodeService:
    return msgspec.structs.replace(
        service,
        tags=service.tags or (),
        meta=service.meta or {},
        tagged_addresses=service.tagged_addresses or {},
        create_index=0,
        modify_index=0,
    )


_compared: Final = attrgetter(
    "name", "status", "notes", "output", "service_id", "type", "interval", "timeout"
)


def _same_check(ours: HealthCheck, known: HealthCheck | None) -> bool:
    """Whether the catalog's check is equal, ignoring the service name and tags that it derives."""
    if known is None or ours is known:
        return ours is known
    return bool(_compared(ours) == _compared(known))


def note(catalog: Catalog, command: AnyCommand) -> None:
    """Change ``catalog`` as ``command`` changes the real one."""
    if isinstance(command, RegisterEntity):
        if not command.skip_node_update or catalog.node is None:
            catalog.node = command.node
        if command.service is not None:
            catalog.services[command.service.id] = command.service
        for check in command.checks:
            catalog.put_check(check)
    elif isinstance(command, DeregisterEntity) and command.service_id:
        catalog.remove_service(command.service_id)
    elif isinstance(command, DeregisterEntity):
        catalog.remove_check(command.check_id)
