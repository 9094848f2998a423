"""The TTL checks of ``lictor run`` over a restart of the agent, which no heartbeat can reach."""

from __future__ import annotations

from msgspec.structs import replace

from lictor.connect.records import READY_CHECK
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.model.server_tags import RESTART_GRACE

from .persistence import PersistedState, StateFile


def with_restarted_ttls(persisted: PersistedState, *, wall: float) -> PersistedState:
    """``persisted``, with a whole TTL for each such heartbeat that was not overdue for long."""
    instances = {it.check.service_id for it in persisted.checks if it.check.name == READY_CHECK}
    heartbeats = {f"service:{each}:ttl" for each in instances}
    ttls = {
        each.check.check_id: each.chk_type.ttl / NANOSECONDS
        for each in persisted.checks
        if each.check.check_id in heartbeats and each.chk_type is not None
    }

    def restarted(state: StateFile) -> StateFile:
        if state.check_id not in ttls or wall > state.expires + RESTART_GRACE:
            return state
        return replace(state, expires=int(wall + ttls[state.check_id]))

    return replace(persisted, states=[restarted(each) for each in persisted.states])
