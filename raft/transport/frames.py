"""The wire format between members: frames, and the control messages of the transport.

    u32 length | u8 version | u8 kind | payload

Frames are typed and limited in size. Bad input raises only :class:`MalformedMessage`.
"""

from __future__ import annotations

from struct import Struct
from typing import Annotated, Final, TypeAlias

import msgspec

from lictor.raft.errors import MalformedMessage
from lictor.raft.messages import UNREADABLE, AnyMessage, SnapshotHeader, encode

FIRST_BYTE: Final = 0
"""The first byte of every stream, as no frame is longer. It lets other protocols share the port."""

VERSION: Final = 1
"""The framing version. The protocol version is negotiated in the handshake."""

FRAME_LIMIT: Final = 8 * 1024 * 1024
"""Maximum frame size in bytes; a larger frame closes the stream."""

HANDSHAKE_FRAME_LIMIT: Final = 4 * 1024
"""Maximum frame size in bytes during the handshake."""

CONTROL: Final = 1
MESSAGE: Final = 2

HEAD: Final = Struct(">IBB")


class Hello(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Starts the handshake: the sender, the intended receiver and the protocol versions."""

    cluster: str
    sender: int
    to: int
    address: str
    """``host:port`` where the sender listens."""
    oldest: int = 1
    newest: int = 1
    """The protocol versions that the sender supports."""
    nonce: bytes = b""
    """For the challenge; empty when the sender has no key."""


class Welcome(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Accepts the stream; ``version`` is the newest that both sides support."""

    version: int = 1


class Refused(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Rejects the stream, with the reason."""

    reason: str


class Challenge(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Proves the gossip key with ``proof``, and asks the client to prove it too."""

    nonce: bytes
    proof: bytes


class Proof(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """The answer to a :class:`Challenge`."""

    proof: bytes


class KeyChallenge(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Asks for proof of the server key. Only a member that has such a key sends it."""

    nonce: bytes


class KeyProof(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """The answer to a :class:`KeyChallenge`: one proof for each secret of the server key."""

    nonce: bytes
    proofs: tuple[bytes, ...]


class KeyWelcome(Welcome, frozen=True, tag=11):
    """Accepts a :class:`KeyProof`, and proves the server key in turn."""

    proofs: tuple[bytes, ...] = ()


class Fetch(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Requests the bytes of a snapshot from ``offset`` on."""

    snapshot: SnapshotHeader
    offset: int


class SnapshotChunk(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Bytes of a snapshot; empty at its end."""

    offset: int
    crc: int
    content: bytes


class Identity(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """The cluster of the member that opened the stream. It follows the handshake."""

    cluster_id: Annotated[int, msgspec.Meta(ge=0)]


Control: TypeAlias = (
    Hello
    | Welcome
    | Refused
    | Fetch
    | SnapshotChunk
    | Challenge
    | Proof
    | Identity
    | KeyChallenge
    | KeyProof
    | KeyWelcome
)

_decoder: msgspec.msgpack.Decoder[Control] = msgspec.msgpack.Decoder(Control)
_encoder = msgspec.msgpack.Encoder()


def frame(kind: int, payload: bytes) -> bytes:
    """One frame."""
    return HEAD.pack(len(payload) + 2, VERSION, kind) + payload


def encode_control(control: Control) -> bytes:
    """The payload of ``control``."""
    return _encoder.encode(control)


def control_frame(control: Control) -> bytes:
    """The frame of ``control``."""
    return frame(CONTROL, encode_control(control))


def message_frame(message: AnyMessage) -> bytes:
    """The frame of one of Raft's messages."""
    return frame(MESSAGE, encode(message))


def decode_control(kind: int, payload: bytes) -> Control:
    """Decode a control frame.

    Raises:
        MalformedMessage: it is not a valid control frame.
    """
    if kind != CONTROL:
        raise MalformedMessage(f"unexpected frame of kind {kind}")
    try:
        return _decoder.decode(payload)
    except UNREADABLE as error:
        raise MalformedMessage(str(error)) from error
