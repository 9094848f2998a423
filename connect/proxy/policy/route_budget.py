"""The budget for the retries that a route's conditions ask for. Pure except for the shared memory.

Each request earns its worker a fraction of a retry, which decays. When those are used up, a retry
comes from a reserve that refills with time and that all workers share. So the total does not depend
on the number of workers. :mod:`lictor.connect.xds.resources.retry_budget` does the same in Envoy.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import exp
from typing import Final
from zlib import crc32

from lictor.connect.proxy.io.shared_memory import ROWS, SharedMemory

from .rate_limit import TokenBucket

WINDOW: Final = 10
"""Seconds: the mean life of an earned retry, and the time in which the reserve fills."""
MAX_RESERVES: Final = ROWS // 8
"""Rows of the shared memory are never freed, so reserves are hashed into this many.

Two routes to different resolvers may therefore share one, which matters only while both fail.
"""


@dataclass(frozen=True, slots=True)
class BudgetLimits:
    """The size of a budget."""

    share: float
    """The retries that one request earns."""
    per_second: int
    """How fast the reserve fills; 0 for no reserve."""
    reserve: int


class RouteBudget:
    """One worker's budget for one leg of a route. ``name`` is the same in all workers."""

    def __init__(self, limits: BudgetLimits, shared: SharedMemory | None, name: str) -> None:
        self._limits = limits
        self._shared = shared
        self._name = name
        self._earned = 0.0
        self._stamp = 0.0
        self._reserve: TokenBucket | None = None
        """Created at its first use, since it takes a row of the shared memory."""

    def earn(self, *, now: float, requests: int = 1) -> None:
        """Count ``requests``."""
        decay = exp(min(self._stamp - now, 0.0) / WINDOW)
        self._earned = self._earned * decay + requests * self._limits.share
        self._stamp = now

    def spend(self, *, now: float) -> bool:
        """Take one retry; return whether there was one."""
        self.earn(now=now, requests=0)
        if self._earned >= 1:
            self._earned -= 1
            return True
        limits = self._limits
        if self._reserve is None and limits.per_second:
            self._reserve = TokenBucket(limits.per_second, limits.reserve, self._shared, self._name)
        return self._reserve is not None and self._reserve.take(now)


class RouteBudgets:
    """The budgets of one upstream, which outlive updates of its routes and endpoints."""

    def __init__(self, shared: SharedMemory | None, upstream: str) -> None:
        self._shared = shared
        self._upstream = upstream
        self._previous: dict[tuple[int, str, BudgetLimits], RouteBudget] = {}
        self._used: dict[tuple[int, str, BudgetLimits], RouteBudget] = {}

    def of(self, position: int, resolver: str, limits: BudgetLimits) -> RouteBudget:
        """The budget for what the route at ``position`` sends to ``resolver``."""
        slot = (crc32(f"{self._upstream} {resolver}".encode()) + position) % MAX_RESERVES
        key, name = (position, resolver, limits), f"retry reserve {slot}"
        budget = self._previous.get(key) or RouteBudget(limits, self._shared, name)
        return self._used.setdefault(key, budget)

    def drop_unused(self) -> None:
        """Forget those that :meth:`of` has not returned since the last call."""
        self._previous, self._used = self._used, {}
