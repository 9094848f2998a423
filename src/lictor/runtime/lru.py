"""Maps that evict the least recently used key: bounded by their number of keys, or by size."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from threading import Lock
from typing import Generic, TypeVar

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


class SizedLRU(Generic[V]):
    """The latest value for each name, within a total size; the oldest is dropped. Thread-safe."""

    def __init__(self, max_size: int) -> None:
        self._max_size = max_size
        self._size = 0
        self._values: OrderedDict[Hashable, tuple[V, int]] = OrderedDict()
        self._lock = Lock()

    def get(self, name: Hashable) -> V | None:
        """The value that was last put under ``name``, unless it was dropped."""
        found = self._values.get(name)
        return None if found is None else found[0]

    def put(self, name: Hashable, value: V, size: int) -> None:
        """Keep ``value`` as the newest, even if it alone exceeds the limit."""
        with self._lock:
            self._size += size - self._values.pop(name, (None, 0))[1]
            self._values[name] = (value, size)
            while self._size > self._max_size and len(self._values) > 1:
                self._size -= self._values.popitem(last=False)[1][1]
