"""RPC protocol versions, and which calls each of them supports."""

from __future__ import annotations

from typing import Final

from lictor.raft.transport.handshake import Versions
from lictor.registry.model import questions as q
from lictor.registry.model.commands import (
    CopyPolicies,
    CopyRoles,
    CopyTokens,
    ReplaceIntention,
)
from lictor.registry.model.format_version import NeedsUpgrade, for_older_servers
from lictor.registry.model.operator import (
    ChangeRings,
    ListProxies,
    ListRings,
    ReadReplication,
    ReadServers,
    ReadTraffic,
    ReportAudit,
    ReportProxy,
)

from .protocol import (
    AuthenticatedCall,
    Call,
    Forward,
    Operate,
    Read,
    Report,
    SignLeaf,
    Watch,
    Write,
    plain_call,
)

VERSIONS: Final = Versions(1, 5)
"""The protocol versions that this release supports.

Version 2 adds results longer than a call, forwarding to the server's own leader, and
:data:`SINCE_2`; version 3 adds :data:`SINCE_3`; version 4 adds filters on key names; version 5 adds
:data:`SINCE_5` and the commands of format version 3. An older peer closes the connection
on a message that it does not know.
"""

SINCE_2: Final = (
    ListRings,
    ChangeRings,
    ReadReplication,
    CopyPolicies,
    CopyRoles,
    CopyTokens,
    ReplaceIntention,
    q.DumpGateway,
    q.KindInstances,
    q.ReadIntention,
    q.ReadRights,
    q.ReadToken,
    q.ReadOwnToken,
    q.ListTokens,
    q.ReadPolicy,
    q.ListPolicies,
    q.ReadRole,
    q.ListRoles,
    q.ReadAuthMethod,
    q.ListAuthMethods,
    q.ReadBindingRule,
    q.ListBindingRules,
)
"""Operator requests, commands and queries added in protocol version 2."""

SINCE_3: Final = (
    q.ReadUsage,
    q.ReadVirtualAddress,
    q.GatewayIntentions,
    q.ReadTopology,
    q.NameExported,
)
"""Queries added in protocol version 3."""

SINCE_5: Final = (
    ReportAudit,
    q.ReadHistoryStatus,
    q.ListRevisions,
    q.ReadTimeline,
    q.PlanRollback,
    q.ReadChanges,
    q.ReadAudit,
    ReadServers,
    ReportProxy,
    ListProxies,
    ReadTraffic,
    q.SearchKeys,
)
"""Calls, operator requests and queries added in protocol version 5."""


def _is_since_5(call: Call) -> bool:
    if isinstance(call, Write):
        try:
            for_older_servers(call.command)
        except NeedsUpgrade:
            return True
        return False
    if isinstance(call, Read | Watch):
        return call.at is not None or isinstance(call.question, SINCE_5)
    return isinstance(call.order if isinstance(call, Operate) else call, SINCE_5)


def _is_since_3(question: q.Question) -> bool:
    if isinstance(question, q.ServiceInstances | q.ServiceHealth | q.ListNodeServices):
        return question.merged  # an older server would ignore the field, and answer wrongly
    return isinstance(question, SINCE_3)


def is_known(call: Call, version: int) -> bool:
    """Whether protocol ``version`` supports ``call``."""
    if version > 4:
        return True
    asked = plain_call(call)
    if _is_since_5(asked):
        return False
    if version > 3:
        return True
    if isinstance(asked, Read | Watch) and asked.expression and type(asked.question) is q.NameKeys:
        return False
    if version > 2:
        return True
    if isinstance(asked, Read | Watch) and _is_since_3(asked.question):
        return False
    return version > 1 or _is_in_version_1(call)


def _is_in_version_1(call: Call) -> bool:
    if isinstance(call, AuthenticatedCall):
        return False
    if isinstance(call, Forward):
        return not isinstance(call.call, SignLeaf | Report) and _is_in_version_1(call.call)
    if isinstance(call, Write):
        return not isinstance(call.command, SINCE_2)
    if isinstance(call, Operate):
        return not isinstance(call.order, SINCE_2)
    return not (isinstance(call, Read | Watch) and isinstance(call.question, SINCE_2))
