"""What ends after a restore, because Consul's agents are no members of this cluster. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from lictor.registry.model.records import NODE_MAINTENANCE, SERF_HEALTH, SERVICE_MAINTENANCE_PREFIX
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.store import State


def interruptions(state: State) -> Iterator[Loss]:
    """The nodes of agents in an imported ``state``, with their services, maintenance and locks."""
    for key, node in state.nodes.rows.items():
        if (key, SERF_HEALTH) not in state.checks.rows:
            continue
        services = ", ".join(sorted(row.service.id for row in state.services.by("node", key)))
        yield Loss("node", node.name, "leaves the catalog" + (services and f", with {services}"))
        for check in state.checks.by("node", key):
            if check.check_id.startswith((NODE_MAINTENANCE, SERVICE_MAINTENANCE_PREFIX)):
                name = "/".join(filter(None, (node.name, check.service_id)))
                yield Loss("maintenance mode", name, "ends")
        for session in state.sessions.by("node", key):
            fate = "is deleted" if session.behavior == "delete" else "is released"
            for entry in state.kv.by("session", session.id):
                yield Loss("lock", entry.key, f"{fate}, while its holder on {node.name} may go on")
