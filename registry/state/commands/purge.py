"""The purge of the past of keys and config entries.

Each server then clears its disk by itself (``FSM.erased_at``, ``raft/node/eraser.py``).
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any, cast

from lictor.connect.discovery.config_entries import INTENTIONS
from lictor.registry.errors import Gone
from lictor.registry.limits.budget import metered
from lictor.registry.model.commands.history import PurgeEntry, PurgeHistory
from lictor.registry.model.commands.mesh import DeleteConfigEntry, audited_entry
from lictor.registry.state.declarations import Audit, command
from lictor.registry.state.history import changes as history
from lictor.registry.state.permissions.entries import require_entry_write
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.table import Table
from lictor.registry.state.weights import SCANNED_PER_CHANGE

from .rollback import audited_keys, require_keys


def locate_entry(state: State, kind: str, name: str) -> tuple[Table[Any], Hashable]:
    """The table of a config entry, and its key there."""
    if kind == INTENTIONS:
        return state.intentions, name.lower()
    return state.config_entries, (kind, name.lower())


def _weight(state: State, write: PurgeHistory) -> int:
    past = state.history
    scanned = past.commits if write.recurse else past.versions["kv"].get(write.key, ())
    return len(scanned) // SCANNED_PER_CHANGE


@command(
    acl=require_keys,
    growth=None,
    consul_owns=None,
    timing=None,
    weight=_weight,
    audit=Audit(summary=audited_keys, without_records=True),
)
def purge_keys(tx: Transaction, command: PurgeHistory) -> int:
    """Erase the past values of a key, or of the keys below it; return their number."""
    state, keys = tx.state, [command.key]
    if command.recurse:
        known = cast("list[str]", list(state.history.versions[state.kv.name]))
        keys = [key for key in metered(known) if key.startswith(command.key)]
    tx.touch(history.TOPIC)
    return state.history.purge(state.kv.name, metered(keys), index=tx.index)


@command(
    acl=lambda acl, write: require_entry_write(acl, DeleteConfigEntry(write.kind, write.name)),
    growth=None,
    consul_owns=None,
    timing=None,
    audit=Audit(summary=lambda write: audited_entry(write.kind, write.name), without_records=True),
)
def purge_entry(tx: Transaction, command: PurgeEntry) -> int:
    """Erase the past revisions of a config entry; return their number."""
    table, key = locate_entry(tx.state, command.kind, command.name)
    tx.touch(history.TOPIC)
    return tx.state.history.purge(table.name, [key], index=tx.index)


def refuse_purged(state: State, table: Table[Any], key: Hashable, index: int) -> None:
    """Raise Gone if a key or config entry was purged as it was at ``index``.

    If it seemed not to have existed, a caller that restores that index would delete it.
    """
    version = state.history.after(table.name, key, index)
    if version is not None and version.purged:
        raise Gone("That revision was purged", version.index)
