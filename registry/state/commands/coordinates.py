"""Writes of network coordinates."""

from __future__ import annotations

from lictor.registry.model.commands.catalog import UpdateCoordinates
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import Transaction


@command(acl=management, growth=None, consul_owns=None, timing=None, audit=None)
def update(tx: Transaction, command: UpdateCoordinates) -> None:
    """Write the coordinates of registered nodes, under their registered names."""
    state = tx.state
    for row in command.updates:
        if row.node.lower() in state.nodes.rows:
            tx.put(state.coordinates, row)


def forget(tx: Transaction, node: str) -> None:
    """Delete a removed node's coordinates; ``node`` is lower-cased."""
    table = tx.state.coordinates
    for row in list(table.by("node", node)):
        tx.delete(table, table.key_of(row))
