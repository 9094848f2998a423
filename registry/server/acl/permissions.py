"""The ACL permission that each RPC call requires.

Commands and operator requests declare their own, in ``@command`` and ``@operation``. The executing
server checks against its own state.

Source: observed on Consul 1.8.7.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.acl.permissions import is_allowed, require_any
from lictor.registry.acl.txn import visible_records
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.maintenance import StartMaintenance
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
from lictor.registry.server.operations.declarations import declaration_of
from lictor.registry.state.commands.sessions import require_session
from lictor.registry.state.declarations import COMMANDS
from lictor.registry.state.permissions import catalog, maintenance
from lictor.registry.state.permissions.check import (
    PermissionCheck,
    Requirement,
    management,
    requires,
)

EVENT_PREFIX: Final = "consul:event:"
"""Prefix of a user event's name in gossip."""


def _sign(acl: PermissionCheck, call: SignLeaf) -> None:
    """Require write on the service or node that the certificate is for."""
    from lictor.connect.ca import certificates, spiffe  # 7 MB, only needed with Connect

    try:
        identity = spiffe.parse(certificates.read_request(call.request).uri)
    except certificates.Unusable, spiffe.NotAnIdentity:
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
        if not is_allowed(acl.authorizer, "service", flow.destination, "write"):
            acl.require("service", flow.source)


def visible_results(authorizer: Authorizer, result: object) -> object:
    """The result of a transaction without the records that the token may not read."""
    if not isinstance(result, Settled) or result.results is None:
        return result
    return replace(result, results=visible_records(authorizer, result.results))


CALLS: Final[dict[type[msgspec.Struct], Requirement]] = {
    Write: lambda acl, call: COMMANDS[type(call.command)].acl(acl, call.command),
    Renew: lambda acl, call: require_session(acl, call.session),
    Operate: lambda acl, call: declaration_of(call.order).acl(acl, call.order),
    UpdateCoordinate: lambda acl, call: acl.require_node(call.place.node),
    Report: _report,
    FireEvent: requires("event", lambda call: call.name.removeprefix(EVENT_PREFIX)),
    SignLeaf: _sign,
    ConfigureAuthority: requires("operator"),
    OpenSnapshot: management,
    OpenRestore: management,
    ReadChunk: management,
    WriteChunk: management,
    FinishRestore: management,
    AbortTransfer: management,
}
"""One row for each call that can carry a token."""


def authorized_command(acl: PermissionCheck, write: Write) -> AnyCommand:
    """The command to propose for ``write``. A transaction also needs ``denied_steps``.

    Raises:
        PermissionDenied: the token does not allow it.
    """
    command = write.command
    if type(command) is RegisterEntity:
        return catalog.authorized_registration(acl, command, write.origin)
    if type(command) is StartMaintenance:
        return maintenance.authorized_start(acl, command)
    COMMANDS[type(command)].acl(acl, command)
    return command
