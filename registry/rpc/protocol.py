"""The RPC messages between agents: calls and their outcomes.

``codec.py`` frames and encodes them; ``versions.py`` says which protocol version knows which.
"""

from __future__ import annotations

from typing import Any, Final, TypeAlias, Union, get_args, override

import msgspec

from lictor.connect.intentions.flows import Flow
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.operator.agents import SelfCheck
from lictor.registry.model.operator.migration import ForwardToConsul
from lictor.registry.model.operator.union import AnyOperatorRequest
from lictor.registry.model.questions.base import Mode
from lictor.registry.model.records import CAConfiguration, NodeCoordinate
from lictor.registry.model.restore_consent import NO_CONSENT, Consent
from lictor.registry.queries.evaluate import RESULTS

from .secret_proofs import AdmissionCall


class Write(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Replicate a command through the leader."""

    command: AnyCommand
    origin: Origin


class Renew(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Renew a session's TTL on the leader."""

    session: str


class Status(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Request a server's identity and Raft status; the result is a :class:`ServerStatus`."""

    self_check: bool = False
    knows_cluster_id: bool = False
    """Without it, a server of release 0.6.0 reports a storage fault to the caller."""


class ServerStatus(msgspec.Struct, frozen=True, array_like=True):
    """A server's answer to :class:`Status`."""

    raft_id: int
    members: tuple[int, ...]
    """Raft ids of its configuration; empty while it belongs to no cluster."""

    founders: tuple[int, ...]
    """Raft ids with which it would bootstrap a cluster; empty while it would not."""

    leader: str = ""
    """``host:port`` of the leader; empty while none is known."""

    peers: tuple[str, ...] = ()
    """``host:port`` of every member."""

    last_contact: float = -1.0
    """Seconds since it heard from the leader; 0 on the leader."""

    last_term: int = 0
    last_index: int = 0
    storage_fault: str = ""
    """Why it cannot be relied on to store entries; empty while it can."""
    self_check: SelfCheck | None = None
    """Only if it was asked for."""
    restored_at: int = 0
    """The index of the last snapshot restore; 0 if there was none."""
    voters: tuple[int, ...] = ()
    """Raft ids of the voters among ``members``."""
    commit_index: int = 0
    wall: float = 0.0
    """The server's clock, in seconds since the Unix epoch."""
    leader_refuses_writes: bool = False
    """Whether its leader cannot commit. Since format version 14."""
    denies_by_default: bool = False
    """Whether its default intention policy is deny; false from release 0.6.0."""


AnyQuestion: Any = Union[tuple(RESULTS)]  # noqa: UP007 - known only when the table is


class Read(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Run a query on a server; the result is a :class:`Reading`."""

    question: AnyQuestion
    expression: str
    """A filter over the answer; empty for none."""

    mode: Mode
    index: int
    wait: float
    near: str = ""
    """Sort the result by distance from this node; empty for the default order."""

    secret: str = ""
    """The caller's ACL token; empty for anonymous."""

    at: tuple[int, int] | None = None
    """The index and time of a read of the past."""

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return f"Read({self.question!r})"


class Reading(msgspec.Struct, frozen=True, array_like=True):
    """A query result with its metadata."""

    index: int
    known_leader: bool
    last_contact: float
    """Seconds."""

    value: msgspec.Raw
    """Of the type that ``RESULTS`` has for the question."""

    as_of: int = 0
    """The index up to which the server had applied the log."""

    version: int = 0
    """Distinguishes results that may have the same index; 0 means use the index."""

    filtered: bool = False
    """Whether ACLs removed part of the result."""


class Watch(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Wait for a query result to change; the result is a :class:`Reading`.

    The server responds once it has applied ``as_of`` and its result differs from ``index``.
    """

    question: AnyQuestion
    expression: str
    index: int
    """The version of the answer that the caller has; :data:`NO_VERSION` when it has none."""

    as_of: int
    near: str = ""
    """As in :class:`Read`."""

    secret: str = ""
    """Likewise."""

    at: tuple[int, int] | None = None

    @override
    def __repr__(self) -> str:
        return f"Watch({self.question!r})"


NO_VERSION: Final = -1
"""A version that no result has."""


class Subscribe(Watch, frozen=True, tag=8):
    """A watch that lasts: each change gives an :class:`Update`."""

    digest: int | None = None
    """Of the rows that the caller has, if it has rows."""

    buckets: bytes = b""
    """Their digests by bucket; see ``deltas.py``."""


class Update(msgspec.Struct, frozen=True, array_like=True):
    """One of the results of :class:`Subscribe`."""

    reading: Reading
    is_delta: bool = False
    """Whether the reading's value is a :class:`Delta`, and not the whole result."""


class Delta(msgspec.Struct, frozen=True, array_like=True):
    """How a list of rows differs from one that the caller has; or a part of that."""

    base: int
    """The digest of the list to start from: no rows, or those of any of the caller's watches."""

    digest: int
    """Of the list after the last part."""

    bucket_count: int = 0
    stale_buckets: list[int] = []
    """Of that many buckets, those whose rows are all removed first."""

    rows: list[tuple[tuple[str, ...], bytes | None]] = []
    """The key of each changed row, and its record as MessagePack; ``None`` removes it."""

    is_last: bool = True


class Unwatch(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Cancel watches and reads of this connection; neither they nor this call get an outcome."""

    call_ids: tuple[int, ...]


class AcceptResult(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Ask for the parts of a :class:`ResultOffer`, under the id of its call."""


class Fence(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """Confirm that watched results are current; the result is a :class:`FenceResult`.

    Every change up to an instant after this call, in consistency ``mode``, precedes the response.
    """

    mode: Mode
    is_ping: bool = False
    """Whether a stale fence may be answered at once as pending."""


class FenceResult(msgspec.Struct, frozen=True, array_like=True):
    """A server's answer to :class:`Fence`."""

    known_leader: bool
    last_contact: float
    """Seconds since it heard from the leader."""

    as_of: int = 0
    """Its applied index when the requested consistency was confirmed."""

    is_pending: bool = False
    """The server is alive, but has not come to all of the watches yet: nothing is confirmed."""


class Operate(msgspec.Struct, frozen=True, array_like=True, tag=40):
    """Run an operator request on the leader; ``RESULTS`` has the result type of each request."""

    order: AnyOperatorRequest


class OpenSnapshot(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """Start saving a snapshot archive; the result is :class:`TransferHandle`."""

    stale: bool
    """Any server will do, however old its state is."""


class OpenRestore(msgspec.Struct, frozen=True, array_like=True, tag=21):
    """Start uploading a snapshot archive to the leader; the result is :class:`TransferHandle`."""


class TransferHandle(msgspec.Struct, frozen=True, array_like=True):
    """The handle of a chunked archive transfer; valid only on the server that returned it."""

    number: int
    index: int = 0
    known_leader: bool = True
    last_contact: float = 0.0


class ReadChunk(msgspec.Struct, frozen=True, array_like=True, tag=22):
    """Read the next chunk of an archive; empty at its end."""

    number: int


class WriteChunk(msgspec.Struct, frozen=True, array_like=True, tag=23):
    """Upload the next chunk of an archive."""

    number: int
    piece: bytes


class FinishRestore(msgspec.Struct, frozen=True, array_like=True, tag=24):
    """End the upload and restore the archive."""

    number: int
    origin: Origin
    consent: Consent = NO_CONSENT
    """A server before protocol version 16 ignores this, and restores any cluster's snapshot."""


class AbortTransfer(msgspec.Struct, frozen=True, array_like=True, tag=25):
    """Abort an archive transfer."""

    number: int


SnapshotCall: TypeAlias = (
    OpenSnapshot | OpenRestore | ReadChunk | WriteChunk | FinishRestore | AbortTransfer
)


class SignLeaf(msgspec.Struct, frozen=True, array_like=True, tag=30):
    """Have the leader sign a certificate request; the result is an ``IssuedLeaf``."""

    request: str
    """PEM."""

    token: str = ""


class ConfigureAuthority(msgspec.Struct, frozen=True, array_like=True, tag=31):
    """Change the certificate authority's configuration on the leader."""

    config: CAConfiguration
    origin: Origin

    # it may hold a key, and a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return "ConfigureAuthority(...)"


class UpdateCoordinate(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """Send a node's coordinate to the leader, which writes updates in batches."""

    place: NodeCoordinate


class Areas(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """List the datacenters that a server knows; the result is a list of :class:`Area`."""


class Area(msgspec.Struct, frozen=True, array_like=True):
    """A datacenter as seen in the WAN pool."""

    datacenter: str
    places: tuple[NodeCoordinate, ...] = ()
    """The WAN coordinates of its servers, named without the datacenter suffix."""


class FireEvent(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """Have a server gossip a user event in its datacenter."""

    name: str
    payload: bytes


class Report(msgspec.Struct, frozen=True, array_like=True, tag=32):
    """Report mesh flows to the leader, which writes them in batches."""

    flows: tuple[Flow, ...]


ForwardableCall: TypeAlias = (
    Write
    | Renew
    | Status
    | Read
    | UpdateCoordinate
    | Areas
    | FireEvent
    | Operate
    | SignLeaf
    | Report
)
FORWARDABLE: Final = get_args(ForwardableCall)
"""The calls that may be forwarded to another datacenter."""


AuthenticatableCall: TypeAlias = (
    Write
    | Renew
    | Operate
    | UpdateCoordinate
    | Report
    | FireEvent
    | SignLeaf
    | ConfigureAuthority
    | SnapshotCall
)
"""The calls that can carry an ACL token."""


class AuthenticatedCall(msgspec.Struct, frozen=True, array_like=True, tag=33):
    """``call`` with an ACL token, which the server authorizes. Queries carry their own token."""

    secret: str
    """The token; empty for anonymous."""

    call: AuthenticatableCall

    # a repr ends up in tracebacks and logs
    @override
    def __repr__(self) -> str:
        return f"AuthenticatedCall({self.call!r})"


ForwardedCall: TypeAlias = ForwardableCall | AuthenticatedCall

REPEATABLE: Final = (Status, Read, Fence, Renew, UpdateCoordinate, Areas)
"""Idempotent calls, which may be retried on another server."""


class Forward(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """Forward ``call`` to another datacenter, or to a leader that the caller cannot reach."""

    datacenter: str
    call: ForwardedCall


class RelayTransfer(msgspec.Struct, frozen=True, array_like=True, tag=26):
    """Relay a snapshot call to another datacenter; the result is :class:`Relayed`."""

    datacenter: str
    address: str
    """The server there that has the transfer; empty to open one."""
    call: SnapshotCall | AuthenticatedCall


class Relayed(msgspec.Struct, frozen=True, array_like=True):
    """The encoded result of a relayed call, and the server that executed it."""

    address: str
    value: bytes


def plain_call(call: Call) -> Call:
    """``call`` without its forwarding and token wrappers."""
    while type(call) is AuthenticatedCall or type(call) is Forward:
        call = call.call
    return call


def read_index_of(call: Call) -> int | None:
    """The index that a read blocks on, or 0; ``None`` for a call that is no read."""
    while type(call) is AuthenticatedCall or type(call) is Forward:
        call = call.call
    if type(call) is Operate and type(call.order) is ForwardToConsul:
        return call.order.request.index if call.order.request.method == "GET" else None
    return call.index if isinstance(call, Read) else None


def is_repeatable(call: Call) -> bool:
    """Whether ``call``, once unwrapped, is idempotent."""
    return isinstance(plain_call(call), REPEATABLE)


Call: TypeAlias = (
    AuthenticatedCall
    | Write
    | Renew
    | Status
    | Read
    | Watch
    | Subscribe
    | Unwatch
    | AcceptResult
    | Fence
    | Operate
    | UpdateCoordinate
    | Report
    | Areas
    | FireEvent
    | Forward
    | RelayTransfer
    | SignLeaf
    | ConfigureAuthority
    | SnapshotCall
    | AdmissionCall
)


class Returned(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A successful result, encoded; the caller knows its type."""

    value: msgspec.Raw


class Failed(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The call failed with an error of ``registry/errors.py``, or an unexpected one."""

    kind: str
    message: str
    code: str = ""
    """An ``ErrorCode``."""


class Redirect(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A redirect: the call was not executed, because this server is not the leader.

    With call id 0 it is like HTTP/2's GOAWAY: the server stops, and new calls belong elsewhere.
    """

    leader: str
    """``host:port`` of the leader; empty while none is known."""


Outcome: TypeAlias = Returned | Failed | Redirect


class ResultOffer(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The call succeeded, and its result follows in parts once it is accepted."""

    size_bytes: int


class ResultPart(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """The next bytes of what would be the value of :class:`Returned`."""

    data: bytes


Response: TypeAlias = Outcome | ResultOffer | ResultPart
"""What a server sends."""
