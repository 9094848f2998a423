"""The state with which a migration begins: Consul's snapshot, and the migration's record."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from lictor.registry.migration import archives
from lictor.registry.migration.consul import ConsulClient
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.migration.record import Migration
from lictor.registry.model.records import SERF_HEALTH
from lictor.registry.server.server import Server
from lictor.registry.snapshots.consul.reader import Reader
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.commands.migration.catalog import claim_imported
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Runtime

INDEX_LEAD: Final = 1_000_000_000
"""How far Lictor's index starts above Consul's, so that no watch of a swapped host goes back."""


async def fetch_state(runtime: Runtime, consul: ConsulClient) -> tuple[State, list[Loss]]:
    """Consul's state, and what the import cannot keep of it. Raises ``RegistryError``."""
    archive = await archives.fetch(consul)

    def convert(pause: Callable[[], None]) -> tuple[State, list[Loss]]:
        reader = Reader(State())
        archives.unpack(archive, reader, pause)
        return reader.finish(), reader.losses

    with archives.refusing_damage():
        return await runtime.offload(convert)


def prepare(theirs: State, ours: State, migration: Migration) -> None:
    """Turn Consul's state ``theirs`` into the one that replaces ``ours``."""
    empty = State()
    theirs.kv, theirs.sessions = empty.kv, empty.sessions  # Consul serves them until the finish
    claim_imported(theirs)
    theirs.index = at = max(theirs.index + INDEX_LEAD, ours.index)
    for name, node in ours.nodes.rows.items():  # their agents register their services again
        health = ours.checks.rows.get((name, SERF_HEALTH))
        if (
            health is not None
            and name not in theirs.nodes.rows
            and name not in ours.node_owners.rows
        ):
            theirs.nodes.put(node, index=at)
            theirs.checks.put(health, index=at)
    theirs.migration.put(migration, index=at)


async def import_state(
    runtime: Runtime, server: Server, theirs: State, migration: Migration, origin: Origin
) -> None:
    """Replace the state of every server in one step. Raises ``NotLeader`` or ``RegistryError``."""
    ours = server.machine.state.fork()
    try:
        await runtime.offload(lambda _: prepare(theirs, ours, migration))
    finally:
        ours.release()
    await server.snapshots.restore_state(theirs, origin)
