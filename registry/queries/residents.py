"""The memory bound of a cache whose watched entries must stay."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Container
from typing import Final

REVIEWED: Final = 4
"""Watched entries that each :meth:`Residents.trim` looks at again; more than one read adds."""


class Residents[T]:
    """Entries with their sizes. The least recently used one is evicted, unless it is watched.

    A watched one is set aside when its turn comes, and then counts against no bound: otherwise many
    watches would leave no room for any other entry. ``evict`` must call :meth:`discard`.
    """

    def __init__(
        self,
        *,
        max_entries: int,
        max_bytes: Callable[[], int],
        is_watched: Callable[[T], bool],
        evict: Callable[[T], None],
    ) -> None:
        self.max_bytes = max_bytes
        self.watched_bytes = 0
        """Of the entries that were set aside."""
        self._max_entries = max_entries
        self._is_watched = is_watched
        self._evict = evict
        self.size_bytes = 0
        """Of the entries that were not set aside."""
        self._sizes: OrderedDict[T, int] = OrderedDict()
        self._watched: OrderedDict[T, int] = OrderedDict()

    def __contains__(self, entry: T) -> bool:
        return entry in self._sizes or entry in self._watched

    def oldest_first(self) -> list[T]:
        """The entries that were not set aside."""
        return list(self._sizes)

    def review(self, count: int, stays: Callable[[T], bool]) -> None:
        """Look at ``count`` entries that were set aside, and take back each unless it ``stays``."""
        for _ in range(min(count, len(self._watched))):
            entry, size = next(iter(self._watched.items()))
            if stays(entry):
                self._watched.move_to_end(entry)
            else:
                self.put(entry, size)

    def put(self, entry: T, size_bytes: int) -> None:
        """Add ``entry``, or update its size, as the most recently used."""
        self.discard(entry)
        self._sizes[entry] = size_bytes
        self.size_bytes += size_bytes

    def use(self, entry: T) -> None:
        """Make ``entry`` the most recently used."""
        if entry in self._sizes:
            self._sizes.move_to_end(entry)

    def discard(self, entry: T) -> None:
        """Remove ``entry`` if it is here."""
        self.size_bytes -= self._sizes.pop(entry, 0)
        if self._watched:
            self.watched_bytes -= self._watched.pop(entry, 0)

    def trim(self, keep: Container[T]) -> None:
        """Evict while a bound is exceeded, except ``keep``, which may be about to be watched."""
        if self._watched:
            self.review(REVIEWED, self._is_watched)
        max_bytes = self.max_bytes()
        while len(self._sizes) > self._max_entries or self.size_bytes > max_bytes:
            entry, size = next(iter(self._sizes.items()))
            if entry in keep or self._is_watched(entry):
                self.discard(entry)
                self._watched[entry] = size
                self.watched_bytes += size
            else:
                self._evict(entry)
