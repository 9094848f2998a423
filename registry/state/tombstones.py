"""The deleted keys of one table, which keep the index of a blocking query from going back."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Collection, Hashable, Iterator, Mapping
from itertools import islice, repeat
from operator import itemgetter
from typing import Any, Final

from lictor.registry.limits.budget import batches, metered

from .sizes import size_of_long_name
from .sorted_keys import SortedKeys, range_end

BATCH: Final = 1_024
"""The oldest tombstones that are fetched together."""


class Tombstones:
    """Deleted keys with their deletion indexes. Those of an ``ordered`` table are also sorted."""

    def __init__(self, *, ordered: bool) -> None:
        self._ordered = ordered
        self._size_of: Callable[[Any], int] = len if ordered else size_of_long_name
        self.deleted_at: dict[Any, int] = {}
        """The deletion index of each key, oldest first."""
        self.keys = SortedKeys()
        """The keys of ``deleted_at``, ascending (ordered tables only)."""
        self.size_bytes = 0
        self._oldest: OrderedDict[Any, int] = OrderedDict()
        """The first of ``deleted_at``: a dict is quick to copy, but slow to pop from the front."""

    def copy(self) -> Tombstones:
        """A copy that shares no container."""
        other = Tombstones(ordered=self._ordered)
        other.deleted_at = self.deleted_at.copy()
        other.keys = self.keys.copy()
        other.size_bytes = self.size_bytes
        return other

    def below(self, prefix: str) -> Iterator[str]:
        """The keys that begin with ``prefix``, ascending."""
        return self.keys.between(prefix, range_end(prefix))

    def add(self, key: Any, index: int) -> None:
        """Add the tombstone of a key that has none."""
        self.deleted_at[key] = index
        if self._ordered:
            self.keys.add(key)
        self.size_bytes += self._size_of(key)

    def add_all(self, keys: list[str], index: int) -> None:
        """:meth:`add` for many ascending keys of an ordered table."""
        self.deleted_at.update(zip(keys, repeat(index)))
        self.keys.add_all(keys)
        self.size_bytes += sum(map(len, keys))

    def load(self, deleted_at: Mapping[Any, int]) -> None:
        """Add the tombstones of a snapshot."""
        self.deleted_at.update(sorted(deleted_at.items(), key=itemgetter(1)))
        if self._ordered:
            self.keys.add_all(sorted(deleted_at))
        self.size_bytes += sum(map(self._size_of, deleted_at))

    def discard(self, key: Hashable) -> None:
        """Remove the tombstone of ``key``, if it has one."""
        self._oldest.pop(key, None)
        if self.deleted_at.pop(key, None) is not None:
            self.size_bytes -= self._size_of(key)
            if self._ordered:
                self.keys.remove_all([key])  # type: ignore[list-item]  # it is text

    def remove_all(self, keys: Collection[Any]) -> None:
        """Remove the tombstones of ``keys``, and free their memory."""
        # a new dict, because one never shrinks
        self.deleted_at = {k: at for k, at in metered(self.deleted_at.items()) if k not in keys}
        self._oldest.clear()
        for batch in batches(keys) if self._ordered else ():
            self.keys.remove_all(sorted(batch))
        self.size_bytes -= sum(map(self._size_of, metered(keys)))

    def pop_oldest(self) -> int:
        """Remove the oldest tombstone; return its index."""
        if not self._oldest:
            self._oldest.update(islice(self.deleted_at.items(), BATCH))
        key, index = self._oldest.popitem(last=False)
        self.discard(key)
        return index

    def pop_many(self, count: int) -> int:
        """Remove the oldest ``count`` of an ordered table; return their highest index."""
        oldest = list(islice(self.deleted_at, count))
        self.keys.remove_all(sorted(oldest))
        self.size_bytes -= sum(map(len, oldest))
        self._oldest.clear()
        return max(map(self.deleted_at.pop, oldest))
