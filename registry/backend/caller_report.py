"""An agent's own report for ``lictor operator top``."""

from __future__ import annotations

from lictor.registry.limits.callers import Callers
from lictor.registry.model.operator.agents import AgentCallers, CallerCost


def costliest(callers: Callers, limit: int, node: str) -> AgentCallers:
    """The report of the agent ``node``, which is this one."""
    rows, seconds = callers.costliest(limit)
    costs = (
        CallerCost(
            accessor_id=row.accessor,
            address=row.address,
            route=row.route,
            cost_seconds=round(row.cost, 4),
            requests=row.requests,
            body_bytes=row.body_bytes,
            queued=row.queued,
            rejected=row.rejected,
        )
        for row in rows
    )
    return AgentCallers(node=node, seconds=round(seconds, 1), callers=tuple(costs), error="")
