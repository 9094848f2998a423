"""A table's capacity, shared fairly among tokens, and among the services of each token. Pure.

Any owner may use free room. In a full table, a newcomer displaces the newest entry of the owner
that has the most, if that owner then still has at least as many as the newcomer's.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import NamedTuple

from sortedcontainers import SortedList


class Owner(NamedTuple):
    """Who an entry is counted for."""

    accessor: str
    service: str


class _Counts:
    """Counts by name, with the largest at hand."""

    def __init__(self) -> None:
        self.of: dict[str, int] = {}
        self._ranked: SortedList[tuple[int, str]] = SortedList()

    def change(self, name: str, by: int) -> None:
        if old := self.of.pop(name, 0):
            self._ranked.remove((old, name))
        if old + by:
            self.of[name] = old + by
            self._ranked.add((old + by, name))

    @property
    def largest(self) -> str:
        return self._ranked[-1][1]

    def exceeds(self, name: str) -> bool:
        """Whether the largest has at least two more than ``name``."""
        return self._ranked[-1][0] > self.of.get(name, 0) + 1


class Shares[K: Hashable]:
    """The owners of a table's keys."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._owners: dict[K, Owner] = {}
        self._keys: dict[Owner, dict[K, None]] = {}
        self._tokens = _Counts()
        self._services: dict[str, _Counts] = {}

    @property
    def is_full(self) -> bool:
        """Whether a key must be removed before another is added."""
        return len(self._owners) >= self._capacity

    def displaced_by(self, owner: Owner) -> K | None:
        """The key that gives way to ``owner`` in a full table; ``None`` if it has its share."""
        accessor = owner.accessor
        if self._tokens.exceeds(accessor):
            accessor = self._tokens.largest
        elif accessor not in self._services or not self._services[accessor].exceeds(owner.service):
            return None
        return next(reversed(self._keys[Owner(accessor, self._services[accessor].largest)]))

    def add(self, key: K, owner: Owner) -> None:
        """Count the new ``key`` for ``owner``."""
        self._owners[key] = owner
        self._keys.setdefault(owner, {})[key] = None
        self._tokens.change(owner.accessor, 1)
        if owner.accessor not in self._services:
            self._services[owner.accessor] = _Counts()
        self._services[owner.accessor].change(owner.service, 1)

    def remove(self, key: K) -> None:
        """Stop counting ``key``."""
        owner = self._owners.pop(key)
        del self._keys[owner][key]
        self._tokens.change(owner.accessor, -1)
        self._services[owner.accessor].change(owner.service, -1)
        if not self._keys[owner]:
            del self._keys[owner]
        if owner.accessor not in self._tokens.of:
            del self._services[owner.accessor]
