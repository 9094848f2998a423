"""Prefix operations on a sorted list of keys."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from sortedcontainers import SortedList

from .history.fair_shares import common_prefix


def range_end(prefix: str) -> str | None:
    """The first string after all that begin with ``prefix``; ``None`` if there is none."""
    stem = prefix.rstrip("\U0010ffff")
    return stem[:-1] + chr(ord(stem[-1]) + 1) if stem else None


def has_prefix(keys: SortedList[str], prefix: str) -> bool:
    """Whether one of ``keys`` begins with ``prefix``."""
    first = next(keys.irange(prefix), None)
    return first is not None and first.startswith(prefix)


def nearest_folder(keys: SortedList[str], prefix: str) -> str:
    """The deepest folder above ``prefix`` with one of ``keys``, or else its first path segment."""
    before = next(keys.irange(maximum=prefix, reverse=True), "")
    after = next(keys.irange(minimum=prefix), "")
    shared = max(common_prefix(before, prefix), common_prefix(prefix, after))
    first, slash, _ = prefix.partition("/")
    return shared[: shared.rfind("/") + 1] or first + slash


def count_keys(keys: Any, prefix: str, first: str | None = None, end: str | None = None) -> int:
    """How many of the sorted ``keys`` begin with ``prefix``, from ``first`` and before ``end``."""
    if end is None:
        end = range_end(prefix)
    stop: int = len(keys) if end is None else keys.bisect_left(end)
    start: int = keys.bisect_left(prefix if first is None else first)
    return stop - start


def remove_keys(keys: SortedList[str], present: Iterable[str]) -> None:
    """Remove ``present`` from ``keys``, which has each of them."""
    for key in present:
        keys.remove(key)
