"""Containers that Python's garbage collector does not traverse.

The collector visits every item of a new list twice in each of its three generations. With a million
records, each of these three passes stalls the event loop for longer than the copy does.

Source: Python's C API, ``PyObject_GC_UnTrack``.
"""

from __future__ import annotations

import ctypes
import gc
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any, Final

CONTAINERS: Final = frozenset({list, dict, set, frozenset, tuple, deque})
OWNERS: Final = ("lictor.registry.state.", "sortedcontainers.")
"""The modules whose objects are searched for containers."""

MAX_DEPTH: Final = 10
LARGE: Final = 256
"""Items from which an attribute is worth untracking."""

_untrack: Final = (
    ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_GC_UnTrack", ctypes.pythonapi))
    if sys.implementation.name == "cpython"
    else None
)


def untracked[T](items: Iterable[T]) -> list[T]:
    """An untracked list of ``items``. None may refer back to it: the cycle would leak."""
    made: list[T] = []
    if _untrack is not None:
        _untrack(made)  # while it is empty: the call itself may start a collection
    made.extend(items)
    return made


def untrack_rows(state: object) -> Iterator[int]:
    """Untrack the large containers of ``state`` that hold only records, keys and numbers.

    These are in no cycle, so a collection that follows at once costs the same for any size of the
    state. Each step yields the number of items that it looked at; the state may change between two.
    """
    if _untrack is None:
        return
    for container in _large_containers(state):
        yield from _untrack_nested(container, MAX_DEPTH)


def _large_containers(state: object) -> list[object]:
    found, pending, seen = [], [state], set()
    while pending:
        one: Any = pending.pop()
        if id(one) in seen:
            continue
        seen.add(id(one))
        if type(one) in CONTAINERS and len(one) >= LARGE:
            found.append(one)
        elif type(one) in CONTAINERS or type(one).__module__.startswith(OWNERS):
            held = gc.get_referents(one)  # an untracked container may have gained tracked ones
            pending += [each for each in held if gc.is_tracked(each) or type(each) in CONTAINERS]
    return found


def _untrack_nested(container: object, depth: int) -> Iterator[int]:
    assert _untrack is not None
    items, is_plain = gc.get_referents(container), True
    while items:
        some = items[-LARGE:]
        del items[-LARGE:]
        for item in filter(gc.is_tracked, some):
            if depth and type(item) in CONTAINERS:
                yield from _untrack_nested(item, depth - 1)
            is_plain = is_plain and not gc.is_tracked(item)
        yield len(some)
    if is_plain:
        _untrack(container)
