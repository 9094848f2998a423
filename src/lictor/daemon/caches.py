"""Creates an agent's cache budget, and drives it."""

from __future__ import annotations

from lictor.registry.acl.policy import LONG_RULES, RECENT_POLICIES
from lictor.registry.config import AgentConfig
from lictor.registry.filter import RECENT_FILTERS
from lictor.runtime.cache_budget import RECLAIM_INTERVAL, SWEEP_INTERVAL, CacheBudget, default_bytes
from lictor.runtime.interfaces import Runtime


def cache_budget(config: AgentConfig, runtime: Runtime) -> CacheBudget:
    """A new budget, with the caches that belong to the whole process."""
    budget = CacheBudget(config.cache.max_bytes or default_bytes(runtime.memory_limit()))
    budget.join("policies", RECENT_POLICIES)
    budget.join("policies", LONG_RULES)
    budget.join("filters", RECENT_FILTERS)
    return budget


async def maintain_caches(runtime: Runtime) -> None:
    """Keep the caches within their budget, and sweep them, until cancelled."""
    while True:
        for _ in range(round(SWEEP_INTERVAL / RECLAIM_INTERVAL)):
            await runtime.clock.sleep(RECLAIM_INTERVAL)
            runtime.caches.reclaim()
        runtime.caches.sweep()
