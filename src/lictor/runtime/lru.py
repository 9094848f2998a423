"""Maps that evict the least recently used key: bounded by their number of keys, or by size."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable
from math import inf
from threading import Lock
from typing import Final, override

from .cache_budget import SWEEP_INTERVAL, Account, CacheBudget

ENTRY_BYTES: Final = 200
"""Estimated bytes of an entry of a :class:`SizedLRU`, besides its name and value."""


class LRUMap[K, V](OrderedDict[K, V]):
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


class SizedLRU[V]:
    """The latest value for each name, within a total size; the oldest is dropped. Thread-safe.

    In a budget, a value is also dropped about ``max_age`` seconds after it was put.
    """

    def __init__(self, max_bytes: int, *, max_age: float = inf) -> None:
        self.size_bytes = 0
        self._max_bytes = max_bytes
        self._max_age = max_age
        self._time = 0.0
        """Seconds, as counted by the sweeps."""
        self._values: OrderedDict[Hashable, tuple[V, int, float]] = OrderedDict()
        self._account: Account | None = None
        self._lock = Lock()

    def within(self, budget: CacheBudget, name: str) -> SizedLRU[V]:
        """Join ``budget`` as the cache ``name``, and return this map."""
        self._account = budget.join(name, self)
        return self

    def get(self, name: Hashable) -> V | None:
        """The value that was last put under ``name``, unless it was dropped."""
        found = self._values.get(name)
        return None if found is None else found[0]

    def put(self, name: Hashable, value: V, size: int) -> None:
        """Keep ``value`` as the newest, even if it alone exceeds the limit."""
        with self._lock:
            self.size_bytes += size - self._values.pop(name, (None, 0))[1]
            self._values[name] = (value, size, self._time)
        limit = self._max_bytes
        if self._account is not None:
            limit = min(limit, self._account.limit(self.size_bytes))
        if self.size_bytes > limit:
            self.trim(limit)

    def trim(self, max_bytes: int) -> None:
        """Drop the oldest values down to ``max_bytes``, but not the newest."""
        with self._lock:
            while self.size_bytes > max_bytes and len(self._values) > 1:
                self.size_bytes -= self._values.popitem(last=False)[1][1]

    def expire(self) -> None:
        """Drop the values that are too old."""
        self._time += SWEEP_INTERVAL
        values, oldest = self._values, self._time - self._max_age
        with self._lock:
            while values and next(iter(values.values()))[2] < oldest:
                self.size_bytes -= values.popitem(last=False)[1][1]
