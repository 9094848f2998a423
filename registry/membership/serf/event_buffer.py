"""Buffer of recent user events and queries, for deduplication.

Invariants
    E1  A slot holds the entries of one Lamport time; times share slots modulo the buffer size.
    E2  A slot holds at most ``MAX_PER_LAMPORT_TIME`` entries.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from lictor.registry.membership.errors import MalformedMessage

MAX_PER_LAMPORT_TIME: Final = 64


class RecentEntries[EntryT: Hashable]:
    """A ring of the last ``size`` Lamport times."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._slots: dict[int, tuple[int, list[EntryT]]] = {}
        self.min_time = 0
        """Entries older than this Lamport time are ignored."""

    def take(self, ltime: int, entry: EntryT, *, newest: int) -> bool:
        """Record ``entry`` and return whether it is new; ``newest`` is the current Lamport time.

        Raises:
            MalformedMessage: too many entries have the same Lamport time.
        """
        if ltime < self.min_time or (newest > self._size and ltime < newest - self._size):
            return False
        index = ltime % self._size
        at, entries = self._slots.get(index, (ltime, []))
        if at != ltime:
            if at > ltime:
                return False
            entries = []
        if entry in entries:
            return False
        if len(entries) >= MAX_PER_LAMPORT_TIME:
            raise MalformedMessage("too many at one time")  # E2
        self._slots[index] = (ltime, [*entries, entry])
        return True

    def all(self) -> list[tuple[int, list[EntryT]]]:
        """All entries, by ascending Lamport time."""
        return sorted(self._slots.values(), key=lambda slot: slot[0])
