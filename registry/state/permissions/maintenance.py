"""The permission that starts or ends a maintenance: write on its node, or else on its service."""

from __future__ import annotations

from msgspec.structs import replace

from lictor.registry.acl.permissions import require_any
from lictor.registry.model.commands.maintenance import EndMaintenance, StartMaintenance
from lictor.registry.model.maintenance.record import Target

from .check import PermissionCheck


def authorized_start(acl: PermissionCheck, command: StartMaintenance) -> StartMaintenance:
    """The command to propose. Its refusal names no service that the token may not read.

    Raises:
        PermissionDenied: the token does not allow it.
    """
    start(acl, command)
    target, readable = command.target, acl.authorizer.readable("service")
    rows = acl.state.services.by("node", target.node.lower()) if target.scope == "node" else ()
    return replace(command, hides_services=any(row.service.name not in readable for row in rows))


def start(acl: PermissionCheck, command: StartMaintenance) -> None:
    """Require write on the target, and on the owner of a record that would be replaced."""
    _require_target(acl, command.target)
    _require_record(acl, command.target)


def end(acl: PermissionCheck, command: EndMaintenance) -> None:
    """Require write on the owner of the record, also if another service has the ID now."""
    target = command.target
    if not (_require_record(acl, target) and target.scope == "instance"):
        _require_target(acl, target)


def _require_target(acl: PermissionCheck, target: Target) -> None:
    if target.scope == "node":
        acl.require_node(target.node)
    elif target.scope == "service":
        acl.require_service(target.service_name)
    else:
        require_any(acl.authorizer, "write", "service")
        for service in filter(None, acl.instances(target.node, target.service_id)):
            acl.require_stored("service", service.name)


def _require_record(acl: PermissionCheck, target: Target) -> bool:
    """Require write on the name as the record spells it; return whether there is a record."""
    record = acl.state.maintenance.rows.get(target.key)
    if record is None:
        return False
    if target.scope == "node":
        acl.require_stored("node", record.target.node)
    else:
        acl.require_stored("service", record.target.service_name)
    return True
