"""Writes of the autopilot configuration, a singleton."""

from __future__ import annotations

from typing import Final

from lictor.registry.model.commands.cluster import SetAutopilot
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import requires
from lictor.registry.state.store import Transaction

KEY: Final = "settings"


@command(acl=requires("operator"), growth=None, consul_owns=None, timing=None)
def set_autopilot(tx: Transaction, command: SetAutopilot) -> bool:
    """Replace the configuration, unless the command's CAS index does not match."""
    table = tx.state.autopilot
    if command.index is not None:
        now = table.rows.get(KEY)
        if command.index != (now.modify_index if now is not None else 0):
            return False
    tx.put(table, command.settings, anew=True)  # as in Consul, every write moves the index
    return True
