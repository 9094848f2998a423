"""An immutable sorted list of rows, whose versions share all that did not change.

A new version and the difference between two versions both cost time in proportion to the change,
plus one pointer for each page of about :data:`PAGE_ROWS` rows.

Invariants
    I1  The keys of all pages, in order, ascend strictly. No page is empty.
    I2  A page is never changed, so two versions that share one agree on its rows.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping
from hashlib import blake2b
from itertools import chain
from operator import attrgetter
from typing import Any, Final, TypeAlias, override

import msgspec

from lictor.registry.compat.encoding import encode_json, units_of
from lictor.registry.limits.budget import spend
from lictor.registry.model.records import KVEntry

Key: TypeAlias = tuple[str, ...]
"""The identity of a row, and its position in the list."""

PAGE_ROWS: Final = 64
"""Rows of a new page. It is split at twice as many, and joins the next one below a quarter."""

MAX_COPIED_ENTRY: Final = 512
"""Bytes of a KV entry up to which its row keeps it as MessagePack too."""

MAX_KEPT_JSON: Final = 4096
"""The same for its JSON, which takes longer to make."""

DIGEST_MASK: Final = (1 << 64) - 1

_pack: Final = msgspec.msgpack.Encoder().encode
_key: Final = attrgetter("key")
_packed: Final = attrgetter("packed")
_rows: Final = attrgetter("rows")


class PackedOnDemand:
    """Stands for the MessagePack of a KV entry, which would be a second copy of its value."""

    __slots__ = ("_entry", "_size")

    def __init__(self, entry: KVEntry, size_bytes: int) -> None:
        self._entry = entry
        self._size = size_bytes

    def __len__(self) -> int:
        return self._size

    def __bytes__(self) -> bytes:
        return _pack(self._entry)

    @override
    def __eq__(self, other: object) -> bool:
        if isinstance(other, PackedOnDemand):
            return self._entry == other._entry
        return isinstance(other, bytes) and bytes(self) == other

    @override
    def __hash__(self) -> int:
        return hash(bytes(self))


class Row(msgspec.Struct, eq=False, gc=False):
    """One record of a result. Its forms are made on first use, also from a worker thread."""

    key: Key
    packed: bytes | PackedOnDemand
    """The record as MessagePack."""
    decoded: Any = None
    decode: Callable[[bytes], Any] | None = None
    """Gives the record of a row that came over RPC."""
    encoded: bytes = b""
    hashed: int = 0

    @classmethod
    def of(cls, key: Key, value: object) -> Row:
        """The row for the record ``value``."""
        packed = _pack(value)
        if len(packed) > MAX_COPIED_ENTRY and type(value) is KVEntry:
            return cls(key, PackedOnDemand(value, len(packed)), value)
        return cls(key, packed, value)

    @property
    def value(self) -> Any:
        """The record."""
        if self.decoded is None:
            assert self.decode is not None
            self.decoded = self.decode(bytes(self.packed))
        return self.decoded

    def peek(self) -> Any:
        """:attr:`value`, which is not kept if it has to be decoded."""
        decode = self.decode if self.decoded is None else None
        return decode(bytes(self.packed)) if decode else self.decoded

    @property
    def json(self) -> bytes:
        """The record as JSON. A record that is decoded only for this is not kept."""
        if not self.encoded:
            spend(2 + units_of(len(self.packed)))
            if type(self.packed) is PackedOnDemand and len(self.packed) > MAX_KEPT_JSON:
                return encode_json(self.decoded)
            decode = self.decode if self.decoded is None else None
            self.encoded = encode_json(decode(bytes(self.packed)) if decode else self.decoded)
        return self.encoded

    @property
    def digest(self) -> int:
        """A 64-bit hash of the key and the record, the same on every agent."""
        if not self.hashed:
            spend(1 + units_of(len(self.packed)))
            content = blake2b(_pack(self.key) + bytes(self.packed), digest_size=8)
            self.hashed = int.from_bytes(content.digest())
        return self.hashed


class _Page(msgspec.Struct, eq=False, gc=False):
    rows: list[Row]
    size_bytes: int
    hashed: int = 0

    def digest(self) -> int:
        self.hashed = sum(row.digest for row in self.rows)
        return self.hashed


def _pages_of(rows: list[Row]) -> list[_Page]:
    step = PAGE_ROWS if len(rows) > 2 * PAGE_ROWS else 2 * PAGE_ROWS
    parts = (rows[at : at + step] for at in range(0, len(rows), step))
    return [_Page(part, sum(map(len, map(_packed, part)))) for part in parts]


class RowList:
    """Rows by ascending key. ``RowList()`` is empty, and :meth:`updated` makes all others."""

    __slots__ = ("_count", "_digest", "_first_keys", "_pages", "size_bytes")

    def __init__(self) -> None:
        self._pages: list[_Page] = []
        self._first_keys: list[Key] = []
        self._count = 0
        self._digest: int | None = None
        self.size_bytes = 0
        """Of all records as MessagePack."""

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Row]:
        return _rows_of(self._pages)

    @property
    def digest(self) -> int:
        """A 64-bit hash of the content: the sum of the rows' digests, so 0 for no rows."""
        if self._digest is None:
            self._digest = sum([page.hashed or page.digest() for page in self._pages]) & DIGEST_MASK
        return self._digest

    def get(self, key: Key) -> Row | None:
        """The row with this key."""
        number = bisect_right(self._first_keys, key)
        rows = self._pages[number - 1].rows if number else []
        at = bisect_left(rows, key, key=_key)
        return rows[at] if at < len(rows) and rows[at].key == key else None

    def updated(self, changes: Mapping[Key, Row | None]) -> RowList:
        """A version with the rows in ``changes``, and without those that are ``None`` there."""
        if not changes:
            return self
        by_page: dict[int, list[Key]] = {}
        if self._pages and min(changes) < self._first_keys[-1]:
            for key in changes:
                by_page.setdefault(bisect_right(self._first_keys, key, lo=1) - 1, []).append(key)
        else:  # as while a list is built
            by_page[max(len(self._pages) - 1, 0)] = list(changes)
        new = RowList()
        new._pages, new._first_keys = self._pages.copy(), self._first_keys.copy()
        new._count, new.size_bytes = self._count, self.size_bytes
        for at in sorted(by_page, reverse=True):  # so that the numbers of the others stay valid
            new._rewrite(at, by_page[at], changes)
        return new

    def _rewrite(self, at: int, keys: list[Key], changes: Mapping[Key, Row | None]) -> None:
        """Replace page ``at`` of a version that nobody has seen yet."""
        end = at + 1
        rows = [row for row in _rows_of(self._pages[at:end]) if row.key not in changes]
        rows += [row for key in keys if (row := changes[key]) is not None]
        rows.sort(key=_key)
        if len(rows) < PAGE_ROWS // 4:
            rows += _rows_of(self._pages[end : end + 1])
            end += 1
        old, pages = self._pages[at:end], _pages_of(rows)
        self._count += len(rows) - sum(len(page.rows) for page in old)
        self.size_bytes += sum(page.size_bytes for page in pages)
        self.size_bytes -= sum(page.size_bytes for page in old)
        self._pages[at:end] = pages
        self._first_keys[at:end] = [page.rows[0].key for page in pages]

    def changes_since(self, older: RowList) -> dict[Key, Row | None]:
        """What :meth:`updated` needs to make this list from ``older``, which may be any list."""
        if older is self:
            return {}
        shared = set(older._pages).intersection(self._pages)
        before = {row.key: row for row in _unshared(older._pages, shared)}
        changes: dict[Key, Row | None] = {}
        for row in _unshared(self._pages, shared):
            old = before.pop(row.key, None)
            if old is not row and (old is None or old.packed != row.packed):
                changes[row.key] = row
        return changes | dict.fromkeys(before) if before else changes


def _rows_of(pages: Iterable[_Page]) -> Iterator[Row]:
    return chain.from_iterable(map(_rows, pages))


def _unshared(pages: list[_Page], shared: set[_Page]) -> Iterator[Row]:
    own = [page for page in pages if page not in shared]
    spend(len(own) * PAGE_ROWS // 16)  # a row is only compared
    return _rows_of(own)
