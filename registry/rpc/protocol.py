"""The RPC wire protocol between agents: frames, calls and their outcomes.

    preface: b"LRPC" | u8 version          once, from the client
    frame:   u32 length | u32 call id | payload (MessagePack)

The preface's version is that of the framing. The first frames have call id 0 and carry the
handshake of ``raft/transport/handshake.py``, which negotiates the protocol version.

Raft's streams share the port; their first byte is never ``L``.
"""

from __future__ import annotations

from functools import cache
from struct import Struct
from typing import Any, Final, TypeAlias, Union, get_args

import msgspec
from typing_extensions import override

from lictor.connect.intentions.flows import Flow
from lictor.raft.errors import NotLeader
from lictor.raft.transport.frames import CONTROL, Control, decode_control, encode_control
from lictor.raft.transport.handshake import Versions
from lictor.registry import errors
from lictor.registry.compat.encoding import WHOLE_BYTES
from lictor.registry.errors import RegistryError, TooLarge, Unavailable
from lictor.registry.model import questions as q
from lictor.registry.model.commands import (
    AnyCommand,
    CopyPolicies,
    CopyRoles,
    CopyTokens,
    Origin,
    ReplaceIntention,
)
from lictor.registry.model.format_version import NeedsUpgrade, for_older_servers
from lictor.registry.model.operator import (
    AnyOperatorRequest,
    ChangeRings,
    ListProxies,
    ListRings,
    ReadReplication,
    ReadServers,
    ReadTraffic,
    ReportAudit,
    ReportProxy,
    SelfCheck,
)
from lictor.registry.model.records import CAConfiguration, NodeCoordinate
from lictor.registry.queries.answer_cache import Answer, AnswerCache, PackedAnswer
from lictor.registry.queries.evaluate import RESULTS

PREFACE: Final = b"LRPC\x01"
VERSIONS: Final = Versions(1, 5)
"""The protocol versions that this release supports.

Version 2 adds results longer than a call, forwarding to the server's own leader, and
:data:`SINCE_2`; version 3 adds :data:`SINCE_3`; version 4 adds filters on key names; version 5 adds
:data:`SINCE_5` and the commands of format version 3. An older peer closes the connection
on a message that it does not know.
"""

FRAME_LIMIT: Final = 8 * 1024 * 1024
"""Bytes of one frame; a longer one ends the connection."""

RESULT_LIMIT: Final = 64 * 1024 * 1024
"""The limit for a result frame: all keys, or all checks of a large cluster, are one result."""

HEAD: Final = Struct(">II")

HANDSHAKE_ID: Final = 0
"""The call id of handshake frames."""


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
    """Why it cannot be relied on to store entries; empty while it can. Since format version 2."""
    self_check: SelfCheck | None = None
    """Only if it was asked for. Since format version 3."""


AnyQuestion: Any = Union[tuple(RESULTS)]  # noqa: UP007 - known only when the table is


class Read(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Run a query on a server; the result is a :class:`Reading`."""

    question: AnyQuestion
    expression: str
    """A filter over the answer; empty for none."""

    mode: q.Mode
    index: int
    wait: float
    near: str = ""
    """Sort the result by distance from this node; empty for the default order."""

    secret: str = ""
    """The caller's ACL token; empty for anonymous."""

    at: tuple[int, int] | None = None
    """The index and time of a read of the past. Since version 5."""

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


class Unwatch(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Cancel watches and reads of this connection; neither they nor this call get an outcome."""

    call_ids: tuple[int, ...]


class Fence(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """Confirm that watched results are current; the result is a :class:`FenceResult`.

    Every change up to an instant after this call, in consistency ``mode``, precedes the response.
    """

    mode: q.Mode


class FenceResult(msgspec.Struct, frozen=True, array_like=True):
    """A server's answer to :class:`Fence`."""

    known_leader: bool
    last_contact: float
    """Seconds since it heard from the leader."""

    as_of: int = 0
    """Its applied index when the requested consistency was confirmed."""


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


def plain_call(call: Call) -> Call:
    """``call`` without its forwarding and token wrappers."""
    while type(call) is AuthenticatedCall or type(call) is Forward:
        call = call.call
    return call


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
    | Unwatch
    | Fence
    | Operate
    | UpdateCoordinate
    | Report
    | Areas
    | FireEvent
    | Forward
    | SignLeaf
    | ConfigureAuthority
    | SnapshotCall
)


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


class Returned(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A successful result, encoded; the caller knows its type."""

    value: msgspec.Raw


class Failed(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The call failed with an error of ``registry/errors.py``, or an unexpected one."""

    kind: str
    message: str


class Redirect(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A redirect: the call was not executed, because this server is not the leader."""

    leader: str
    """``host:port`` of the leader; empty while none is known."""


Outcome: TypeAlias = Returned | Failed | Redirect

_encoder = msgspec.msgpack.Encoder()
_calls: msgspec.msgpack.Decoder[Call] = msgspec.msgpack.Decoder(Call)
_outcomes: msgspec.msgpack.Decoder[Outcome] = msgspec.msgpack.Decoder(Outcome)

KINDS: Final[dict[str, type[RegistryError]]] = {
    "RegistryError": errors.RegistryError,
    "InvalidRequest": errors.InvalidRequest,
    "Refused": errors.Refused,
    "NotFound": errors.NotFound,
    "PermissionDenied": errors.PermissionDenied,
    "NoToken": errors.NoToken,
    "NoLeader": errors.NoLeader,
    "NoServers": errors.NoServers,
    "Overloaded": errors.Overloaded,
    "Unavailable": errors.Unavailable,
    "TooLarge": errors.TooLarge,
    "InvalidConfig": errors.InvalidConfig,
    "Gone": errors.Gone,  # only calls of version 5 fail with it
}
"""The error classes by their tag in :attr:`Failed.kind`. A tag never changes.

A peer turns an unknown tag into a 500, so a new subclass needs no row: it is sent with the tag of
its nearest base class.
"""

_TAGS: Final[dict[type, str]] = {kind: tag for tag, kind in KINDS.items()}


_UNREADABLE: Final = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""What msgspec raises for malformed input."""


class MalformedFrame(RegistryError):
    """A peer sent an invalid frame; the connection is closed."""


def frame(call_id: int, message: Call | Outcome, *, version: int = VERSIONS.newest) -> bytes:
    """Encode a message for protocol ``version``; raises TooLarge if it exceeds the frame limit."""
    payload = _encoder.encode(message)
    is_long = type(message) is Returned and version > 1
    if len(payload) + 4 > (RESULT_LIMIT if is_long else FRAME_LIMIT):
        raise TooLarge(f"a message of {len(payload)} bytes is too large to be sent")
    return HEAD.pack(len(payload) + 4, call_id) + payload


def handshake_frame(control: Control) -> bytes:
    """Encode one handshake message."""
    payload = encode_control(control)
    return HEAD.pack(len(payload) + 4, HANDSHAKE_ID) + payload


def decode_handshake(call_id: int, payload: bytes) -> Control:
    """Decode a handshake frame.

    Raises:
        MalformedFrame: it is not a handshake frame.
        MalformedMessage: its payload is invalid.
    """
    if call_id != HANDSHAKE_ID:
        message = "a connection must begin with a handshake"
        raise MalformedFrame(message)
    return decode_control(CONTROL, payload)


def next_frame(buffer: bytearray, *, limit: int = FRAME_LIMIT) -> tuple[int, bytes] | None:
    """Remove the first frame from ``buffer``: (call id, payload); ``None`` until it is complete.

    Raises MalformedFrame if it exceeds ``limit``.
    """
    if len(buffer) < HEAD.size:
        return None
    length, call_id = HEAD.unpack_from(buffer)
    if not 4 <= length <= limit:
        message = f"a frame of {length} bytes"
        raise MalformedFrame(message)
    if len(buffer) < 4 + length:
        return None
    payload = bytes(buffer[HEAD.size : 4 + length])
    del buffer[: 4 + length]
    return call_id, payload


def split(buffer: bytearray, *, limit: int = FRAME_LIMIT) -> list[tuple[int, bytes]]:
    """Take every whole frame off the front of ``buffer``, as :func:`next_frame` does."""
    return list(iter(lambda: next_frame(buffer, limit=limit), None))


def decode_call(payload: bytes) -> Call:
    """Decode a call, or raise MalformedFrame."""
    try:
        return _calls.decode(payload)
    except _UNREADABLE as error:
        raise MalformedFrame(str(error)) from error


def decode_outcome(payload: bytes) -> Outcome:
    """Decode an outcome, or raise MalformedFrame."""
    try:
        return _outcomes.decode(payload)
    except _UNREADABLE as error:
        raise MalformedFrame(str(error)) from error


def reading_call(question: q.Question, *, mode: q.Mode, index: int, wait: float) -> Read:
    """The :class:`Read` call for ``question``."""
    asked, expression, near, secret, at = _parts(question)
    return Read(asked, expression, mode, index, wait, near, secret, at)


def watch_call(question: q.Question, *, index: int, as_of: int) -> Watch:
    """The :class:`Watch` call for ``question``."""
    asked, expression, near, secret, at = _parts(question)
    return Watch(asked, expression, index, as_of, near, secret, at)


def can_ask(question: q.Question) -> bool:
    """Whether ``question`` can be encoded; invalid UTF-8 cannot, and matches no record."""
    try:
        _encoder.encode(_parts(question))
    except UnicodeEncodeError:
        return False
    return True


def _parts(question: q.Question) -> tuple[q.Question, str, str, str, tuple[int, int] | None]:
    """Unwrap a query into the plain query, its filter, ``near`` node, token and past moment."""
    near = expression = secret = ""
    if isinstance(question, q.WithToken):
        secret = question.secret
        question = question.question
    at = None
    if isinstance(question, q.At):
        at = (question.index, question.time)
        question = question.question
    if isinstance(question, q.Near):
        near = question.node
        question = question.question
    if isinstance(question, q.Filtered):
        expression = question.expression
        question = question.question
    return question, expression, near, secret, at


def question_of(call: Read | Watch) -> q.Question:
    """The query in ``call``, without its token."""
    asked: q.Question = call.question
    if call.expression:
        asked = q.Filtered(asked, call.expression)
    if call.near:
        asked = q.Near(asked, call.near)
    return asked if call.at is None else q.At(asked, *call.at)


def value_of(question: q.Question, reading: Reading) -> Any:
    """The answer's value, typed as the question promises."""
    return _result_decoder(type(q.plain_question(question))).decode(reading.value)


@cache
def _result_decoder(asked: type[q.Question]) -> msgspec.msgpack.Decoder[Any]:
    return msgspec.msgpack.Decoder(RESULTS[asked])


def answer_of(question: q.Question, reading: Reading, owner: AnswerCache) -> Answer:
    """The result in ``reading``. A long list is decoded lazily."""
    asked = type(q.plain_question(question))
    answer: Answer
    if len(reading.value) > WHOLE_BYTES and asked is not q.ReadKey:
        answer = PackedAnswer(question, bytes(reading.value), RESULTS[asked], reading.index, owner)
    else:
        answer = Answer(question, value_of(question, reading), reading.index, set(), owner)
    answer.filtered = reading.filtered
    return answer


def encoded(value: object) -> msgspec.Raw:
    """``value`` as the wire carries it."""
    return msgspec.Raw(_encoder.encode(value))


def returned(value: object) -> Returned:
    """A result, encoded."""
    return Returned(msgspec.Raw(_encoder.encode(value)))


def failed(error: BaseException) -> Failed:
    """Encode an error, so that the caller can raise the same class."""
    for kind in type(error).__mro__:
        if kind in _TAGS:
            return Failed(_TAGS[kind], str(error))
    return Failed("RegistryError", "internal error")


def raised(failure: Failed) -> RegistryError:
    """The exception for ``failure``, with the prefix that Consul gives RPC errors."""
    kind = KINDS.get(failure.kind, RegistryError)
    return kind(f"rpc error making call: {failure.message}")


def result_of(outcome: Returned, kind: Any = Any) -> Any:
    """The value of a result, as ``kind``.

    Without a kind a large one, which only a transaction has, stays a :class:`msgspec.Raw`.
    """
    if kind is Any and len(outcome.value) > WHOLE_BYTES:
        return outcome.value
    try:
        return msgspec.msgpack.decode(outcome.value, type=kind)
    except _UNREADABLE as error:
        raise Unavailable(f"rpc error making call: {error}") from error


def leaders_result(outcome: Outcome) -> object:
    """The result of a write that was sent to the presumed leader.

    Raises:
        NotLeader: the server is not the leader, and did nothing.
        RegistryError: the write failed.
    """
    if isinstance(outcome, Returned):
        return result_of(outcome)
    raise raised(outcome) if isinstance(outcome, Failed) else NotLeader(None)
