"""The ACL permission that each call, command and operator request requires, as tables.

A write needs permission for each record that it changes, before and after the change, apart from
the cascades in ``docs/acl.md``; ``tests/registry/server/acl/test_write_property.py`` holds that.
The executing server checks against its own state. Each operation of a transaction is checked
separately, and the result lists those that were denied.

Source: observed of Consul 1.8.7.
"""

from __future__ import annotations

from collections.abc import Callable
from os.path import commonprefix
from typing import Any, Final, TypeAlias

import msgspec
from msgspec.structs import replace

from lictor.registry.acl.authorizer import Access, Authorizer, Resource
from lictor.registry.acl.permissions import (
    require_all,
    require_any,
)
from lictor.registry.acl.txn import denied, require_key, visible_records
from lictor.registry.limits.budget import metered
from lictor.registry.model.acl import ANONYMOUS_ID, secret_digest
from lictor.registry.model.commands import (
    AnyCommand,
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
    AuditedRequest,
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

from . import catalog_permissions as catalog
from .check import PermissionCheck
from .entry_permissions import require_entry_write

EVENT_PREFIX: Final = "consul:event:"
"""Prefix of a user event's name in gossip."""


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


# -- keys, sessions, queries ----------------------------------------------------------------------


def _delete_tree(acl: PermissionCheck, command: DeleteTree) -> None:
    require_all(acl.authorizer, "key", command.prefix, "write")


def _delete_keys(acl: PermissionCheck, command: DeleteKeys) -> None:
    """The range decides what is deleted, also where it reaches beyond the prefix."""
    bounds = [command.prefix, command.first, command.prefix if command.end is None else command.end]
    _delete_tree(acl, DeleteTree(commonprefix(bounds)))  # noqa: RUF071 - keys, not paths


def _create_session(acl: PermissionCheck, command: CreateSession) -> None:
    """Require session write on its node, and on that of a session that it would replace."""
    acl.require_node(command.session.node, "session")
    _end_session(acl, DestroySession(command.session.id))


def _end_session(acl: PermissionCheck, request: DestroySession | Renew) -> None:
    id_ = request.session if isinstance(request, Renew) else request.id
    require_any(acl.authorizer, "write", "session")
    for session in filter(None, acl.versions("session", acl.state.sessions, id_)):
        acl.require_stored("session", session.node)


def _set_query(acl: PermissionCheck, command: SetQuery) -> None:
    if is_named(command.query):
        acl.require("query", command.query.name)
    _delete_query(acl, command.query.id)


def _delete_query(acl: PermissionCheck, id_: str) -> None:
    """An unnamed query needs no permission: knowing its ID is enough."""
    for query in acl.versions("query", acl.state.queries, id_):
        if query is not None and is_named(query):
            acl.require_stored("query", query.name)


# -- the mesh -------------------------------------------------------------------------------------


def _replace_intention(acl: PermissionCheck, command: ReplaceIntention) -> None:
    if command.source is not None:
        acl.require_intentions(command.destination, command.destination_ns)
    if command.old is not None:
        acl.require_intentions(command.old.destination, command.old.destination_ns)
    if command.old_id:
        require_any(acl.authorizer, "write", "intentions")
        holders = acl.in_flight.versions("intention-id", command.old_id)
        for entry in acl.state.intentions.rows.values():
            if any(source.legacy_id == command.old_id for source in entry.sources):
                holders.append((entry.name, entry.ns))
        for destination, namespace in holders:
            acl.require_stored_intentions(destination, namespace)


def _set_intentions(acl: PermissionCheck, command: SetServiceIntentions) -> None:
    acl.require_intentions(command.entry.name, command.entry.ns)


def _sign(acl: PermissionCheck, call: SignLeaf) -> None:
    """Require write on the service or node that the certificate is for."""
    from lictor.connect.ca import certificates, spiffe  # 7 MB, only needed with Connect

    try:
        identity = spiffe.parse(certificates.read_request(call.request).uri)
    except (certificates.Unusable, spiffe.NotAnIdentity):
        return  # the CA rejects it
    if isinstance(identity, spiffe.ServiceIdentity):
        acl.require_service(identity.service)
    elif isinstance(identity, spiffe.AgentIdentity):
        acl.require_node(identity.agent)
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


def _report_audit(acl: PermissionCheck, order: ReportAudit) -> None:
    """Require write on the node of each agent that the report speaks for."""
    require_any(acl.authorizer, "write", "node")
    for node in {each.node for each in order.requests} - {""}:
        acl.require_node(node)


def proven_audit(state: State, order: ReportAudit) -> ReportAudit | None:
    """The requests of an anonymous report that carry a token's secret; ``None`` without any.

    Older agents, and those without an agent token, report anonymously. A secret shows that the
    sender has seen that token, and the record is attributed to no other.
    """

    def is_proven(request: AuditedRequest) -> bool:
        tokens = state.tokens.by("secret", secret_digest(request.secret))
        return any(token.accessor_id != ANONYMOUS_ID for token in tokens)

    proven = tuple(filter(is_proven, order.requests))
    left_out = max(0, order.left_out) + len(order.requests) - len(proven)
    return ReportAudit(proven, left_out) if proven else None


def _filtered(acl: PermissionCheck, request: object) -> None:
    """No permission is needed: :func:`visible_results` filters the result."""
    del acl, request


# -- transaction operations ------------------------------------------------------------------------


def _key_step(acl: PermissionCheck, step: KeyOperation) -> None:
    require_key(acl.authorizer, step)


STEPS: Final[dict[type[Operation], Requirement]] = {
    KeyOperation: _key_step,
    NodeOperation: catalog.node_step,
    ServiceOperation: catalog.service_step,
    CheckOperation: catalog.check_step,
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
    RegisterEntity: catalog.register,
    DeregisterEntity: catalog.deregister,
    SetKey: _requires("key", _key),
    CompareAndSetKey: _requires("key", _key),
    LockKey: _requires("key", _key),
    UnlockKey: _requires("key", _key),
    DeleteKey: _requires("key", _key),
    CompareAndDeleteKey: _requires("key", _key),
    DeleteTree: _delete_tree,
    DeleteKeys: _delete_keys,
    RollBackKeys: _key_or_tree,
    PurgeHistory: _key_or_tree,
    CreateSession: _create_session,
    DestroySession: _end_session,
    SetIntention: lambda acl, command: acl.require_intentions(command.destination),
    DeleteIntention: lambda acl, command: acl.require_intentions(command.destination),
    ReplaceIntention: _replace_intention,
    SetQuery: _set_query,
    DeleteQuery: lambda acl, command: _delete_query(acl, command.id),
    SetAutopilot: _requires("operator", _unnamed),
    SetManualVirtualIPs: _requires("mesh", _unnamed),
    SetConfigEntry: require_entry_write,
    DeleteConfigEntry: require_entry_write,
    SetServiceIntentions: _set_intentions,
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
    ReportAudit: _report_audit,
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
    UpdateCoordinate: lambda acl, call: acl.require_node(call.place.node),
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


def authorized_command(acl: PermissionCheck, write: Write) -> AnyCommand:
    """The command to propose for ``write``. A transaction also needs :func:`denied_steps`.

    Raises:
        PermissionDenied: the token does not allow it.
    """
    if type(write.command) is RegisterEntity:
        return catalog.authorized_registration(acl, write.command, write.origin)
    _write(acl, write)
    return write.command
