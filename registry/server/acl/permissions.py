"""The ACL permission that each call, command and operator request requires, as tables.

The executing server checks against its own state. Each operation of a transaction is checked
separately, and the result lists those that were denied.

Source: observed of Consul 1.8.7.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, TypeAlias

import msgspec
from msgspec.structs import replace

from lictor.connect.discovery.config_entries import ServiceDefaults
from lictor.connect.discovery.traffic_entries import ServiceResolver, ServiceRouter, ServiceSplitter
from lictor.registry.acl.authorizer import Access, Authorizer, Resource
from lictor.registry.acl.permissions import (
    denial,
    require,
    require_all,
    require_any,
    require_stored,
)
from lictor.registry.acl.txn import denied, require_key, require_reading, visible_records
from lictor.registry.errors import Refused
from lictor.registry.limits.budget import metered
from lictor.registry.model.commands import (
    ApplyOperations,
    CheckOperation,
    Command,
    CompareAndDeleteKey,
    CompareAndSetKey,
    CreateSession,
    DeleteConfigEntry,
    DeleteIntention,
    DeleteKey,
    DeleteKeys,
    DeleteQuery,
    DeleteTree,
    DeregisterEntity,
    DestroySession,
    KeyOperation,
    LockKey,
    NodeOperation,
    Operation,
    PurgeHistory,
    RegisterEntity,
    ReplaceIntention,
    RollBackKeys,
    ServiceOperation,
    SetAutopilot,
    SetConfigEntry,
    SetIntention,
    SetKey,
    SetManualVirtualIPs,
    SetQuery,
    SetServiceIntentions,
    UnlockKey,
)
from lictor.registry.model.operator import (
    BootstrapToken,
    ChangeRings,
    ListPeers,
    ListProxies,
    ListRings,
    LogIn,
    LogOut,
    OperatorRequest,
    Proxies,
    ReadHealth,
    ReadReplication,
    ReadServers,
    ReadState,
    ReadTraffic,
    RemovePeer,
    ReportAudit,
    ReportProxy,
    Traffic,
    TransferLeader,
)
from lictor.registry.model.prepared_query import is_named
from lictor.registry.model.records import HealthCheck, Node, NodeService
from lictor.registry.model.responses import Settled
from lictor.registry.rpc.protocol import (
    AbortTransfer,
    ConfigureAuthority,
    FinishRestore,
    FireEvent,
    OpenRestore,
    OpenSnapshot,
    Operate,
    ReadChunk,
    Renew,
    Report,
    SignLeaf,
    UpdateCoordinate,
    Write,
    WriteChunk,
)
from lictor.registry.state.store import State

EVENT_PREFIX: Final = "consul:event:"
"""Prefix of a user event's name in gossip."""


class PermissionCheck:
    """A token's authorizer, with the state that resource names are looked up in."""

    def __init__(self, state: State, authorizer: Authorizer) -> None:
        self.state = state
        self.authorizer = authorizer

    def require(self, resource: Resource, name: str, access: Access = "write") -> None:
        """Raise ``PermissionDenied`` unless the access is allowed."""
        require(self.authorizer, resource, name, access)

    def require_stored(self, resource: Resource, name: str) -> None:
        """Require write access to a name that is from the state, not from the request."""
        require_stored(self.authorizer, resource, name, "write")

    def service_of(self, node: str, instance: str) -> str | None:
        """The service name of a registered instance."""
        row = self.state.services.rows.get((node.lower(), instance))
        return None if row is None else row.service.name


Requirement: TypeAlias = Callable[[PermissionCheck, Any], None]
"""Raises ``PermissionDenied`` if the token does not allow the request."""


def _requires(
    resource: Resource, name: Callable[[Any], str], access: Access = "write"
) -> Requirement:
    """Require ``access`` to the resource that the request names."""
    return lambda acl, request: acl.require(resource, name(request), access)


def _management(acl: PermissionCheck, _: object) -> None:
    acl.require("acl", "")


def _public(acl: PermissionCheck, request: object) -> None:
    """No permission is needed: the request brings its own proof or secret, or works only once."""
    del acl, request


# -- catalog ---------------------------------------------------------------------------------------


def _register(acl: PermissionCheck, command: RegisterEntity) -> None:
    """Require write on the node if it changes, on the service, and on each check's owner.

    Raises:
        Refused: a check belongs to another node.
    """
    known = acl.state.nodes.rows.get(command.node.name.lower())
    if known is None or not (command.skip_node_update or _is_same(command.node, known)):
        acl.require("node", command.node.name)
    service = command.service
    if service is not None:
        _write_service(acl, command.node.name, service)
    for check in command.checks:
        if check.node != command.node.name:
            message = f'check node "{check.node}" does not match node "{command.node.name}"'
            raise Refused(message)
        _write_check(acl, check, "" if service is None else service.id)


def _write_service(acl: PermissionCheck, node: str, service: NodeService) -> None:
    """Require write on the service, the one that it replaces, and a proxy's destination."""
    acl.require("service", service.name)
    other = acl.service_of(node, service.id)
    if other is not None:
        acl.require_stored("service", other)
    if service.kind == "connect-proxy" and service.proxy.destination_service_name:
        acl.require("service", service.proxy.destination_service_name)  # receives its traffic


def _is_same(node: Node, known: Node) -> bool:
    return (node.id or known.id, node.name, node.address, node.tagged_addresses, node.meta) == (
        known.id,
        known.name,
        known.address,
        known.tagged_addresses,
        known.meta,
    ) and node.locality == known.locality


def _write_check(acl: PermissionCheck, check: HealthCheck, allowed: str = "") -> None:
    """Require write on the check's new and old owner; the instance ``allowed`` is exempt."""
    known = acl.state.checks.rows.get((check.node.lower(), check.check_id))
    for owner in {check.service_id, check.service_id if known is None else known.service_id}:
        if not owner:
            acl.require("node", check.node)
        elif owner != allowed:
            service = acl.service_of(check.node, owner)
            if service is None:  # rejected later, unless a transaction registers the service
                require_any(acl.authorizer, "write", "service")
            else:
                acl.require_stored("service", service)


def _deregister(acl: PermissionCheck, command: DeregisterEntity) -> None:
    """Require write on the node, or else on the service that is removed or owns the check.

    Raises:
        Refused: the service or check does not exist, and the node is not writable.
    """
    if acl.authorizer.allows("node", command.node, "write"):
        return
    if not (command.service_id or command.check_id):
        acl.require("node", command.node)
    require_any(acl.authorizer, "write", "service")
    service: str | None = ""
    if command.service_id:
        service = acl.service_of(command.node, command.service_id)
        if service is None:
            message = f"Unknown service '{command.service_id}'"
            raise Refused(message)
    elif command.check_id:
        check = acl.state.checks.rows.get((command.node.lower(), command.check_id))
        if check is None:
            message = f"Unknown check '{command.check_id}'"
            raise Refused(message)
        service = check.service_name
    if not service:
        raise denial(acl.authorizer, "write", "node", name=command.node)
    acl.require_stored("service", service)


# -- keys, sessions, queries ----------------------------------------------------------------------


def _delete_tree(acl: PermissionCheck, command: DeleteTree | DeleteKeys) -> None:
    require_all(acl.authorizer, "key", command.prefix, "write")


def _create_session(acl: PermissionCheck, command: CreateSession) -> None:
    """Require session write on its node, and on that of a session that it would replace."""
    acl.require("session", command.session.node)
    _end_session(acl, DestroySession(command.session.id))


def _end_session(acl: PermissionCheck, request: DestroySession | Renew) -> None:
    id_ = request.session if isinstance(request, Renew) else request.id
    session = acl.state.sessions.rows.get(id_)
    if session is None:
        require_any(acl.authorizer, "write", "session")
    else:
        acl.require_stored("session", session.node)


def _set_query(acl: PermissionCheck, command: SetQuery) -> None:
    if is_named(command.query):
        acl.require("query", command.query.name)
    _delete_query(acl, command.query.id)


def _delete_query(acl: PermissionCheck, id_: str) -> None:
    """An unnamed query needs no permission: knowing its ID is enough."""
    query = acl.state.queries.rows.get(id_)
    if query is not None and is_named(query):
        acl.require_stored("query", query.name)


# -- the mesh -------------------------------------------------------------------------------------


def _replace_intention(acl: PermissionCheck, command: ReplaceIntention) -> None:
    if command.source is not None:
        acl.require("intentions", command.destination)
    if command.old is not None:
        acl.require("intentions", command.old.destination)
    if command.old_id:
        require_any(acl.authorizer, "write", "intentions")
        for entry in acl.state.intentions.rows.values():
            if any(source.legacy_id == command.old_id for source in entry.sources):
                acl.require_stored("intentions", entry.name)


def _set_entry(acl: PermissionCheck, command: SetConfigEntry) -> None:
    entry = command.entry
    if isinstance(entry, ServiceDefaults | ServiceResolver | ServiceRouter | ServiceSplitter):
        acl.require("service", entry.name)
        for name in _referred(entry):
            acl.require("service", name, "read")
    else:
        acl.require("mesh", "")


def _referred(
    entry: ServiceDefaults | ServiceResolver | ServiceRouter | ServiceSplitter,
) -> Iterator[str]:
    """The other services that the entry can route traffic to."""
    if isinstance(entry, ServiceRouter):
        destinations = [route.destination for route in entry.routes or () if route.destination]
        found: Iterable[str] = (
            *(each.service for each in destinations),
            *(each.mirror.service for each in destinations if each.mirror),
        )
    elif isinstance(entry, ServiceSplitter):
        found = (split.service for split in entry.splits or ())
    elif isinstance(entry, ServiceResolver):
        found = (
            *((entry.redirect.service,) if entry.redirect else ()),
            *(each.service for each in entry.failover.values()),
            *(target.service for each in entry.failover.values() for target in each.targets),
        )
    else:
        found = ()
    yield from (name for name in dict.fromkeys(found) if name and name != entry.name)


SERVICE_KINDS: Final = frozenset(
    {"service-defaults", "service-resolver", "service-router", "service-splitter"}
)
"""Config entry kinds that ``service`` rules protect."""


def _delete_entry(acl: PermissionCheck, command: DeleteConfigEntry) -> None:
    if command.kind == "service-intentions":
        acl.require("intentions", command.name)
    elif command.kind in SERVICE_KINDS:
        acl.require("service", command.name)
    else:
        acl.require("mesh", "")


def _sign(acl: PermissionCheck, call: SignLeaf) -> None:
    """Require write on the service or node that the certificate is for."""
    from lictor.connect.ca import certificates, spiffe  # 7 MB, only needed with Connect

    try:
        identity = spiffe.parse(certificates.read_request(call.request).uri)
    except (certificates.Unusable, spiffe.NotAnIdentity):
        return  # the CA rejects it
    if isinstance(identity, spiffe.ServiceIdentity):
        acl.require("service", identity.service)
    elif isinstance(identity, spiffe.AgentIdentity):
        acl.require("node", identity.agent)
    else:
        acl.require("operator", "")


def _report(acl: PermissionCheck, call: Report) -> None:
    """Require write on either end of each flow: proxies report inbound and outbound traffic."""
    require_any(acl.authorizer, "write", "service")
    for flow in call.flows:
        if not acl.authorizer.allows("service", flow.destination, "write"):
            acl.require("service", flow.source)


def _report_proxy(acl: PermissionCheck, order: ReportProxy) -> None:
    """Require write on every service that the proxy speaks for; a gateway has several."""
    for service in {order.report.service, *(edge.reporter for edge in order.report.edges)}:
        acl.require("service", service)


def _filtered(acl: PermissionCheck, request: object) -> None:
    """No permission is needed: :func:`visible_results` filters the result."""
    del acl, request


# -- transaction operations ------------------------------------------------------------------------


def _key_step(acl: PermissionCheck, step: KeyOperation) -> None:
    require_key(acl.authorizer, step)


def _node_step(acl: PermissionCheck, step: NodeOperation) -> None:
    if step.verb == "get":
        require_reading(acl.authorizer, step)
    else:
        acl.require("node", step.node.name)


def _service_step(acl: PermissionCheck, step: ServiceOperation) -> None:
    if step.verb == "get":
        require_reading(acl.authorizer, step)
    else:
        _write_service(acl, step.node, step.service)


def _check_step(acl: PermissionCheck, step: CheckOperation) -> None:
    if step.verb == "get":
        require_reading(acl.authorizer, step)
    else:
        _write_check(acl, step.check)


STEPS: Final[dict[type[Operation], Requirement]] = {
    KeyOperation: _key_step,
    NodeOperation: _node_step,
    ServiceOperation: _service_step,
    CheckOperation: _check_step,
}


def denied_steps(acl: PermissionCheck, command: ApplyOperations) -> Settled | None:
    """The result of a transaction with denied operations; ``None`` if all are allowed."""
    return denied(command.operations, lambda step: STEPS[type(step)](acl, step))


def visible_results(authorizer: Authorizer, result: object) -> object:
    """The result of a call without the records that the token may not read."""

    def reads(*services: str) -> bool:
        return all(authorizer.allows("service", name, "read") for name in services)

    if isinstance(result, Traffic):
        edges = (each for each in metered(result.edges) if reads(each.source, each.destination))
        return replace(result, edges=tuple(edges))
    if isinstance(result, Proxies):
        proxies = (
            each
            for each in metered(result.proxies)
            if reads(each.service) and authorizer.allows("node", each.node, "read")
        )
        return replace(result, proxies=tuple(proxies))
    if not isinstance(result, Settled) or result.results is None:
        return result
    return replace(result, results=visible_records(authorizer, result.results))


# -- the tables -----------------------------------------------------------------------------------


def _key(request: Any) -> str:
    return str(request.key)


def _unnamed(_: object) -> str:
    return ""


def _key_or_tree(acl: PermissionCheck, command: RollBackKeys | PurgeHistory) -> None:
    if command.recurse:
        _delete_tree(acl, DeleteTree(command.key))
    else:
        acl.require("key", command.key)


COMMANDS: Final[dict[type[Command], Requirement]] = {
    RegisterEntity: _register,
    DeregisterEntity: _deregister,
    SetKey: _requires("key", _key),
    CompareAndSetKey: _requires("key", _key),
    LockKey: _requires("key", _key),
    UnlockKey: _requires("key", _key),
    DeleteKey: _requires("key", _key),
    CompareAndDeleteKey: _requires("key", _key),
    DeleteTree: _delete_tree,
    DeleteKeys: _delete_tree,
    RollBackKeys: _key_or_tree,
    PurgeHistory: _key_or_tree,
    CreateSession: _create_session,
    DestroySession: _end_session,
    SetIntention: _requires("intentions", lambda command: command.destination),
    DeleteIntention: _requires("intentions", lambda command: command.destination),
    ReplaceIntention: _replace_intention,
    SetQuery: _set_query,
    DeleteQuery: lambda acl, command: _delete_query(acl, command.id),
    SetAutopilot: _requires("operator", _unnamed),
    SetManualVirtualIPs: _requires("mesh", _unnamed),
    SetConfigEntry: _set_entry,
    DeleteConfigEntry: _delete_entry,
    SetServiceIntentions: _requires("intentions", lambda command: command.entry.name),
}
"""Commands that clients send. All others are internal or change ACLs, and need ``acl:write``."""

ORDERS: Final[dict[type[OperatorRequest], Requirement]] = {
    ListPeers: _requires("operator", _unnamed, "read"),
    ReadHealth: _requires("operator", _unnamed, "read"),
    ReadState: _requires("operator", _unnamed, "read"),
    RemovePeer: _requires("operator", _unnamed),
    TransferLeader: _requires("operator", _unnamed),
    ListRings: _requires("keyring", _unnamed, "read"),
    ChangeRings: _requires("keyring", _unnamed),
    ReadServers: _requires("operator", _unnamed, "read"),
    ReportProxy: _report_proxy,
    ListProxies: _filtered,
    ReadTraffic: _filtered,
    ReportAudit: _public,
    ReadReplication: _public,
    BootstrapToken: _public,
    LogIn: _public,
    LogOut: _public,
}


def _write(acl: PermissionCheck, call: Write) -> None:
    if not isinstance(call.command, ApplyOperations):  # see denied_steps()
        COMMANDS.get(type(call.command), _management)(acl, call.command)


CALLS: Final[dict[type[msgspec.Struct], Requirement]] = {
    Write: _write,
    Renew: _end_session,
    Operate: lambda acl, call: ORDERS[type(call.order)](acl, call.order),
    UpdateCoordinate: _requires("node", lambda call: call.place.node),
    Report: _report,
    FireEvent: _requires("event", lambda call: call.name.removeprefix(EVENT_PREFIX)),
    SignLeaf: _sign,
    ConfigureAuthority: _requires("operator", _unnamed),
    OpenSnapshot: _management,
    OpenRestore: _management,
    ReadChunk: _management,
    WriteChunk: _management,
    FinishRestore: _management,
    AbortTransfer: _management,
}
"""One row for each call that can carry a token."""
