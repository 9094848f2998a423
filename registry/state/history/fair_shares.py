"""Max-min fair division of a budget among names, along the tree of their common prefixes.

At each branch, the subtrees that need less than an equal share get all they need, and the others
divide the rest equally. So a million names below ``jobs/`` weigh no more than one beside it.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterator, Sequence
from itertools import pairwise
from operator import itemgetter
from typing import NamedTuple

from lictor.prefixes import common_prefix
from lictor.registry.limits.budget import spend


class Group(NamedTuple):
    """The names in ``[start, end)``, which begin with ``prefix`` and need more than ``share``."""

    start: int
    end: int
    prefix: str
    share: int


def equal_share(needs: Collection[int], budget: int) -> int:
    """The most that one of ``needs`` may get, so that together they get at most ``budget``."""
    for served, need in enumerate(sorted(needs)):
        share = budget // (len(needs) - served)
        if need > share:
            return share
        budget -= need
    return max(needs, default=0)


def oversized_groups(
    names: Sequence[str], sums: Sequence[int], budget: int, *, min_share: int
) -> Iterator[Group]:
    """The groups of ``names`` that exceed their share. All other names fit in theirs.

    ``names`` are ascending and may repeat; the first n need ``sums[n]``. A share below
    ``min_share`` is not divided further, which bounds the work.
    """
    waiting = [(0, len(names), budget)] if sums[len(names)] > budget else []
    while waiting:
        start, end, share = waiting.pop()
        first, last = names[start], names[end - 1]
        prefix = common_prefix(first, last)
        if first != last and share >= min_share:
            cuts, head = [start], itemgetter(slice(len(prefix) + 1))
            while cuts[-1] < end:
                cuts.append(bisect_right(names, head(names[cuts[-1]]), cuts[-1], end, key=head))
            spend(len(cuts))
            needs = {(low, high): sums[high] - sums[low] for low, high in pairwise(cuts)}
            if each := equal_share(needs.values(), share):
                waiting += [(*span, each) for span, need in needs.items() if need > each]
                continue
        yield Group(start, end, prefix, share)
