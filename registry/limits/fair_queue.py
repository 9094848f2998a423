"""A queue in which the caller that has been served least goes next. Pure.

Costs are charged when they are known, which is usually after the work. A caller that was idle
starts level with the one served last, so it saves up no credit. The flows of one caller take
turns, and each flow is first come, first served.

Source: Goyal, Vin and Cheng, "Start-time fair queueing".

Invariants
    I1  ``_order`` is the sorted ranks of the callers in ``_backlogs``; none of those is empty.
    I2  A caller that is not in ``_served`` counts as served up to ``_level``.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import OrderedDict
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from .input_limits import QUEUED_BODIES

LONG_BACKLOG: Final = 512
MAX_DELAY: Final = 10.0
"""A caller with that many entries gets no more once its next one has waited so many seconds."""

MAX_IDLE_CALLERS: Final = 4096
"""Callers without an entry whose charges are remembered."""


@dataclass(slots=True, eq=False)
class Entry[T]:
    """One piece of waiting work."""

    caller: str
    flow: Hashable
    """Tells apart the kinds of work of one caller."""
    value: T
    size_bytes: int
    """The memory that it holds."""
    since: float


@dataclass(slots=True)
class _Backlog[T]:
    rank: tuple[float, int, str]
    flows: OrderedDict[Hashable, OrderedDict[Entry[T], None]] = field(default_factory=OrderedDict)
    length: int = 0
    size_bytes: int = 0

    @property
    def head(self) -> Entry[T]:
        return next(iter(next(iter(self.flows.values()))))


class FairQueue[T]:
    """Waiting work by caller."""

    def __init__(self, max_bytes: int = QUEUED_BODIES.maximum) -> None:
        self._max_bytes = max_bytes
        self._size_bytes = 0
        self._backlogs: dict[str, _Backlog[T]] = {}
        self._order: list[tuple[float, int, str]] = []
        self._served: dict[str, float] = {}
        self._level = 0.0
        self._arrivals = count()
        self.length = 0

    def push(self, entry: Entry[T]) -> list[Entry[T]]:
        """Add ``entry``; return the entries that are refused to make room, possibly itself.

        Those are the newest of the caller that holds the most memory.
        """
        backlog = self._backlogs.get(entry.caller)
        if backlog is None:
            backlog = self._backlogs[entry.caller] = _Backlog(self._ranked(entry.caller))
        elif backlog.length >= LONG_BACKLOG and entry.since - backlog.head.since > MAX_DELAY:
            return [entry]
        backlog.flows.setdefault(entry.flow, OrderedDict())[entry] = None
        self._count(backlog, entry, 1)
        refused = []
        while self._size_bytes > self._max_bytes:
            largest = max(self._backlogs.values(), key=lambda each: each.size_bytes)
            longest = max(largest.flows.values(), key=len)
            refused.append(next(reversed(longest)))
            self.discard(refused[-1])
        return refused

    def resume(self, entry: Entry[T]) -> None:
        """Put back ``entry``, which was just taken and is unfinished, ahead of its flow."""
        backlog = self._backlogs.get(entry.caller)
        if backlog is None:
            backlog = self._backlogs[entry.caller] = _Backlog(self._ranked(entry.caller))
        flow = backlog.flows.setdefault(entry.flow, OrderedDict())
        flow[entry] = None
        flow.move_to_end(entry, last=False)
        self._count(backlog, entry, 1)

    def heads(self) -> Iterator[Entry[T]]:
        """The next entry of each caller, least served first. Any change ends the iteration."""
        return (self._backlogs[caller].head for _, _, caller in self._order)

    def take(self, entry: Entry[T]) -> None:
        """Remove ``entry``, one of :meth:`heads`, because its work starts."""
        backlog = self._backlogs[entry.caller]
        self._level = max(self._level, backlog.rank[0])
        backlog.flows.move_to_end(entry.flow)
        self.discard(entry)
        self.charge(entry.caller, 0.0)  # among equals, it goes last

    def discard(self, entry: Entry[T]) -> None:
        """Remove ``entry`` if it is still here."""
        backlog = self._backlogs.get(entry.caller)
        if backlog is None or entry not in backlog.flows.get(entry.flow, ()):
            return
        del backlog.flows[entry.flow][entry]
        if not backlog.flows[entry.flow]:
            del backlog.flows[entry.flow]
        self._count(backlog, entry, -1)
        if not backlog.length:
            del self._order[bisect_left(self._order, self._backlogs.pop(entry.caller).rank)]

    def charge(self, caller: str, cost: float) -> None:
        """Count ``cost`` against ``caller``. What is used while nothing waits is free."""
        if not self.length:
            self._served.clear()
            return
        if len(self._served) > len(self._backlogs) + MAX_IDLE_CALLERS:
            self._served = {name: each.rank[0] for name, each in self._backlogs.items()}
        backlog = self._backlogs.get(caller)
        if backlog is None:
            self._served[caller] = max(self._served.get(caller, 0.0), self._level) + cost
        else:
            self._served[caller] = backlog.rank[0] + cost
            del self._order[bisect_left(self._order, backlog.rank)]
            backlog.rank = self._ranked(caller)

    def _ranked(self, caller: str) -> tuple[float, int, str]:
        rank = (max(self._served.get(caller, 0.0), self._level), next(self._arrivals), caller)
        insort(self._order, rank)
        return rank

    def _count(self, backlog: _Backlog[T], entry: Entry[T], change: int) -> None:
        backlog.length += change
        backlog.size_bytes += change * entry.size_bytes
        self.length += change
        self._size_bytes += change * entry.size_bytes
