"""What stands in for old tombstones, so that no index goes back when they are reaped.

One floor for a whole table would raise the index of every query that reads a prefix or an absent
record, and their watchers would return with nothing new. So there are floors by name, which only
names like the deleted ones share, and an ordered table keeps the few tombstones that decide the
index of a prefix with live keys.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping
from typing import Final

from lictor.prefixes import common_prefix
from lictor.registry.limits.budget import metered, ordered

from .history.fair_shares import oversized_groups
from .sorted_keys import SortedKeys

MAX_FLOORS: Final = 512
"""Per table. Beyond it the most crowded names give way to their common prefix."""


class Floors:
    """By prefix of a name (``history/holes.py``), the index of the last reaped deletion.

    Immutable. No prefix begins with another, so one search finds the floor of a name.
    """

    def __init__(self, items: Iterable[tuple[str, int]]) -> None:
        self.items = tuple(sorted(items))
        self._prefixes = [prefix for prefix, _ in self.items]
        self.newest = max((index for _, index in self.items), default=0)

    def of(self, name: str) -> int:
        """An upper bound on the index at which ``name`` was deleted; 0 if it was never reaped."""
        at = bisect_right(self._prefixes, name) - 1
        return self.items[at][1] if at >= 0 and name.startswith(self._prefixes[at]) else 0

    def overlap(self, prefix: str) -> bool:
        """Whether a name that begins with ``prefix`` may have been reaped."""
        at = bisect_left(self._prefixes, prefix)
        is_below = at < len(self._prefixes) and self._prefixes[at].startswith(prefix)
        return is_below or self.of(prefix) > 0

    def raised(self, deletions: Iterable[tuple[str, int]]) -> Floors:
        """Floors that also cover ``deletions``, each a name and an index."""
        indexes: dict[str, int] = {}
        prefix: str | None = None
        for name, index in metered(ordered([*self.items, *deletions])):
            if prefix is None or not name.startswith(prefix):
                prefix = name
                indexes[prefix] = index
            elif index > indexes[prefix]:
                indexes[prefix] = index
        names = list(indexes)
        for group in oversized_groups(names, range(len(names) + 1), MAX_FLOORS, min_share=2):
            indexes[group.prefix] = max(map(indexes.pop, names[group.start : group.end]))
        return Floors(indexes.items())


def deciding_tombstones(tombstones: Mapping[str, int], live: SortedKeys) -> set[str]:
    """Those of ``tombstones`` that may be the newest below a prefix of a ``live`` key.

    Tombstones whose longest such prefix is the same count for the same prefixes, so one is enough.
    """
    newest: dict[str, tuple[int, str]] = {}
    shared, dead = "", ""
    for key, index in metered(tombstones.items()):
        if not (dead and key.startswith(dead)):  # else it is like the one before
            shared = live.shared_prefix(key)
            dead = "" if shared == key else key[: len(shared) + 1]
        if (index, key) > newest.get(shared, (0, "")):
            newest[shared] = index, key
    return {key for _, key in newest.values()}


def crowded_prefixes(keys: SortedKeys, limit: int) -> list[str]:
    """Prefixes with about ``limit`` of ``keys``. Any with more is a prefix of one of them."""
    step = limit // 16 + 1
    samples = keys.every(step)
    later = samples[(limit + 1) // step - 1 :]
    return sorted(set(metered(map(common_prefix, samples, later, strict=False))))
