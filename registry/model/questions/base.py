"""The base class of questions, and the types that they share."""

from __future__ import annotations

from typing import Literal, TypeAlias

import msgspec

Mode: TypeAlias = Literal["default", "consistent", "stale"]
"""The consistency mode: the leader's state, the same with leadership verified, or any server's."""


Meta = tuple[tuple[str, str], ...]
"""Node metadata that must all match, as pairs."""


class Question(msgspec.Struct, frozen=True):
    """Base class of read requests. A subclass has an explicit tag, which never changes."""


def length_of(part: object) -> int:
    """The total length of the strings in a question or part of one, which the caller controls."""
    total, parts = 0, [part]
    for each in parts:  # it grows meanwhile
        if type(each) is str:
            total += len(each)
        elif type(each) is tuple:
            parts += each
        elif type(each) is not bool and isinstance(each, msgspec.Struct):
            parts += msgspec.structs.astuple(each)
    return total
