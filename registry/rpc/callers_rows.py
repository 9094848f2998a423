"""What a server knows of the rows that one connection's caller has, and so what it must send.

Invariant
    ``_held`` counts the lists that the caller has once it has read all that was sent.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from lictor.registry.model.questions.base import Question, length_of
from lictor.registry.queries.rows import RowList
from lictor.runtime.lru import SizedLRU

from . import deltas
from .deltas import Parts

DELTA_COST: Final = 600
"""Estimated bytes of a cached delta, besides its question and its content."""


class Copy:
    """The caller's copy for one watch. ``question`` has no token."""

    __slots__ = ("buckets", "digest", "question", "rows")

    def __init__(self, question: Question, digest: int | None, buckets: bytes) -> None:
        self.question = question
        self.digest = digest
        """``None`` unless the copy is a list of rows."""
        self.rows: RowList | None = None
        """Those rows, if this server has seen them."""
        self.buckets = buckets
        """What else the caller has said of them until then."""


class CallersRows:
    """The copies of one connection. ``cache`` is shared with all others."""

    def __init__(self, cache: SizedLRU[Parts]) -> None:
        self._cache = cache
        self._held: Counter[tuple[Question, int]] = Counter()
        """By question and digest. Other tokens' watches get a reference to these."""

    def delta(self, copy: Copy, new: RowList) -> Parts:
        """What turns ``copy`` into ``new``; also from a worker thread."""
        if new.digest == copy.digest or (copy.question, new.digest) in self._held:
            return deltas.reference(new.digest)
        is_claimed = copy.rows is None and copy.digest is not None
        # a claim must not get into the delta of a caller that has made another
        key = (copy.question, new.digest, copy.digest or 0, copy.buckets if is_claimed else None)
        parts = self._cache.get(key)
        if parts is None:
            if is_claimed:
                parts = deltas.since_buckets(copy.digest or 0, copy.buckets, new)
            else:
                parts = deltas.since(copy.rows or RowList(), new)
            if isinstance(parts, tuple):
                size = length_of(copy.question) + len(copy.buckets) + sum(map(len, parts))
                self._cache.put(key, parts, DELTA_COST + size)
        return parts

    def hold(self, copy: Copy, rows: RowList | None) -> None:
        """Note that ``copy`` is now ``rows``; ``None`` if it is gone, or no list of rows."""
        if copy.rows is not None:
            name = (copy.question, copy.rows.digest)
            self._held[name] -= 1
            if not self._held[name]:
                del self._held[name]
        copy.rows, copy.digest, copy.buckets = rows, None if rows is None else rows.digest, b""
        if rows is not None:
            self._held[copy.question, rows.digest] += 1
