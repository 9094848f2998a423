"""Lists that are derived from other lists, and converted again only where those have changed.

Two versions of a list share their unchanged items, so they are compared by identity. That scan and
the copy of the pointers run in C; Python code runs once for each changed item. Lists that share
nothing give the same results, at the cost of converting every item. No list may be modified.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from itertools import compress, count, repeat
from operator import is_not, ne, not_
from typing import Any, Final
from weakref import WeakValueDictionary

import msgspec

SORT_ABOVE: Final = 256
"""Changed items beyond which a projection is sorted again, instead of placing each."""


class Edit[T](msgspec.Struct, frozen=True):
    """The difference between two versions of a list. A changed item is removed and added."""

    removed: Sequence[int]
    """Positions in the old list, ascending."""
    added: Sequence[tuple[int, T]]
    """The new items with their positions in the new list, ascending."""

    def applied(self, old: Iterable[T]) -> list[T]:
        """The new list. Raises IndexError if a position does not fit ``old``."""
        items = list(old)
        for position in reversed(self.removed):
            del items[position]
        for position, item in self.added:
            if position > len(items):
                raise IndexError(f"position {position} is beyond the list")
            items.insert(position, item)
        return items


def edit_between[T](old: Sequence[T], new: Sequence[T], *, by_value: bool = False) -> Edit[T]:
    """The edit that turns ``old`` into ``new``. Items are compared by identity, or ``by_value``."""
    if old is new:
        return Edit((), ())
    differ, shorter = ne if by_value else is_not, min(len(old), len(new))
    start = next(compress(count(), map(differ, old, new, strict=False)), shorter)
    end = next(compress(count(), map(differ, reversed(old), reversed(new), strict=False)), shorter)
    end = min(end, shorter - start)
    middle = new[start : len(new) - end]
    before: Sequence[object] = old[start : len(old) - end]
    after: Sequence[object] = middle
    if not by_value:
        before, after = list(map(id, before)), list(map(id, after))
    stays = list(map(set(after).__contains__, before))
    stayed = list(map(set(before).__contains__, after))
    if list(compress(before, stays)) != list(compress(after, stayed)):  # moved or repeated
        stays, stayed = [False] * len(before), [False] * len(after)
    return Edit(
        list(compress(count(start), map(not_, stays))),
        list(compress(enumerate(middle, start), map(not_, stayed))),
    )


class Projection[T]:
    """The results of a conversion of each item of ``source``. Immutable; see :func:`project`."""

    __slots__ = ("__weakref__", "converted", "source", "values")

    def __init__(
        self, source: Sequence[Any], converted: Sequence[T | None], values: tuple[T, ...]
    ) -> None:
        self.source = source
        self.converted = converted
        """One for each item of ``source``."""
        self.values = values
        """The results that are not ``None``. Unchanged ones are the same objects as before."""


_EMPTY: Final[Projection[Any]] = Projection((), (), ())
_in_use: Final[WeakValueDictionary[Hashable, Projection[Any]]] = WeakValueDictionary()
"""By the identity of the source, which the projection keeps alive, and by the conversion."""


def project[S, T](
    source: Sequence[S],
    convert: Callable[[S], T | None],
    earlier: Projection[T] | None = None,
    *,
    key: Callable[[T], Any] | None = None,
) -> Projection[T]:
    """``source`` with each item converted, in its order or sorted by ``key``.

    Only items that the source of ``earlier`` lacks are converted; it must have been made with an
    equal ``convert`` and ``key``. These are pure and hashable: callers that pass equal ones with
    the same ``source`` share one projection. Results with equal keys are in no particular order.
    """
    identity = (id(source), convert, key)
    if (known := _in_use.get(identity)) is not None:
        return known
    earlier = earlier or _EMPTY
    edit = edit_between(earlier.source, source)
    added = [(position, convert(item)) for position, item in edit.added]
    converted = Edit(edit.removed, added).applied(earlier.converted)
    if key is None:
        values = tuple(_results(converted))
    elif len(edit.removed) + len(added) > SORT_ABOVE:
        values = tuple(sorted(_results(converted), key=key))
    else:
        gone = _results([earlier.converted[position] for position in edit.removed])
        values = _placed(earlier.values, gone, _results([value for _, value in added]), key)
    made = _in_use[identity] = Projection(source, converted, values)
    return made


def _results(converted: Sequence[Any]) -> Iterator[Any]:
    return compress(converted, map(is_not, converted, repeat(None)))


def _placed[T](
    ordered: Sequence[T], gone: Iterable[T], new: Iterable[T], key: Callable[[T], Any]
) -> tuple[T, ...]:
    values = list(ordered)
    for value in gone:
        at = bisect_left(values, key(value), key=key)
        while values[at] is not value:  # among equal keys
            at += 1
        del values[at]
    for value in new:
        insort(values, value, key=key)
    return tuple(values)
