"""What a snapshot restore does with a migration. The start of one is a restore too.

A snapshot that is saved during a migration has no keys, and does not tell how the migration ended.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import INTENTIONS, KIND_OF
from lictor.plurals import counted
from lictor.registry.errors import Refused
from lictor.registry.model.migration.record import ConsulAccess
from lictor.registry.model.records import SERF_HEALTH
from lictor.registry.state.commands.catalog import owner_of
from lictor.registry.state.commands.seeds import is_used
from lictor.registry.state.store import State

from .lifecycle import migration_of

RESTORED: Final = "Lictor was restored from a snapshot that was saved during the migration"


def external_nodes(state: State) -> list[str]:
    """The nodes without an agent that were registered in Lictor, and are no copies."""
    return [
        node.name
        for name, node in state.nodes.rows.items()
        if (name, SERF_HEALTH) not in state.checks.rows and owner_of(state, node.name) != "consul"
    ]


def own_data(state: State) -> str:
    """The users' records that an import would destroy, counted; empty if there are none."""
    external = len(external_nodes(state))
    if migration_of(state) is not None:  # an aborted one: the other records are copies
        return counted(external, "external node") if external else ""
    entries = [f"{KIND_OF[type(it)]}/{it.name}" for it in state.config_entries.rows.values()]
    entries += [f"{INTENTIONS}/{it.name}" for it in state.intentions.rows.values()]
    counts = (
        (len(state.kv.rows), "key", ""),
        (len(state.sessions.rows), "session", ""),
        (len(state.queries.rows), "prepared query", "prepared queries"),
        (sum(not is_used(state, it.lower()) for it in entries), "config entry", "config entries"),
        (external, "external node", ""),
        (len(state.roles.rows), "role", ""),
        (len(state.auth_methods.rows), "auth method", ""),
    )
    return ", ".join(counted(*each) for each in counts if each[0])


def keep_migration(state: State, restored: State, *, time: int) -> None:
    """Change ``restored``, which is about to replace ``state``. May raise ``Refused``."""
    current, saved = migration_of(state), migration_of(restored)
    if current is not None and current.phase not in {"finished", "aborted"}:
        raise _not_restored("a migration from Consul is running; finish or abort it first")
    if current is not None and current.phase == "finished":
        if saved is not None and saved.consul_owns:
            raise _not_restored("it is from before the migration finished, and has no keys")
        kept = current
    elif saved is None:
        return
    elif not saved.started_at:  # the import that starts it
        if found := own_data(state):
            raise _not_restored(f"the cluster has been given data of its own ({found})")
        kept = replace(saved, started_at=time, phase_since=time)
        restored.seeds = state.seeds  # or the initial management token would come back
    elif current is not None and current.id == saved.id:
        raise _not_restored("it was saved during the migration that was aborted")
    else:
        is_over = saved.phase in {"finished", "aborted"}
        kept = replace(saved, consul=ConsulAccess(), halted="" if is_over else RESTORED)
        if kept.consul_owns:
            kept = replace(kept, stale_since=kept.stale_since or restored.time)
            kept = replace(kept, closed=kept.is_overdue(time))
    restored.migration.put(kept, index=restored.index)


def _not_restored(reason: str) -> Refused:
    return Refused(f"the snapshot was not restored: {reason}")
