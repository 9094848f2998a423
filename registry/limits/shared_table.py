"""Bounded tables in which each owner has a share. Pure."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping

from .shares import Owner, Shares


class SharedTable[K: Hashable, V]:
    """A mapping whose capacity is divided by :class:`Shares`."""

    def __init__(self, capacity: int) -> None:
        self._rows: dict[K, V] = {}
        self._shares: Shares[K] = Shares(capacity)
        self.rows: Mapping[K, V] = self._rows

    def put(self, key: K, value: V, owner: Owner) -> K | None:
        """Store ``value``. A key stays in the share of the owner that added it.

        Returns the key for which there is no room, if any: a displaced one, or ``key`` itself.
        """
        displaced = None
        if key not in self._rows:
            if self._shares.is_full:
                if (displaced := self._shares.displaced_by(owner)) is None:
                    return key
                self.remove(displaced)
            self._shares.add(key, owner)
        self._rows[key] = value
        return displaced

    def remove(self, key: K) -> None:
        """Remove ``key``, which must be stored."""
        del self._rows[key]
        self._shares.remove(key)

    def remove_if(self, is_over: Callable[[V], bool]) -> list[K]:
        """Remove the values for which ``is_over`` holds; return their keys."""
        keys = [key for key, value in self._rows.items() if is_over(value)]
        for key in keys:
            self.remove(key)
        return keys


class SharedGauges[K: Hashable]:
    """The sums of the latest values from many reporters, of which ``capacity`` are kept."""

    def __init__(self, capacity: int) -> None:
        self._table: SharedTable[tuple[Hashable, K], None] = SharedTable(capacity)
        self._values: dict[Hashable, dict[K, int]] = {}
        self.sums: dict[K, int] = {}
        """Without those that are 0."""

    def replace(self, reporter: Hashable, values: Mapping[K, int], owner: Owner) -> list[K]:
        """Set all values of ``reporter``; return the keys whose sums are now too low."""
        for key in [key for key in self._values.get(reporter, ()) if not values.get(key)]:
            self._table.remove((reporter, key))
            self._set(reporter, key, 0)
        short = []
        for key, value in values.items():
            if not value:
                continue
            self._set(reporter, key, value)
            if lost := self._table.put((reporter, key), None, owner):
                self._set(*lost, 0)
                short.append(lost[1])
        return short

    def forget(self, reporter: Hashable) -> None:
        """Take the values of ``reporter`` out of the sums."""
        self.replace(reporter, {}, Owner("", ""))

    def _set(self, reporter: Hashable, key: K, value: int) -> None:
        own = self._values.setdefault(reporter, {})
        if total := self.sums.pop(key, 0) - own.pop(key, 0) + value:
            self.sums[key] = total
        if value:
            own[key] = value
        elif not own:
            del self._values[reporter]
