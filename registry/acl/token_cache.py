"""A map whose entries hold authorizers, within the budget of the caches. Not thread-safe."""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Hashable, Iterable
from typing import Final, Protocol

from lictor.runtime.cache_budget import CacheBudget

from .authorizer import Authorizer, CompiledPolicy

MAX_BYTES: Final = 128 << 20


class Resolved(Protocol):
    """An entry."""

    @property
    def authorizer(self) -> Authorizer:
        """The token's permissions."""


class TokenCache[K: Hashable, V: Resolved]:
    """The entry that was put longest ago is evicted. What several tokens share counts once."""

    entry_bytes = 1800
    """Estimated bytes of an entry, besides what it may share with other tokens."""

    def __init__(self, name: str, budget: CacheBudget) -> None:
        self.entries: OrderedDict[K, V] = OrderedDict()
        """To be read directly, so that a hit runs no Python code."""
        self.size_bytes = 0
        self._holders: Counter[Authorizer | CompiledPolicy] = Counter()
        self._account = budget.join(name, self)

    def put(self, key: K, entry: V) -> None:
        """Add or replace an entry."""
        old = self.entries.get(key)
        if old is not None and old.authorizer is entry.authorizer:
            self.entries[key] = entry
            self.entries.move_to_end(key)
            return
        self.discard(key)
        self.entries[key] = entry
        self.size_bytes += self.entry_bytes
        for part in _parts(entry):
            if not self._holders[part]:
                self.size_bytes += part.size_bytes
            self._holders[part] += 1
        self.trim(min(MAX_BYTES, self._account.limit(self.size_bytes)))

    def discard(self, key: K) -> None:
        """Remove an entry if it exists."""
        if (entry := self.entries.pop(key, None)) is None:
            return
        self.size_bytes -= self.entry_bytes
        for part in _parts(entry):
            self._holders[part] -= 1
            if not self._holders[part]:
                del self._holders[part]
                self.size_bytes -= part.size_bytes

    def trim(self, max_bytes: int) -> None:
        """Evict down to ``max_bytes``. The newest entry stays, whatever its size."""
        while self.size_bytes > max_bytes and len(self.entries) > 1:
            self.discard(next(iter(self.entries)))

    def expire(self) -> None:
        """Nothing by default: an entry lasts until its owner discards it."""


def _parts(entry: Resolved) -> Iterable[Authorizer | CompiledPolicy]:
    return (entry.authorizer.shared or entry.authorizer, *entry.authorizer.policies)
