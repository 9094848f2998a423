"""Deltas between two versions of a list of rows: how a server makes them and a caller applies them.

A list is named by its digest, which is the same on every server. To resume at a server that has
never seen its version, a caller also sends the digests of *buckets*: row ``r`` is in bucket
``r.digest % n``. The server then sends the rows of the buckets that differ. So neither side keeps a
log of changes, and it works across restores, changed permissions and servers of any age.

A digest is a sum, so someone who can write to a list and read it can give it a chosen one. It
therefore names a list only within its question.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache
from math import isqrt
from struct import pack, unpack
from typing import Any, Final, TypeAlias, get_args, get_origin

import msgspec

from lictor.registry.compat.encoding import units_of
from lictor.registry.limits.budget import spend
from lictor.registry.model.questions.base import Question
from lictor.registry.queries.evaluate import RESULTS
from lictor.registry.queries.rows import DIGEST_MASK, Key, Row, RowList
from lictor.registry.queries.shared_rows import SharedRows
from lictor.runtime.decoding import compiled

from .protocol import Delta

PART_BYTES: Final = 128 * 1024
"""About the most that one message holds, so that neither side stalls on a long delta."""

ROW_BYTES: Final = 128
"""What a row counts for in a part besides its record."""

MAX_BUCKETS: Final = 8192

MAX_ENCODED_BYTES: Final = 16 * 1024 * 1024
"""A longer delta is encoded while it is sent, for each caller anew."""

_Change: TypeAlias = tuple[Key, Row | None]

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Delta).decode


class LazyParts:
    """The messages of a delta, one for each of ``groups``. Each is encoded when it is asked for."""

    def __init__(self, first: Delta, groups: list[list[_Change]]) -> None:
        self._first = first
        self._groups = groups

    def __len__(self) -> int:
        return len(self._groups)

    def __getitem__(self, number: int) -> bytes:
        first, groups, group = self._first, self._groups, self._groups[number]
        delta = first if group is groups[0] else Delta(first.base, first.digest)
        rows = [(key, bytes(row.packed) if row else None) for key, row in group]
        return _encode(msgspec.structs.replace(delta, rows=rows, is_last=group is groups[-1]))


Parts: TypeAlias = tuple[bytes, ...] | LazyParts
"""A delta as encoded :class:`Delta` messages."""


class Diverged(Exception):
    """A delta does not give the list that the server has."""


# -- the server ------------------------------------------------------------------------------------


def reference(digest: int) -> Parts:
    """The delta for a caller that already has the list with this digest."""
    return (_encode(Delta(digest, digest)),)


def since(old: RowList, new: RowList) -> Parts:
    """The delta from ``old`` to ``new``; also from a worker thread."""
    changes = new.changes_since(old).items() if old else ((row.key, row) for row in new)
    return _parts(Delta(old.digest, new.digest), changes)


def since_buckets(digest: int, buckets: bytes, new: RowList) -> Parts:
    """The delta to ``new`` from a list that is known by its digests; also from a worker thread."""
    count = len(buckets) // 8
    if len(buckets) % 8 or not 0 < count <= MAX_BUCKETS:
        return since(RowList(), new)
    ours, theirs = _bucket_digests(new, count), unpack(f">{count}Q", buckets)
    stale = {at for at in range(count) if ours[at] != theirs[at]}
    rows = ((row.key, row) for row in new if row.digest % count in stale)
    return _parts(Delta(digest, new.digest, count, sorted(stale)), rows)


def _parts(first: Delta, changes: Iterable[_Change]) -> Parts:
    """``first``, which has no rows yet, with ``changes`` and in as many messages as that takes."""
    groups: list[list[_Change]] = [[]]
    size = total = 0
    for change in changes:
        if size > PART_BYTES:
            spend(len(groups[-1]) // 4 + units_of(size))
            groups.append([])
            size, total = 0, total + size
        groups[-1].append(change)
        size += ROW_BYTES + (len(row.packed) if (row := change[1]) else 0)
    parts = LazyParts(first, groups)
    return parts if total > MAX_ENCODED_BYTES else tuple(map(parts.__getitem__, range(len(groups))))


def _bucket_digests(rows: RowList, count: int) -> list[int]:
    spend(len(rows) // 8 + count // 8)
    sums = [0] * count
    for row in rows:
        digest = row.hashed or row.digest
        sums[digest % count] += digest
    return [each & DIGEST_MASK for each in sums]


# -- the caller ------------------------------------------------------------------------------------


def buckets_of(shared: SharedRows) -> bytes:
    """The digests with which to resume from ``shared``.

    More buckets cost more to send, and fewer make a change cost more rows; the square root balances
    the two. The number is a power of two, so that callers with similar lists send the same.
    """
    if not shared.buckets:
        size = len(shared.rows)
        count = min(1 << min(size // 2, 4 * isqrt(size)).bit_length(), MAX_BUCKETS)
        shared.buckets = pack(f">{count}Q", *_bucket_digests(shared.rows, count))
    return shared.buckets


def decode_delta(packed: msgspec.Raw) -> Delta:
    """One part of a delta. Raises ``ValueError`` if it is malformed."""
    return _decode(packed)


def applied(rows: RowList, delta: Delta, question: type[Question]) -> RowList:
    """``rows`` after one part of a delta for a ``question`` of that type.

    Raises:
        Diverged: it was the last part, and the result is not the server's list.
    """
    changes: dict[Key, Row | None] = {}
    if delta.bucket_count:
        count, stale = delta.bucket_count, set(delta.stale_buckets)
        changes = {row.key: None for row in rows if row.digest % count in stale}
    decode = _row_decoder(question)
    for key, packed in delta.rows:
        changes[key] = None if packed is None else Row(key, packed, None, decode)
    rows = rows.updated(changes)
    if rows.digest != delta.digest and delta.is_last:  # every part hashes its own rows
        raise Diverged("a delta did not give the server's result")
    return rows


def is_map(question: type[Question]) -> bool:
    """Whether the rows of a question are the items of a map."""
    return get_origin(RESULTS[question]) is dict


@cache
def _row_decoder(question: type[Question]) -> Callable[[bytes], Any]:
    kind = RESULTS[question]
    return msgspec.msgpack.Decoder(compiled(kind if is_map(question) else get_args(kind)[0])).decode
