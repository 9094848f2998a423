"""The heap profile: the count and shallow size of this process's objects, by type.

It includes what the garbage collector skips: frozen objects, records, strings and numbers.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgspec

from .gc_tuning import tracked_objects

MAX_TYPES: Final = 200
"""Types in a profile, the most numerous first."""

SLICE: Final = 1000
"""Objects that are counted in one turn of the event loop."""


async def heap_profile() -> str:
    """The profile as a table."""
    counts: Counter[type] = Counter()
    sizes: Counter[type] = Counter()
    # Tuples are found through their holders: a thread cannot finish one that we refer to.
    objects = reachable([one for one in tracked_objects() if type(one) is not tuple])
    while some := list(islice(objects, SLICE)):
        counts.update(map(type, some))
        for one in some:
            sizes[type(one)] += sys.getsizeof(one, 0)
        await asyncio.sleep(0)
    lines = [f"{'objects':>10} {'bytes':>12}  type", f"{counts.total():>10} {sizes.total():>12}  *"]
    lines += [
        f"{count:>10} {sizes[kind]:>12}  {kind.__module__}.{kind.__qualname__}"
        for kind, count in counts.most_common(MAX_TYPES)
    ]
    return "\n".join(lines) + "\n"


def reachable(pending: list[object]) -> Iterator[object]:
    """Each object that ``pending`` leads to, once. The list is used up."""
    seen: dict[int, int] = {}  # by page, a bit for each 16 bytes: a set would double the heap
    while pending:
        one = pending.pop()
        page, bit = id(one) >> 12, 1 << (id(one) >> 4 & 255)
        bits = seen.get(page, 0)
        if bits & bit or one is pending or one is seen:
            continue
        seen[page] = bits | bit
        pending += gc.get_referents(one)
        if type(one) is dict:
            pending += one  # the collector skips keys that are strings
        elif issubclass(kind := type(one), msgspec.Struct):
            pending += [getattr(one, name, None) for name in kind.__struct_fields__]
        yield one
