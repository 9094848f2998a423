"""RPC protocol versions, and which calls each of them supports."""

from __future__ import annotations

from typing import Final, get_args

from lictor.raft.transport.handshake import Versions
from lictor.registry.model.format_version import OLDEST_PEER_FORMAT, NeedsUpgrade, for_version
from lictor.registry.model.operator.union import AnyOperatorRequest
from lictor.registry.queries.declarations import QUERIES

from .protocol import (
    AuthenticatedCall,
    Call,
    Forward,
    Operate,
    Read,
    Watch,
    Write,
    plain_call,
)
from .secret_proofs import AdmissionCall

FORMATS: Final = {15: 13, 16: 14}
"""Each protocol version since the last release, with the format of the commands that it carries.

A new row is a new protocol version. One that only adds calls repeats the last format version.
"""

VERSIONS: Final = Versions(min(FORMATS), max(FORMATS))
"""The protocol versions that this release supports.

An older peer closes the connection on a message that it does not know.
"""

ADDED: Final[dict[int, tuple[type, ...]]] = {16: get_args(AdmissionCall)}
"""The calls that each protocol version added."""

SINCE: Final[dict[type, int]] = {
    **{kind: version for version, kinds in ADDED.items() for kind in kinds},
    **{kind: declared.since_rpc for kind, declared in QUERIES.items()},
    **{kind: kind.since_rpc for kind in get_args(AnyOperatorRequest)},
}
"""The protocol version that added a type; 0 or not listed if the last release has it."""


def is_known(call: Call, version: int) -> bool:
    """Whether protocol ``version`` supports ``call``."""
    if version >= VERSIONS.newest:
        return True
    plain = plain_call(call)
    if isinstance(plain, Write):
        try:
            for_version(plain.command, FORMATS.get(version, OLDEST_PEER_FORMAT))
        except NeedsUpgrade:
            return False
    return _since(call) <= version


def _since(call: Call) -> int:
    """The first protocol version that has ``call``, apart from the content of a command."""
    if isinstance(call, AuthenticatedCall | Forward):
        return _since(call.call)
    if isinstance(call, Read | Watch):
        return SINCE.get(type(call.question), 0)
    return SINCE.get(type(call.order if isinstance(call, Operate) else call), 0)
