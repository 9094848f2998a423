"""RPC protocol versions, and which calls each of them supports."""

from __future__ import annotations

from typing import Final, get_args

from msgspec.structs import replace

from lictor.connect.discovery.gateway_entries import HTTP_ROUTE
from lictor.raft.transport.handshake import Versions
from lictor.registry.model.commands.federation import CopyPolicies, CopyRoles, CopyTokens
from lictor.registry.model.commands.mesh import ReplaceIntention
from lictor.registry.model.format_version import NeedsUpgrade, for_version
from lictor.registry.model.operator.cluster import ChangeKeyrings, ListKeyrings
from lictor.registry.model.operator.mesh import ReadTap
from lictor.registry.model.operator.union import AnyOperatorRequest
from lictor.registry.model.questions.catalog import (
    ListNodeServices,
    ServiceHealth,
    ServiceInstances,
)
from lictor.registry.model.questions.kv import NameKeys
from lictor.registry.model.questions.mesh import ListConfigEntries, ReadConfigEntry
from lictor.registry.queries.declarations import QUERIES

from .protocol import (
    AcceptResult,
    AuthenticatedCall,
    Call,
    Forward,
    Operate,
    Read,
    RelayTransfer,
    Report,
    SignLeaf,
    Subscribe,
    Watch,
    Write,
    plain_call,
)
from .secret_proofs import AdmissionCall

FORMATS: Final = {
    5: 3, 6: 4, 7: 5, 8: 6, 9: 7, 10: 8, 11: 9, 12: 10, 13: 11, 14: 12, 15: 13, 16: 14,
}  # fmt: skip
"""Each protocol version, with the format version of the commands that it carries; 2 before these.

A new row is a new protocol version. One that only adds calls repeats the last format version.
"""

GATEWAY_FILTERS: Final = 8
"""The first protocol version whose agents know the API gateway's filters and ``segment-prefix``."""

VERSIONS: Final = Versions(1, max(FORMATS))
"""The protocol versions that this release supports.

An older peer closes the connection on a message that it does not know. Version 2 also added results
longer than a call, and forwarding to the server's own leader.
"""

ADDED: Final[dict[int, tuple[type, ...]]] = {
    2: (CopyPolicies, CopyRoles, CopyTokens, ReplaceIntention),
    7: (Subscribe,),
    10: (RelayTransfer,),
    12: (AcceptResult,),
    16: get_args(AdmissionCall),
}
"""The calls that each protocol version added, and the commands from before format versions."""

SINCE: Final[dict[type, int]] = {
    **{kind: version for version, kinds in ADDED.items() for kind in kinds},
    **{kind: declared.since_rpc for kind, declared in QUERIES.items()},
    **{kind: kind.since_rpc for kind in get_args(AnyOperatorRequest)},
}
"""The protocol version that added a type; 1 if it is not listed."""


def is_known(call: Call, version: int) -> bool:
    """Whether protocol ``version`` supports ``call``."""
    if version >= VERSIONS.newest:
        return True
    plain = plain_call(call)
    if isinstance(plain, Write):
        try:
            for_version(plain.command, FORMATS.get(version, 2))
        except NeedsUpgrade:
            return False
    return _since(call) <= version


def as_meant(call: Call, version: int) -> Call:
    """``call`` of a peer with protocol ``version``, marked if it would misread the result."""
    if version >= GATEWAY_FILTERS or not isinstance(call, Read | Watch):
        return call
    question = call.question
    if not isinstance(question, ReadConfigEntry | ListConfigEntries):
        return call
    if question.kind not in {"", HTTP_ROUTE}:
        return call
    return replace(call, question=replace(question, for_older_agent=True))


def _since(call: Call) -> int:
    """The first protocol version that has ``call``, apart from the content of a command."""
    if isinstance(call, AuthenticatedCall):
        return max(2, _since(call.call))
    if isinstance(call, Forward):
        return max(2 if isinstance(call.call, SignLeaf | Report) else 1, _since(call.call))
    if isinstance(call, Read | Watch):
        return max(SINCE.get(type(call), 1), _read_since(call))
    if isinstance(call, Write):
        return SINCE.get(type(call.command), 1)
    request = call.order if isinstance(call, Operate) else call
    return _request_since(request)


def _request_since(request: object) -> int:
    """Also checks the later fields of an operator request."""
    if isinstance(request, ListKeyrings | ChangeKeyrings) and request.with_wan:
        return 13  # an older server would skip the WAN pool
    if isinstance(request, ReadTap) and request.spec.filter.outgoing:
        return 13  # or tap the incoming requests
    return SINCE.get(type(request), 1)


def _read_since(call: Read | Watch) -> int:
    """Also checks the later fields of a read, which an older server would ignore."""
    question = call.question
    since = SINCE.get(type(question), 1)
    if call.at is not None:
        return max(since, 5)
    if call.expression and type(question) is NameKeys:
        return 4
    if isinstance(question, ServiceInstances | ServiceHealth | ListNodeServices):
        return 3 if question.merged else since
    return since
