"""A sorted set of keys that adds and removes a run of neighbours in one step.

``SortedList`` takes several Python calls for each key of such a run.

Invariants
    I1  The keys of all pages, in order, ascend strictly. No page is empty.
    I2  ``_lasts`` has the last key of each page.
    I3  Reading changes nothing, so threads may share a set that nobody writes.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from itertools import chain
from typing import Final

from lictor.prefixes import common_prefix

PAGE_KEYS: Final = 512
"""Keys of a new page. It is split at twice as many, and joins a neighbour below a quarter."""

FEW_KEYS: Final = 32
"""More keys are quicker to sort into a page than to insert one by one."""


def range_end(prefix: str) -> str | None:
    """The first string after all that begin with ``prefix``; ``None`` if there is none."""
    stem = prefix.rstrip("\U0010ffff")
    return stem[:-1] + chr(ord(stem[-1]) + 1) if stem else None


class SortedKeys:
    """Distinct keys, ascending. A range is ``[first, end)``, and has no end if that is ``None``."""

    def __init__(self) -> None:
        self._pages: list[list[str]] = []
        self._lasts: list[str] = []
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[str]:
        return self.between("", None)

    def copy(self) -> SortedKeys:
        """A copy that shares no container."""
        other = SortedKeys()
        other._pages = list(map(list.copy, self._pages))
        other._lasts, other._count = self._lasts.copy(), self._count
        return other

    # -- reading ----------------------------------------------------------------------------------

    def _locate(self, key: str | None) -> tuple[int, int]:
        """The page and the position in it of the first key that is not below ``key``."""
        if key is None or (number := bisect_left(self._lasts, key)) == len(self._lasts):
            return len(self._lasts), 0
        return number, bisect_left(self._pages[number], key)

    def _spans(self, first: str, end: str | None) -> Iterator[tuple[list[str], int, int]]:
        """Each page of a range, with the part of it that is in the range."""
        (number, start), (last, stop) = self._locate(first), self._locate(end)
        for page in map(self._pages.__getitem__, range(number, last)):
            yield page, start, len(page)
            start = 0
        if number <= last and start < stop:
            yield self._pages[last], start, stop

    def between(self, first: str, end: str | None) -> Iterator[str]:
        """The keys of a range. The set must not change until they are read."""
        return chain.from_iterable(
            page[start:stop] for page, start, stop in self._spans(first, end)
        )

    def count(self, first: str, end: str | None) -> int:
        """How many keys a range has, without reading them."""
        (number, start), (last, stop) = self._locate(first), self._locate(end)
        if (number, start) >= (last, stop):
            return 0
        return sum(map(len, self._pages[number:last])) - start + stop

    def every(self, step: int, first: str = "", end: str | None = None) -> list[str]:
        """The first key of a range and every ``step``-th after it, without reading the others."""
        found: list[str] = []
        skip = 0
        for page, start, stop in self._spans(first, end):
            found += page[start + skip : stop : step]
            skip = (start + skip - stop) % step
        return found

    def first_from(self, key: str) -> str | None:
        """The lowest key that is not below ``key``."""
        number, at = self._locate(key)
        return self._pages[number][at] if number < len(self._pages) else None

    def has_prefix(self, prefix: str) -> bool:
        """Whether a key begins with ``prefix``."""
        first = self.first_from(prefix)
        return first is not None and first.startswith(prefix)

    def shared_prefix(self, key: str) -> str:
        """The longest prefix of ``key`` with which one of the keys begins."""
        number, at = self._locate(key)
        before = self._pages[number][at - 1] if at else self._lasts[number - 1] if number else ""
        return max(common_prefix(before, key), common_prefix(key, self.first_from(key) or ""))

    # -- writing ----------------------------------------------------------------------------------

    def add(self, key: str) -> None:
        """Add a key that is not in the set."""
        number = bisect_left(self._lasts, key)
        if number < len(self._lasts) and len(page := self._pages[number]) < 2 * PAGE_KEYS:
            insort(page, key)
            self._count += 1
        else:
            self.add_all([key])

    def add_all(self, keys: list[str]) -> None:
        """Add ascending ``keys`` that are not in the set."""
        pages, lasts, at = self._pages, self._lasts, 0
        if keys and not pages:
            pages.append([])
            lasts.append("")
        while at < len(keys):
            number = bisect_left(lasts, keys[at], hi=len(lasts) - 1)
            end = bisect_right(keys, lasts[number], at) if number < len(lasts) - 1 else len(keys)
            page, some = pages[number], keys[at:end]
            start = bisect_left(page, some[0])
            if start == len(page) or some[-1] < page[start]:
                page[start:start] = some
            elif len(some) > FEW_KEYS:
                page += some
                page.sort()
            else:
                for key in some:
                    insort(page, key)
            self._balance(number)
            at = end
        self._count += len(keys)

    def remove_all(self, keys: list[str]) -> None:
        """Remove ascending ``keys`` that are in the set."""
        at = 0
        while at < len(keys):
            number, start = self._locate(keys[at])
            page = self._pages[number]
            end = bisect_right(keys, page[-1], at)
            if page[start + end - at - 1] == keys[end - 1]:
                del page[start : start + end - at]
            else:
                for key in keys[at:end]:
                    del page[bisect_left(page, key)]
            self._balance(number)
            at = end
        self._count -= len(keys)

    def _balance(self, number: int) -> None:
        """Restore I1 and I2 after a page has changed."""
        page, end = self._pages[number], number + 1
        if len(page) < PAGE_KEYS // 4 and end < len(self._pages):
            page += self._pages[end]
            end += 1
        parts = [page] if page else []
        if len(page) > 2 * PAGE_KEYS:
            parts = [page[at : at + PAGE_KEYS] for at in range(0, len(page), PAGE_KEYS)]
        self._pages[number:end] = parts
        self._lasts[number:end] = [part[-1] for part in parts]
