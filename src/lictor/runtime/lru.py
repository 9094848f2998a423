"""A map of bounded size that evicts the least recently used key."""

from __future__ import annotations

from collections import OrderedDict
from typing import TypeVar

from typing_extensions import override

K = TypeVar("K")
V = TypeVar("V")


class LRUMap(OrderedDict[K, V]):
    """At most ``limit`` keys, the oldest first; a key beyond that evicts the oldest.

    Only :meth:`put` and ``move_to_end`` count as a use. A lookup or an assignment leaves a key in
    its place, so lookups run no Python code.
    """

    def __init__(self, limit: int) -> None:
        super().__init__()
        self._limit = limit

    @override
    def __setitem__(self, key: K, value: V) -> None:
        super().__setitem__(key, value)
        if len(self) > self._limit:
            self.popitem(last=False)

    def put(self, key: K, value: V) -> None:
        """Set ``key``, and make it the most recently used."""
        self.pop(key, None)
        self[key] = value
