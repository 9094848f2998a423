"""The RPC codec: frames, and the encoding of calls, results and errors.

    preface: b"LRPC" | u8 version          once, from the client
    frame:   u32 length | u32 call id | payload (MessagePack)

The preface's version is that of the framing. The first frames have call id 0 and carry the
handshake of ``raft/transport/handshake.py``, which negotiates the protocol version.

Raft's streams share the port; their first byte is never ``L``.
"""

from __future__ import annotations

from functools import cache
from struct import Struct
from typing import Any, Final, cast

import msgspec

from lictor import phrases
from lictor.error_codes import ErrorCode, parse_code
from lictor.raft.errors import NotLeader
from lictor.raft.transport.frames import CONTROL, Control, decode_control, encode_control
from lictor.registry import errors
from lictor.registry.compat.encoding import WHOLE_BYTES
from lictor.registry.errors import RegistryError, TooLarge, Unavailable
from lictor.registry.model.questions.base import Mode, Question
from lictor.registry.model.questions.kv import ReadKey
from lictor.registry.model.questions.wrappers import At, Filtered, Near, WithToken, plain_question
from lictor.registry.queries import large
from lictor.registry.queries.answer import Answer, PackedAnswer
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.queries.evaluate import RESULTS
from lictor.runtime.decoding import compiled

from .protocol import (
    Call,
    Failed,
    Outcome,
    Read,
    Reading,
    Response,
    ResultPart,
    Returned,
    Subscribe,
    Watch,
)

PREFACE: Final = b"LRPC\x01"

FRAME_LIMIT: Final = 8 * 1024 * 1024
"""Bytes of one frame; a longer one ends the connection."""

RESULT_LIMIT: Final = 64 * 1024 * 1024
"""The limit for a result frame."""

HEAD: Final = Struct(">II")

HANDSHAKE_ID: Final = 0
"""The call id of handshake frames."""

_RESULT_FRAMES: Final = (Returned, ResultPart)

_encoder = msgspec.msgpack.Encoder()
_outcomes: msgspec.msgpack.Decoder[Response] = msgspec.msgpack.Decoder(Response)
_readings = msgspec.msgpack.Decoder(Reading)
_values = msgspec.msgpack.Decoder()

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

_TAGS: Final[dict[type, str]] = {
    **{kind: tag for tag, kind in KINDS.items()},
    errors.MustWait: "NoLeader",
    errors.ReadElsewhere: "Overloaded",
}


_UNREADABLE: Final = (msgspec.DecodeError, RecursionError)
"""What msgspec raises for malformed input."""


class MalformedFrame(RegistryError):
    """A peer sent an invalid frame; the connection is closed."""

    code = ErrorCode.UNAVAILABLE


def frame(call_id: int, message: Call | Response) -> bytes:
    """Encode a message; raises TooLarge if it exceeds the frame limit."""
    payload = _encoder.encode(message)
    length = len(payload) + 4
    if length > (RESULT_LIMIT if type(message) in _RESULT_FRAMES else FRAME_LIMIT):
        raise TooLarge(f"a message of {len(payload)} bytes is too large to be sent")
    return HEAD.pack(length, call_id) + payload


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


@cache
def _call_decoder() -> msgspec.msgpack.Decoder[Call]:
    """It is slow to build, and only a server needs it."""
    return msgspec.msgpack.Decoder(compiled(Call))


def decode_call(payload: bytes) -> Call:
    """Decode a call, or raise MalformedFrame."""
    try:
        return _call_decoder().decode(payload)
    except _UNREADABLE as error:
        raise MalformedFrame(str(error)) from error


def decode_outcome(payload: bytes) -> Response:
    """Decode an outcome or a part of one, or raise MalformedFrame."""
    try:
        return _outcomes.decode(payload)
    except _UNREADABLE as error:
        raise MalformedFrame(str(error)) from error


def reading_call(question: Question, *, mode: Mode, index: int, wait: float) -> Read:
    """The :class:`Read` call for ``question``."""
    inner, expression, near, secret, at = _parts(question)
    return Read(inner, expression, mode, index, wait, near, secret, at)


def watch_call(question: Question, *, index: int, as_of: int) -> Watch:
    """The :class:`Watch` call for ``question``."""
    inner, expression, near, secret, at = _parts(question)
    return Watch(inner, expression, index, as_of, near, secret, at)


def subscribe_call(
    question: Question, *, index: int, as_of: int, digest: int | None = None, buckets: bytes = b""
) -> Subscribe:
    """The :class:`Subscribe` call for ``question``."""
    inner, expression, near, secret, at = _parts(question)
    return Subscribe(inner, expression, index, as_of, near, secret, at, digest, buckets)


def can_ask(question: Question) -> bool:
    """Whether ``question`` can be encoded; invalid UTF-8 cannot, and matches no record."""
    try:
        _encoder.encode(_parts(question))
    except UnicodeEncodeError:
        return False
    return True


def _parts(question: Question) -> tuple[Question, str, str, str, tuple[int, int] | None]:
    """Unwrap a query into the plain query, its filter, ``near`` node, token and past moment."""
    near = expression = secret = ""
    if type(question) is WithToken:
        secret = question.secret
        question = question.question
    at = None
    if type(question) is At:
        at = (question.index, question.time)
        question = question.question
    if type(question) is Near:
        near = question.node
        question = question.question
    if type(question) is Filtered:
        expression = question.expression
        question = question.question
    return question, expression, near, secret, at


def question_of(call: Read | Watch) -> Question:
    """The query in ``call``, without its token."""
    inner: Question = call.question
    if call.expression:
        inner = Filtered(inner, call.expression)
    if call.near:
        inner = Near(inner, call.near)
    return inner if call.at is None else At(inner, *call.at)


def value_of(question: Question, reading: Reading) -> Any:
    """The answer's value, typed as the question promises."""
    return _result_decoder(type(plain_question(question))).decode(reading.value)


@cache
def _result_decoder(question_type: type[Question]) -> msgspec.msgpack.Decoder[Any]:
    return msgspec.msgpack.Decoder(compiled(RESULTS[question_type]))


def answer_of(question: Question, reading: Reading, owner: AnswerCache) -> Answer:
    """The result in ``reading``. A long list is decoded lazily."""
    answer: Answer
    is_long = len(reading.value) > WHOLE_BYTES
    if is_long and (question_type := type(plain_question(question))) is not ReadKey:
        # only its length, buffer and equality are used, so a large one needs no copy
        is_large = len(reading.value) > large.MAX_WHOLE_VALUES
        packed = cast(bytes, reading.value) if is_large else bytes(reading.value)
        answer = PackedAnswer(question, packed, RESULTS[question_type], reading.index, owner)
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
    if not isinstance(error, RegistryError):
        return Failed("RegistryError", "internal error", ErrorCode.INTERNAL.value)
    tag = next(_TAGS[kind] for kind in type(error).__mro__ if kind in _TAGS)
    return Failed(tag, str(error), error.code.value)


def raised(failure: Failed) -> RegistryError:
    """The exception for ``failure``, with the prefix that Consul gives RPC errors."""
    kind = KINDS.get(failure.kind, RegistryError)
    error = kind(f"{phrases.RPC_CALL_FAILED}{failure.message}")
    error.code = parse_code(failure.code) or kind.code
    return error


def result_of(outcome: Returned, kind: Any = Any) -> Any:
    """The value of a result, as ``kind``.

    Without a kind a large one, which only a transaction has, stays a :class:`msgspec.Raw`.
    """
    if kind is Any and len(outcome.value) > WHOLE_BYTES:
        return outcome.value
    try:
        if kind is Any:
            return _values.decode(outcome.value)
        if kind is Reading:
            return _readings.decode(outcome.value)
        return msgspec.msgpack.decode(outcome.value, type=compiled(kind))
    except _UNREADABLE as error:
        raise Unavailable(f"{phrases.RPC_CALL_FAILED}{error}") from error


def leaders_result(outcome: Outcome) -> object:
    """The result of a write that was sent to the presumed leader.

    Raises:
        NotLeader: the server is not the leader, and did nothing.
        RegistryError: the write failed.
    """
    if isinstance(outcome, Returned):
        return result_of(outcome)
    raise raised(outcome) if isinstance(outcome, Failed) else NotLeader(None)
