"""The union of all commands, and their encoding as entries of the Raft log."""

from __future__ import annotations

from functools import cache
from typing import TYPE_CHECKING, Final, TypeAlias, Union

import msgpack
import msgspec

from lictor.runtime.decoding import compiled

# Every family is imported, so that the union below is complete.
from . import (  # noqa: F401
    acl,
    ca,
    catalog,
    cluster,
    federation,
    history,
    hosts,
    kv,
    maintenance,
    mesh,
    migration,
    prepared_queries,
    sessions,
    txn,
)
from .base import Command, Origin
from .cluster import StageRestore
from .kv import (
    CompareAndDeleteKey,
    CompareAndSetKey,
    DeleteKey,
    DeleteTree,
    LockKey,
    SetKey,
    UnlockKey,
)
from .txn import ApplyOperations, KeyOperation

if TYPE_CHECKING:
    AnyCommand: TypeAlias = Command
else:  # a decoder needs the union
    AnyCommand = Union[tuple(Command.__subclasses__())]  # noqa: UP007 - not a literal union


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """One log entry: a command, the time the leader accepted it, and its origin."""

    time: int
    """Nanoseconds since the Unix epoch by the leader's clock. The FSM's only source of time."""
    origin: Origin
    command: AnyCommand


MAX_LEVELS: Final = 512
"""Of nesting in an entry. Each server must decode it, and Python's own limit is whatever fits the
thread's stack, which differs between hosts.
"""
_WRAPPING: Final = b"\x91" * (1024 - MAX_LEVELS)  # one-element arrays; msgpack reads 1,024 levels

_encoder = msgspec.msgpack.Encoder()


@cache
def _decoder() -> msgspec.msgpack.Decoder[Entry]:
    """It is slow to build, and only a server needs it."""
    return msgspec.msgpack.Decoder(compiled(Entry))


def encode(entry: Entry) -> bytes:
    """Encode ``entry`` for the Raft log.

    An undecodable entry in the log would stop every server permanently, so commands that contain
    records are decoded once before they are proposed.

    Raises:
        msgspec.ValidationError: a record is invalid; nothing was proposed.
        RecursionError: a record is nested too deeply; nothing was proposed.
    """
    data = _encoder.encode(entry)
    if type(entry.command) not in _PLAIN and not _is_of_keys(entry.command):
        _check_nesting(data)
        _decoder().decode(data)
    return data


def _check_nesting(data: bytes) -> None:
    if len(data) > MAX_LEVELS:  # a level takes a byte at least
        unpacker = msgpack.Unpacker(max_buffer_size=len(_WRAPPING) + len(data))
        unpacker.feed(_WRAPPING + data)
        try:
            unpacker.skip()
        except msgpack.StackError:
            raise RecursionError(f"a command is nested more than {MAX_LEVELS} levels") from None


def _is_of_keys(command: AnyCommand) -> bool:
    """Whether ``command`` is a transaction with only KV operations."""
    return type(command) is ApplyOperations and set(map(type, command.operations)) <= {KeyOperation}


_PLAIN: Final = frozenset(
    {
        SetKey,
        CompareAndSetKey,
        LockKey,
        UnlockKey,
        DeleteKey,
        CompareAndDeleteKey,
        DeleteTree,
        StageRestore,
    }
)
"""Commands with only scalar fields, which need no trial decode."""


def decode(data: bytes) -> Entry:
    """Decode a log entry.

    Raises:
        msgspec.DecodeError: the bytes are malformed, or hold a command of a newer server.
    """
    return _decoder().decode(data)
