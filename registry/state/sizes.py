"""Estimates of the memory of a record, with its share of its table's containers and indexes.

An estimate depends only on the record's content, so a table subtracts what it once added. It is
neither stored nor read by a command, and may change between releases.
``tests/registry/state/test_sizes.py`` compares the estimates with the memory that is allocated.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import filterfalse
from operator import attrgetter
from typing import Final, Protocol

import msgspec

KEY_BYTES: Final = 320
"""A KV entry, without the content of its key and value."""

RECORD_BYTES: Final = 256
"""Any other record, without its fields."""

OBJECT_BYTES: Final = 56
"""A string, list or map in a record, without its content."""

ENTRY_BYTES: Final = 160
"""An emptied index entry, without its name."""

SHORT_NAME: Final = 64
"""Characters of a deleted record's name that do not count, since tombstones are few."""

_encode: Final = msgspec.msgpack.Encoder().encode


class KeyValue(Protocol):
    """A KV entry, or a command that writes one."""

    @property
    def key(self) -> str:
        """The name."""

    @property
    def value(self) -> bytes | None:
        """The content."""


def size_of_key(entry: KeyValue) -> int:
    """The bytes of a KV entry. One wide character can give a whole string four bytes for each."""
    key = entry.key
    return KEY_BYTES + len(key) * (1 if key.isascii() else 4) + len(entry.value or b"")


def size_of_keys(entries: Sequence[KeyValue]) -> int:
    """The sum of :func:`size_of_key`, without a call for each."""
    keys = list(map(attrgetter("key"), entries))
    key_bytes = sum(map(len, keys)) + 3 * sum(map(len, filterfalse(str.isascii, keys)))
    value_bytes = sum(map(len, filter(None, map(attrgetter("value"), entries))))
    return KEY_BYTES * len(keys) + key_bytes + value_bytes


def size_of_entry(entry: object) -> int:
    """The bytes that an index entry takes after its last record has left."""
    return ENTRY_BYTES + len(ascii(entry))


def size_of_long_name(key: object) -> int:
    """The bytes of a tombstone beyond those of a usual one."""
    return max(0, len(ascii(key)) - SHORT_NAME)


def size_of_record(record: object) -> int:
    """The bytes of a record that holds text, and no binary content.

    Walking it in Python would cost more than writing it. In MessagePack each string, list and map
    begins with a byte that is not valid UTF-8 there, so two passes in C count them.
    """
    try:
        encoded = _encode(record)
    except UnicodeEncodeError, OverflowError:  # an agent may keep what the log would refuse
        return RECORD_BYTES + len(ascii(record))
    except RecursionError:
        return RECORD_BYTES  # a draft in a dry run; the log accepts no such record
    objects = len(encoded) - len(encoded.decode(errors="ignore").encode())
    return RECORD_BYTES + len(encoded) + OBJECT_BYTES * objects
