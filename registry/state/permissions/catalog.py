"""The permissions that catalog writes need: write on each record, before and after the change.

The operations of a transaction are all checked against the state before it. That suffices: what
an earlier operation writes is writable by the token, whatever a later one does to it.
"""

from __future__ import annotations

from typing import Final

import structlog
from msgspec.structs import replace

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.acl.check_credentials import has_placeholders
from lictor.registry.acl.permissions import denial, require_any
from lictor.registry.acl.proxy_settings import added_setting, require_settings, without_settings
from lictor.registry.acl.txn import require_reading
from lictor.registry.errors import PermissionDenied, Refused
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.catalog import DeregisterEntity, RegisterEntity
from lictor.registry.model.commands.txn import CheckOperation, NodeOperation, ServiceOperation
from lictor.registry.model.records import (
    CRITICAL,
    NO_DEFINITION,
    NODE_MAINTENANCE,
    SERF_HEALTH,
    WARNING,
    HealthCheck,
    Node,
    NodeService,
)
from lictor.registry.model.redaction import HIDDEN

from .check import PermissionCheck
from .claims import DELETES, id_holders

log = structlog.get_logger("acl")

NODE_CHECKS: Final = frozenset({SERF_HEALTH, NODE_MAINTENANCE})
"""Check IDs that belong to the node, also while it has no such check."""


def authorized_registration(
    acl: PermissionCheck, command: RegisterEntity, origin: Origin
) -> RegisterEntity:
    """The command to propose. One that only repeats a node that it may not write leaves it alone.

    Raises:
        PermissionDenied: the token does not allow it.
    """
    service, node = command.service, command.node.name
    if not command.skip_node_update:
        if not (acl.may_write_node(node) or _changes_node(acl, command)):
            command = replace(command, skip_node_update=True)
    elif service and not origin.address and not acl.authorizer.allows("mesh", "", "write"):
        return _authorized_sync(acl, command, service)
    try:
        register(acl, command)
    except PermissionDenied:
        if origin.address or (failure := _as_failure(acl, command)) is None:
            raise
        return failure
    return command


def _as_failure(acl: PermissionCheck, command: RegisterEntity) -> RegisterEntity | None:
    """An agent's sync of one failing check, reduced to its status and output; else ``None``.

    A token for the node may remove any instance on it, so it may also make a check worse.
    """
    node = command.node.name
    is_one_check = command.skip_node_update and not command.service and len(command.checks) == 1
    if not is_one_check or not acl.may_write_node(node) or _changes_node(acl, command):
        return None
    (check,), failed = command.checks, None
    for known in acl.checks(node, check.check_id):
        if known is None or (known.node, known.service_id) != (node, check.service_id):
            return None
        if check.status not in {CRITICAL, CRITICAL if known.status == CRITICAL else WARNING}:
            return None
        failed = replace(known, status=check.status, output=check.output)
    return None if failed is None else replace(command, checks=(failed,))


def _authorized_sync(
    acl: PermissionCheck, command: RegisterEntity, service: NodeService
) -> RegisterEntity:
    """An agent's sync, without the settings that need ``mesh:write`` unless the catalog had them.

    The agent has accepted them and its proxies read them from it, so a denial would only keep the
    instance out of the catalog. The history tells what it had before its node left or was reaped.
    """
    state, node = acl.state, command.node.name
    versions = acl.instances(node, service.id)
    if not (setting := added_setting(service, versions)):
        register(acl, command)
        return command
    plain = replace(command, service=without_settings(service))
    register(acl, plain)
    past = state.history.of(state.services.name, (node.lower(), service.id), through=state.index)
    removed = past[-1].old if past and not any(versions) else None
    if removed is not None and not added_setting(service, [removed.service]):
        return command
    log.warning(
        "proxy settings left out of the catalog, the token lacks mesh:write",
        node=node,
        service=service.id,
        setting=setting,
    )
    return plain


def register(acl: PermissionCheck, command: RegisterEntity) -> None:
    """Require write on the node if it changes, on the service, and on each check's owner.

    Only :func:`authorized_registration` gives the command that is safe to propose.

    Raises:
        Refused: a check belongs to another node, or has placeholders for its credentials.
    """
    node, service = command.node, command.service
    if _changes_node(acl, command) or (
        not command.skip_node_update and acl.may_write_node(node.name)
    ):
        _write_node(acl, node)
    if service is not None:
        _write_service(acl, node.name, service)
    for check in command.checks:
        if check.node != node.name:
            raise Refused(
                f'a check\'s Node is "{check.node}", but the registration is for "{node.name}"'
            )
        _write_check(acl, check, "" if service is None else service.id)
        _refuse_placeholders(acl, check)


def _changes_node(acl: PermissionCheck, command: RegisterEntity) -> bool:
    node = command.node
    known = acl.state.nodes.rows.get(node.name.lower())
    if known is None or None in acl.in_flight.versions("node", node.name.lower()):
        return True
    return not command.skip_node_update and (
        (
            node.id or known.id,
            node.name,
            node.address,
            node.tagged_addresses,
            node.meta,
            node.locality,
        )
        != (known.id, known.name, known.address, known.tagged_addresses, known.meta, known.locality)
    )


def _write_node(acl: PermissionCheck, node: Node) -> None:
    """Require write on the node, and on the one that holds its ID and would be removed."""
    acl.require_node(node.name)
    for id_ in dict.fromkeys((node.id, node.id.lower(), node.id.upper())) if node.id else ():
        for holder in id_holders(acl.state, acl.in_flight, id_):
            acl.require_stored("node", holder)


def _write_service(acl: PermissionCheck, node: str, service: NodeService) -> None:
    """Require write on the service, the one that it replaces, and a proxy's destination."""
    acl.require_service(service.name)
    _require_instance(acl, node, service.id)
    if service.kind == "connect-proxy" and service.proxy.destination_service_name:
        acl.require_service(service.proxy.destination_service_name)  # receives its traffic
    require_settings(acl.authorizer, service, acl.instances(node, service.id))


def _require_instance(acl: PermissionCheck, node: str, id_: str) -> bool:
    """Require write on the service of an instance; return whether there is one."""
    found = [each for each in acl.instances(node, id_) if each]
    for each in found:
        acl.require_stored("service", each.name)
    return bool(found)


def _write_check(acl: PermissionCheck, check: HealthCheck, allowed: str = "") -> None:
    """Require write on the check's new and old owner; the instance ``allowed`` is exempt."""
    known = acl.checks(check.node, check.check_id)
    owners = [check.service_id, *(each.service_id for each in known if each)]
    if check.check_id in NODE_CHECKS:
        owners.append("")
    for owner in dict.fromkeys(owners):
        if not owner:
            acl.require_node(check.node)
        elif owner != allowed and not _require_instance(acl, check.node, owner):
            # rejected later, unless a transaction registers the service
            require_any(acl.authorizer, "write", "service")
    name = "" if check.service_id else check.service_name
    if name and not all(each and each.service_name == name for each in known):
        acl.require_service(name)  # a node's check would be listed among that service's


def _refuse_placeholders(acl: PermissionCheck, check: HealthCheck) -> None:
    """Refuse a reader's copy of an external check, which would replace its credentials."""
    if check.definition == NO_DEFINITION:
        return
    for known in acl.checks(check.node, check.check_id):
        if known and has_placeholders(check.definition, known.definition):
            raise Refused(
                f'the Definition of check "{check.check_id}" has "{HIDDEN}" in place of its '
                "credentials; read it with a token that may write its node or service"
            )


def deregister(acl: PermissionCheck, command: DeregisterEntity) -> None:
    """Require write on the node, or else on the service that is removed or owns the check.

    Raises:
        Refused: the service or check does not exist, and the node is not writable.
    """
    node = command.node
    if acl.may_write_node(node):
        return
    if not (command.service_id or command.check_id):
        acl.require_node(node)
    require_any(acl.authorizer, "write", "service")
    if command.service_id:
        if not _require_instance(acl, node, command.service_id):
            raise Refused(
                f"{phrases.UNKNOWN_SERVICE} '{command.service_id}'", code=ErrorCode.UNKNOWN_SERVICE
            )
        return
    checks = [each for each in acl.checks(node, command.check_id) if each]
    if not checks:
        raise Refused(f"{phrases.UNKNOWN_CHECK} '{command.check_id}'", code=ErrorCode.UNKNOWN_CHECK)
    for check in checks:
        if not (check.service_id and _require_instance(acl, node, check.service_id)):
            raise denial(acl.authorizer, "write", "node", name=node)


def node_step(acl: PermissionCheck, step: NodeOperation) -> None:
    """Authorize a node operation of a transaction."""
    if step.verb == "get":
        require_reading(acl.authorizer, step)
    elif step.verb in DELETES:  # by name: the ID only selects the index to compare
        acl.require_node(step.node.name)
    else:
        _write_node(acl, step.node)


def service_step(acl: PermissionCheck, step: ServiceOperation) -> None:
    """Authorize a service operation of a transaction."""
    if step.verb == "get":
        require_reading(acl.authorizer, step)
    elif step.verb in DELETES:
        acl.require("service", step.service.name)
        _require_instance(acl, step.node, step.service.id)
    else:
        _write_service(acl, step.node, step.service)


def check_step(acl: PermissionCheck, step: CheckOperation) -> None:
    """Authorize a check operation of a transaction."""
    if step.verb == "get":
        require_reading(acl.authorizer, step)
    else:
        _write_check(acl, step.check)
        if step.verb not in DELETES:
            _refuse_placeholders(acl, step.check)
