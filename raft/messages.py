"""Log entries, Raft messages and their encoding.

Messages are frozen types with an integer tag. Tags are never reused, and new fields go last with a
default. Bad input raises only :class:`MalformedMessage`. The caller limits a frame's length.

Source of the names: the Raft paper, figures 2 and 13; the dissertation for PreVote, TimeoutNow and
ReadIndex.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from operator import attrgetter
from struct import Struct
from typing import Annotated, TypeAlias
from zlib import crc32

import msgspec

from .errors import MalformedMessage
from .membership import Configuration


class EntryKind(IntEnum):
    """What an entry's data is."""

    COMMAND = 0
    """Opaque bytes for the state machine."""
    EMPTY = 1
    """Nothing: the first entry of a leader's term."""
    CHANGE = 2
    """A :class:`~lictor.raft.membership.ChangeSet`."""


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An immutable log entry."""

    index: int
    term: int
    kind: int
    data: bytes
    crc: int
    """Computed by the leader; checked when received, loaded, and before a follower stores it."""


ENTRY_OVERHEAD = 32
"""Approximate size of an entry without its data, in bytes."""

MAX_APPEND_ENTRIES = 65_536
"""Maximum entries in a received message. A leader sends at most 1 MiB, which is half as many."""

TermStart: TypeAlias = tuple[int, int]
"""A term, and the lowest index that is known to have it."""

Checksum: TypeAlias = tuple[int, int]
"""An index, and a CRC-32 of the commands from there up to the next higher checksum's index."""

MAX_TERM_STARTS = 128
"""Terms of the compacted log that a member remembers."""

_ENTRY_HEADER = Struct(">QQB")
_DATA = attrgetter("data")
_KIND = attrgetter("kind")
_CHANGE = int(EntryKind.CHANGE)


def make_entry(index: int, term: int, kind: int, data: bytes) -> Entry:
    """A new entry with its CRC-32, over index, term, kind and data."""
    return Entry(index, term, kind, data, crc32(data, crc32(_ENTRY_HEADER.pack(index, term, kind))))


def is_intact(entry: Entry) -> bool:
    """Whether the entry matches its CRC."""
    header = _ENTRY_HEADER.pack(entry.index, entry.term, entry.kind)
    return entry.crc == crc32(entry.data, crc32(header))


def size_of(entries: Sequence[Entry]) -> int:
    """The size of ``entries`` in bytes, as every limit counts it."""
    return sum(map(len, map(_DATA, entries)), ENTRY_OVERHEAD * len(entries))


def has_change(entries: Sequence[Entry]) -> bool:
    """Whether one of ``entries`` is a membership change."""
    return _CHANGE in map(_KIND, entries)


class HardState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The persistent state, which must never go backwards. ``vote`` is 0 without a vote."""

    term: int = 0
    vote: int = 0
    commit: int = 0


class SnapshotHeader(msgspec.Struct, frozen=True, array_like=True):
    """The metadata of a snapshot; its data is in a file."""

    index: int
    term: int
    configuration: Configuration
    size: int = 0
    """The file size; 0 for the empty state of a new cluster."""
    sha256: bytes = b""


class Message(msgspec.Struct, frozen=True, array_like=True):
    """What every message carries."""

    sender: int
    to: int
    term: int
    """The sender's term; in PreVote, and in a granted PreVoteReply, the term asked for."""


class PreVote(Message, frozen=True, tag=1):
    """Asks whether the receiver would vote for the sender. Changes no term."""

    last_index: int
    last_term: int


class RequestVote(Message, frozen=True, tag=2):
    """A candidate's request. ``transfer`` is set if the old leader asked it to campaign."""

    last_index: int
    last_term: int
    transfer: bool = False


class PreVoteReply(Message, frozen=True, tag=3):
    """The answer to PreVote."""

    reject: bool = False


class RequestVoteReply(Message, frozen=True, tag=4):
    """The answer to RequestVote."""

    reject: bool = False


class AppendEntries(Message, frozen=True, tag=5):
    """A leader replicates ``entries``, which follow (``prev_index``, ``prev_term``)."""

    prev_index: int
    prev_term: int
    commit: int
    entries: Annotated[tuple[Entry, ...], msgspec.Meta(max_length=MAX_APPEND_ENTRIES)] = ()
    checksums: Annotated[tuple[Checksum, ...], msgspec.Meta(max_length=64)] = ()
    """Of the log up to ``prev_index``; sent until the follower has first matched in this term."""


class AppendEntriesReply(Message, frozen=True, tag=6):
    """``index`` is the last matching index, or in a rejection the ``prev_index`` that failed."""

    index: int
    reject: bool = False
    hint_index: int = 0
    hint_term: int = 0


class Heartbeat(Message, frozen=True, tag=7):
    """A leader's heartbeat. A reply to its ``round`` confirms the reads that waited before it."""

    commit: int
    round: int = 0
    leader_commit: int = 0
    """The leader's commit index, whatever the receiver holds. It commits nothing."""
    refuses_writes: bool = False
    """Whether the leader refuses proposals, because it cannot commit them."""


class HeartbeatReply(Message, frozen=True, tag=8):
    """Confirms that the receiver was still the sender's leader after it sent ``round``.

    Round 0 confirms nothing. It says that a message of the leader is still arriving.
    """

    round: int = 0
    lacks_space: bool = False
    """Whether the sender's disk is full or almost full."""


class InstallSnapshot(Message, frozen=True, tag=9):
    """Offers a snapshot to a follower whose entries are compacted.

    Unlike in the paper it carries no data: the follower fetches that on the bulk stream, and
    answers with AppendEntriesReply.
    """

    snapshot: SnapshotHeader
    terms: Annotated[tuple[TermStart, ...], msgspec.Meta(max_length=MAX_TERM_STARTS)] = ()
    """Where the latest terms begin in the compacted log, as far as the sender knows."""


class TimeoutNow(Message, frozen=True, tag=10):
    """Asks the target of a leadership transfer to campaign at once."""


class ReadIndex(Message, frozen=True, tag=11):
    """A follower's request for the read index of the reads identified by ``context``."""

    context: int
    by_lease: bool = False
    """Whether the leader may answer from its lease, without a heartbeat round."""


class ReadIndexReply(Message, frozen=True, tag=12):
    """The reads of ``context`` may be served once ``index`` is applied."""

    context: int
    index: int


class Goodbye(Message, frozen=True, tag=13):
    """Tells a candidate that it is not a member and must stop campaigning."""

    reason: str = ""


AnyMessage: TypeAlias = (
    PreVote
    | RequestVote
    | PreVoteReply
    | RequestVoteReply
    | AppendEntries
    | AppendEntriesReply
    | Heartbeat
    | HeartbeatReply
    | InstallSnapshot
    | TimeoutNow
    | ReadIndex
    | ReadIndexReply
    | Goodbye
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[AnyMessage] = msgspec.msgpack.Decoder(AnyMessage)

UNREADABLE = (msgspec.DecodeError, RecursionError)
"""The exceptions that msgspec raises for malformed input."""


def encode(message: AnyMessage) -> bytes:
    """The bytes of ``message``."""
    return _encoder.encode(message)


def decode(frame: bytes | memoryview) -> AnyMessage:
    """Decode ``frame``, and check the CRC of every entry.

    Raises:
        MalformedMessage: it is not a valid message, or an entry is damaged.
    """
    try:
        message = _decoder.decode(frame)
    except UNREADABLE as error:
        raise MalformedMessage(str(error)) from error
    if not 0 <= message.term < 2**63:
        raise MalformedMessage(f"a message of term {message.term}")
    if isinstance(message, AppendEntries):
        check_sequence(message.prev_index, message.entries)
    return message


def check_sequence(prev_index: int, entries: Sequence[Entry]) -> None:
    """Check that ``entries`` follow ``prev_index`` without a gap and match their CRCs.

    Raises:
        MalformedMessage: they do not.
    """
    for expected, entry in enumerate(entries, prev_index + 1):
        if entry.index != expected:
            raise MalformedMessage(f"entry {entry.index} stands where {expected} belongs")
        if not 0 <= entry.term < 2**63 or not 0 <= entry.kind < 2**8 or not is_intact(entry):
            raise MalformedMessage(f"entry {entry.index} is damaged")
