"""Which results are too large to be encoded whole, and their values in a form that can be cut.

Records and lists of rows are immutable, so such a value shows one state however long it is read.
"""

from __future__ import annotations

from collections.abc import Hashable
from functools import partial
from typing import Any, Final, NamedTuple, get_origin

from msgspec import Raw

from lictor.registry.compat.encoding import array_header
from lictor.registry.compat.streaming import LazyList, can_split, unpack_lazily
from lictor.registry.limits.budget import spend
from lictor.registry.model.questions.kv import ListKeys
from lictor.registry.model.questions.txn import ReadOperations
from lictor.registry.model.questions.wrappers import plain_question

from .answer import Answer, PackedAnswer
from .evaluate import RESULTS
from .rows import Row

MAX_WHOLE_VALUES: Final = 8 * 1024 * 1024
"""Bytes of MessagePack up to which a result of keys with their values is encoded whole."""

MAX_WHOLE_RECORDS: Final = 32 * 1024 * 1024
"""The same for any other. Records take longer to encode, and many watchers share the encoding."""


class LargeValue(NamedTuple):
    """A value for the encoders of ``compat/streaming.py``."""

    value: Any
    size_bytes: int
    """As MessagePack."""
    source: Hashable
    """The same for all that keep the same memory alive."""


def is_streamed(answer: Answer) -> bool:
    """Whether ``answer`` is too large to be encoded whole. It reports its work."""
    if not answer.is_large:
        return False
    has_values = isinstance(plain_question(answer.question), ListKeys | ReadOperations)
    return _size_of(answer) > (MAX_WHOLE_VALUES if has_values else MAX_WHOLE_RECORDS)


def large_value(answer: Answer) -> LargeValue | None:
    """The value of ``answer``, if it must be sent in parts and can be. It reports its work."""
    if not is_streamed(answer):
        return None
    kind = RESULTS[type(plain_question(answer.question))]
    value: Any
    if isinstance(answer, PackedAnswer):
        spend(answer.weight)
        value = unpack_lazily(Raw(answer.packed), kind)
    elif answer.rows is not None and get_origin(kind) is list:
        value = LazyList(len(answer.rows), partial(map, Row.peek, answer.rows))
    else:
        value = answer.value
    return LargeValue(value, _size_of(answer), answer.encodings) if can_split(value) else None


def _size_of(answer: Answer) -> int:
    rows = answer.rows
    return answer.packed_size if rows is None else len(array_header(len(rows))) + rows.size_bytes
