"""Work budgets: code whose cost grows with the state reports its work with :func:`spend`.

On the event loop a computation runs within a :class:`Budget`, and is aborted when that is used up.
It is then run again by :func:`offloaded`, where the same calls are its pauses. Elsewhere they do
nothing. One unit is about one record that is read: a few microseconds.

Another thread can preempt Python code, but not one long call into C, such as sorting or encoding
a whole list. :func:`batches` and :func:`ordered` keep those calls short.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from math import inf
from threading import local
from typing import Any, Final, override

LOOP_BUDGET: Final = 8_192
"""Units that one computation may spend on the event loop: 10 to 40 ms."""

BATCH: Final = 512
"""Items in one batch, and units between two pauses of an offloaded computation."""

SORT_BATCH: Final = 8_192
"""Items that are sorted in one call."""


class OverBudget(Exception):
    """The computation is too long for the event loop; its caller offloads it."""


class Budget:
    """A context in which :func:`spend` raises :class:`OverBudget` beyond ``limit`` units."""

    __slots__ = ("_outer", "limit", "spent")

    def __init__(self, limit: float) -> None:
        self.limit = limit
        self.spent = 0

    def __enter__(self) -> Budget:
        self._outer = _thread.budget
        _thread.budget = self
        return self

    def __exit__(self, *_: object) -> None:
        _thread.budget = self._outer

    def exceeded(self) -> None:
        """Called by :func:`spend` beyond the limit."""
        raise OverBudget


class _Pauses(Budget):
    __slots__ = ("_pause",)

    def __init__(self, pause: Callable[[], None]) -> None:
        super().__init__(BATCH)
        self._pause = pause

    @override
    def exceeded(self) -> None:
        self.limit = self.spent + BATCH
        self._pause()


class _Thread(local):
    budget: Budget | None = None


_thread: Final = _Thread()


def spend(units: int) -> None:
    """Report work that is about to be done, or was just done.

    Raises:
        OverBudget: the enclosing :class:`Budget` is used up.
    """
    budget = _thread.budget
    if budget is not None:
        budget.spent += units
        if budget.spent > budget.limit:
            budget.exceeded()


def spent() -> int:
    """Units that the current computation has spent."""
    budget = _thread.budget
    return 0 if budget is None else budget.spent


def remaining() -> float:
    """Units that the current computation may still spend on the event loop."""
    budget = _thread.budget
    return inf if budget is None else budget.limit - budget.spent


def offloaded[T](action: Callable[[], T], pause: Callable[[], None]) -> T:
    """Run ``action`` without a limit, calling ``pause`` between batches of its work."""
    with _Pauses(pause):
        return action()


def is_offloaded() -> bool:
    """Whether the caller runs within :func:`offloaded`."""
    return type(_thread.budget) is _Pauses


def batches[T](items: Iterable[T], size: int = BATCH) -> Iterator[list[T]]:
    """``items`` in lists of ``size``, at one unit each."""
    remaining = iter(items)
    while batch := list(islice(remaining, size)):
        spend(len(batch))
        yield batch


def metered[T](items: Iterable[T]) -> Iterator[T]:
    """``items``, at one unit each. They are read one batch ahead."""
    return chain.from_iterable(batches(items))


def popped[T](items: list[T], keep: int = 0) -> Iterator[T]:
    """Remove and yield all but the first ``keep`` of ``items``, last first, at one unit each.

    They are freed in batches: dropping a long list at once is one call into C.
    """
    while len(items) > keep:
        start = max(keep, len(items) - BATCH)
        batch = items[start:]
        del items[start:]
        spend(len(batch))
        yield from reversed(batch)


def truncate[T](items: list[T], keep: int = 0) -> None:
    """As ``del items[keep:]``, in batches."""
    while len(items) > keep + BATCH:
        del items[-BATCH:]
        spend(BATCH)
    del items[keep:]


def ordered[T](items: Iterable[T], key: Callable[[T], Any] | None = None) -> list[T]:
    """As ``sorted``; a long list is sorted in batches, which are merged in batches."""
    listed: list[Any] = list(items)
    if len(listed) <= SORT_BATCH:
        listed.sort(key=key)
        return listed
    runs = [sorted(batch, key=key) for batch in batches(listed, SORT_BATCH)]
    step = max(1, SORT_BATCH // len(runs))
    samples = sorted(chain.from_iterable(run[step::step] for run in runs), key=key)
    listed = []
    for pivot in samples[len(runs) :: len(runs)]:  # each ends about one batch of the result
        part, last = [], pivot if key is None else key(pivot)
        for run in runs:
            end = bisect_right(run, last, key=key)
            part += run[:end]
            del run[:end]
        spend(len(part))
        listed += sorted(part, key=key)
    return listed + sorted(chain.from_iterable(runs), key=key)
