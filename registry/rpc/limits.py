"""Limits of one RPC call. They are checked before it is authorized, as no HTTP limit applies to it.

Each is above what an agent of any release sends for a request that a server would carry out.
"""

from __future__ import annotations

from typing import Final

import msgspec

from lictor.registry.errors import TooLarge
from lictor.registry.model.commands.txn import ApplyOperations
from lictor.registry.model.questions.txn import ReadOperations
from lictor.runtime.work_queue import Steps

from .protocol import Call, Read, Report, Watch, Write, plain_call

MAX_VALUES: Final = 524_288
"""MessagePack values in one call. Decoding cannot be interrupted, and its cost follows them."""

MAX_QUESTION_BYTES: Final = 2 * 1024 * 1024
MAX_QUESTION_ITEMS: Final = 10_000
"""Tags, metadata pairs or check IDs of a question, each."""

MAX_COMMAND_ITEMS: Final = 4096
"""Checks of a registration, flows of a report, or records of any other command."""

MAX_OPERATIONS: Final = 128
"""Of one transaction. Source: Consul, ``maxTxnOps``."""

_SHORT_CALL: Final = 4 * MAX_OPERATIONS
"""Bytes in which no limit can be exceeded: an operation's tag alone takes more than four."""

_VALUES_PER_STEP: Final = 8192

_FIXED: Final = {
    0xCA: 4, 0xCB: 8, 0xCC: 1, 0xCD: 2, 0xCE: 4, 0xCF: 8, 0xD0: 1, 0xD1: 2, 0xD2: 4, 0xD3: 8,
    0xD4: 2, 0xD5: 3, 0xD6: 5, 0xD7: 9, 0xD8: 17,
    **{0xA0 + size: size for size in range(32)},
}  # fmt: skip
"""By first byte: the bytes that follow it. Source: the MessagePack specification, "Formats"."""

_SIZED: Final = {
    0xC4: (1, 0), 0xC5: (2, 0), 0xC6: (4, 0), 0xC7: (1, 1), 0xC8: (2, 1), 0xC9: (4, 1),
    0xD9: (1, 0), 0xDA: (2, 0), 0xDB: (4, 0),
}  # fmt: skip
"""By first byte: the bytes of a length, and those that follow it besides that many."""

_CONTAINERS: Final = {0xDC: 2, 0xDD: 4, 0xDE: 2, 0xDF: 4}
"""By first byte: the bytes of the count. The elements are values of their own."""


def count_values(payload: bytes) -> Steps[None]:
    """Count the values in ``payload`` without decoding it; raise TooLarge above ``MAX_VALUES``."""
    at, end = 0, len(payload)
    for _ in range(MAX_VALUES // _VALUES_PER_STEP):
        for _ in range(_VALUES_PER_STEP):
            if at >= end:
                return
            first = payload[at]
            at += 1
            if first in _SIZED:
                width, extra = _SIZED[first]
                at += width + extra + int.from_bytes(payload[at : at + width])
            else:
                at += _FIXED.get(first) or _CONTAINERS.get(first, 0)
        yield
    if at < end:
        raise TooLarge(f"the call has more than {MAX_VALUES} values")


def check_call(call: Call, size_bytes: int) -> None:
    """Raise TooLarge if ``call``, decoded from ``size_bytes``, exceeds a size or list limit."""
    if size_bytes <= _SHORT_CALL:
        return
    call = plain_call(call)
    if type(call) is Write:
        is_txn = type(call.command) is ApplyOperations
        _check_lists(call.command, MAX_OPERATIONS if is_txn else MAX_COMMAND_ITEMS)
    elif isinstance(call, Read | Watch):
        if size_bytes > MAX_QUESTION_BYTES:
            raise TooLarge(f"the query has more than {MAX_QUESTION_BYTES} bytes")
        is_txn = type(call.question) is ReadOperations
        _check_lists(call.question, MAX_OPERATIONS if is_txn else MAX_QUESTION_ITEMS)
    elif type(call) is Report:
        _check_lists(call, MAX_COMMAND_ITEMS)


def _check_lists(message: msgspec.Struct, limit: int) -> None:
    for name in message.__struct_fields__:
        value = getattr(message, name)
        if type(value) is tuple and len(value) > limit:
            raise TooLarge(f"the call has too many {name} ({len(value)} > {limit})")
