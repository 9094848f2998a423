"""Messages over TCP streams: push-pulls, fallback pings and large user messages.

A stream carries one message each way. A plaintext message has no length prefix, so the reader is
fed until it is complete, up to a limit. A push-pull can have megabytes, so it is read and written
in steps.
"""

from __future__ import annotations

import struct
from typing import Any, Final, TypeAlias

import msgspec

from lictor.runtime.work_queue import Steps, finish

from . import wire
from .errors import MalformedMessage
from .messages import (
    Ack,
    Compressed,
    ErrorReply,
    Kind,
    MemberState,
    Ping,
    PushPull,
    PushPullHeader,
    UserHeader,
    encode,
)
from .packets import MAX_PACKET, PacketCodec, compressed, expand_chunks, labelled

MAX_STREAM: Final = 20 * 1024 * 1024
"""Bytes of one message in a stream. Source: memberlist, ``maxPushStateBytes``."""

MAX_STATES: Final = 65_536
"""Members in one push-pull."""

STATES_PER_STEP: Final = 256
ENCRYPTED_HEADER: Final = 5
_FIXMAP: Final = range(0x80, 0x90)
"""The first bytes of MessagePack maps with up to 15 pairs."""


class UserMessage(msgspec.Struct, frozen=True):
    """A message of the layer above."""

    content: bytes


StreamMessage: TypeAlias = PushPull | Ping | Ack | ErrorReply | UserMessage


def encode_steps(message: StreamMessage) -> Steps[bytes]:
    """``message`` as it goes into a stream, before any envelope."""
    if isinstance(message, PushPull):
        header = PushPullHeader(
            nodes=len(message.states),
            user_state_len=len(message.user_state),
            join=message.join,
        )
        parts = [bytes((Kind.PUSH_PULL,)), wire.pack(header)]
        for at in range(0, len(message.states), STATES_PER_STEP):
            yield
            parts += map(wire.pack, message.states[at : at + STATES_PER_STEP])
        return b"".join([*parts, message.user_state])
    if isinstance(message, UserMessage):
        header_bytes = wire.pack(UserHeader(user_msg_len=len(message.content)))
        return bytes((Kind.USER,)) + header_bytes + message.content
    return encode(message)


def seal_stream(codec: PacketCodec, message: StreamMessage) -> bytes:
    """``message`` in the envelopes of ``codec``'s pool."""
    return finish(seal_steps(codec, message))


def seal_steps(codec: PacketCodec, message: StreamMessage) -> Steps[bytes]:
    """:func:`seal_stream` in steps."""
    content = yield from encode_steps(message)
    if codec.compress:
        content = compressed(content)
    if codec.keyring is not None and codec.verify_outgoing:
        length = len(content) + 1 + 12 + 16
        header = struct.pack(">BI", Kind.ENCRYPTED, length)
        content = header + codec.keyring.encrypt(
            content, nonce=codec.nonce(), bound=header + codec.label
        )
    return content


def stream_prefix(codec: PacketCodec) -> bytes:
    """What the connecting side writes first: the label, if there is one."""
    return labelled(codec.label, b"")


class StreamReader:
    """Incrementally decodes one message."""

    def __init__(self, codec: PacketCodec, *, limit: int = MAX_STREAM, accepted: bool) -> None:
        self._codec = codec
        self._limit = limit
        self._buffer = bytearray()
        self._plain: _PlainReader | None = None
        self._label_expected = accepted and bool(codec.label)

    @property
    def expanded_bytes(self) -> int:
        """What was decompressed so far."""
        return 0 if self._plain is None else self._plain.expanded_bytes

    def feed(self, content: bytes) -> StreamMessage | None:
        """Consume ``content``; return the message once it is complete.

        Raises:
            MalformedMessage: the input is invalid, and the stream must be closed.
        """
        return finish(self.feed_steps(content))

    def feed_steps(self, content: bytes) -> Steps[StreamMessage | None]:
        """:meth:`feed` in steps."""
        if self._plain is not None:
            return (yield from self._plain.feed(content))
        self._buffer += content
        if len(self._buffer) > self._limit + ENCRYPTED_HEADER:
            raise MalformedMessage("oversized", "a stream")
        if self._label_expected and not self._take_label():
            return None
        if not self._buffer:
            return None
        if self._buffer[0] == Kind.ENCRYPTED:
            return (yield from self._feed_encrypted())
        if self._buffer[0] == Kind.LABEL:
            raise MalformedMessage("wrong label")
        if self._codec.keyring is not None and self._codec.verify_incoming:
            raise MalformedMessage("not encrypted", "a stream")
        self._plain = _PlainReader(self._limit)
        return (yield from self._plain.feed(bytes(self._buffer)))

    def _take_label(self) -> bool:
        expected = stream_prefix(self._codec)
        if not expected.startswith(self._buffer[: len(expected)]):
            raise MalformedMessage("wrong label")
        if len(self._buffer) < len(expected):
            return False
        del self._buffer[: len(expected)]
        self._label_expected = False
        return True

    def _feed_encrypted(self) -> Steps[StreamMessage | None]:
        if len(self._buffer) < ENCRYPTED_HEADER:
            return None
        (length,) = struct.unpack_from(">I", self._buffer, 1)
        if self._codec.keyring is None:
            raise MalformedMessage("encrypted", "and there is no key")
        if length > self._limit:
            raise MalformedMessage("oversized", "a stream")
        if len(self._buffer) < ENCRYPTED_HEADER + length:
            return None
        header = bytes(self._buffer[:ENCRYPTED_HEADER])
        sealed = bytes(self._buffer[ENCRYPTED_HEADER : ENCRYPTED_HEADER + length])
        self._buffer.clear()
        yield
        content = self._codec.keyring.decrypt(sealed, bound=header + self._codec.label)
        del sealed
        self._plain = _PlainReader(self._limit)
        message = yield from self._plain.feed(content)
        if message is None:
            raise MalformedMessage("cut off", "a stream")
        return message


class _PlainReader:
    """Reads one message that is not encrypted; a compressed one is expanded only if ``outer``."""

    def __init__(self, limit: int, *, outer: bool = True) -> None:
        self.expanded_bytes = 0
        self._limit = limit
        self._outer = outer
        self._unpacker = wire.unpacker(limit=limit)
        self._kind: int | None = None
        self._header: PushPullHeader | UserHeader | None = None
        self._states: list[MemberState] = []
        self._tail = bytearray()
        self._fed = 0
        self._value_start = 0
        self._scalars: list[Any] = []
        """The keys and values of a compressed message."""
        self._pairs: int | None = None

    def feed(self, content: bytes) -> Steps[StreamMessage | None]:
        for at in range(0, len(content), wire.CHUNK):
            if at:
                yield
            message = self._feed_chunk(content[at : at + wire.CHUNK])
            if isinstance(message, Compressed):
                return (yield from self._expand(message))
            if message is not None:
                return message
        return None

    def _feed_chunk(self, chunk: bytes) -> StreamMessage | Compressed | None:
        self._fed += len(chunk)
        if self._fed > self._limit:
            raise MalformedMessage("oversized", "a stream")
        if self._kind is None:
            self._kind, chunk = chunk[0], chunk[1:]
        try:
            if self._kind == Kind.COMPRESSED:
                return self._read_compressed(chunk)
            self._unpacker.feed(chunk)
            return self._read()
        except wire.INCOMPLETE:
            if self._kind != Kind.COMPRESSED and self._fed - self._value_start > wire.MAX_VALUE:
                raise MalformedMessage("oversized", "a value") from None
            return None
        except wire.MALFORMED as error:
            raise MalformedMessage("not msgpack", type(error).__name__) from error

    def _read_compressed(self, chunk: bytes) -> Compressed | None:
        """Read a compressed message; nested values, which could allocate a lot, are rejected."""
        if not self._outer:
            raise MalformedMessage("too deep")
        if self._pairs is None:
            if not chunk:
                return None
            if chunk[0] not in _FIXMAP:
                raise MalformedMessage("wrong fields", "Compressed")
            self._pairs, chunk = chunk[0] - _FIXMAP.start, chunk[1:]
            self._unpacker = wire.unpacker(limit=self._limit, elements=0)
        self._unpacker.feed(chunk)
        while len(self._scalars) < 2 * self._pairs:
            self._scalars.append(self._unpacker.unpack())
        keys, values = self._scalars[::2], self._scalars[1::2]
        return wire.build(Compressed, dict(zip(keys, values, strict=True)))

    def _expand(self, packed: Compressed) -> Steps[StreamMessage]:
        inner = _PlainReader(self._limit, outer=False)
        for chunk in expand_chunks(packed, limit=self._limit):
            self.expanded_bytes += len(chunk)
            yield
            message = yield from inner.feed(chunk)
            if message is not None:
                return message
        raise MalformedMessage("cut off", "a stream")

    def _next[StructT: msgspec.Struct](self, kind: type[StructT]) -> StructT:
        value = self._unpacker.unpack()
        self._value_start = self._unpacker.tell()
        return wire.build(kind, value)

    def _read(self) -> StreamMessage | None:
        kind = self._kind
        if kind == Kind.PUSH_PULL:
            return self._read_push_pull()
        if kind == Kind.USER:
            return self._read_user()
        simple: dict[int | None, Any] = {
            Kind.PING: Ping,
            Kind.ACK: Ack,
            Kind.ERROR: ErrorReply,
        }
        if kind not in simple:
            raise MalformedMessage("unknown type", f"{kind} in a stream")
        built: StreamMessage = self._next(simple[kind])
        return built

    def _read_push_pull(self) -> StreamMessage | None:
        if self._header is None:
            self._header = self._next(PushPullHeader)
        header = self._header
        assert isinstance(header, PushPullHeader)
        if header.nodes > MAX_STATES or header.user_state_len > self._limit:
            raise MalformedMessage("oversized", "a push-pull")
        while len(self._states) < header.nodes:
            self._states.append(self._next(MemberState))
        if not self._fill(header.user_state_len):
            return None
        return PushPull(states=tuple(self._states), user_state=bytes(self._tail), join=header.join)

    def _read_user(self) -> StreamMessage | None:
        if self._header is None:
            self._header = self._next(UserHeader)
        header = self._header
        assert isinstance(header, UserHeader)
        if header.user_msg_len > MAX_PACKET:
            raise MalformedMessage("oversized", "a user message")
        return UserMessage(bytes(self._tail)) if self._fill(header.user_msg_len) else None

    def _fill(self, size: int) -> bool:
        """Move what follows the structs into the tail; whether ``size`` bytes are there."""
        if len(self._tail) < size:
            self._tail += self._unpacker.read_bytes(size - len(self._tail))
        return len(self._tail) >= size
