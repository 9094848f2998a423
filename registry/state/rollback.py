"""Commands that use or change the history: retention, rollback and purge."""

from __future__ import annotations

from collections.abc import Iterator
from typing import cast

from lictor.registry.acl.permissions import require_all
from lictor.registry.errors import Refused
from lictor.registry.limits.budget import metered
from lictor.registry.model.audit import MAX_TEXT
from lictor.registry.model.commands import PurgeHistory, RollBackKeys, SetKey, SetRetention
from lictor.registry.model.history import KeyChange

from . import history, kv
from .declarations import Audit, command
from .past import PastTable
from .permissions.check import PermissionCheck, management
from .store import State, Transaction
from .view import View
from .weights import SCANNED_PER_CHANGE


@command(acl=management, audit=Audit(without_records=True))
def set_retention(tx: Transaction, command: SetRetention) -> bool:
    """Set the limits. The history begins with the first that allow one."""
    state = tx.state
    if not state.retention.max_bytes or not command.retention.max_bytes:
        state.history.clear(tx.index, state.time)
    state.retention = command.retention
    state.audit.evict(state.retention, state.time)
    tx.touch(history.TOPIC)
    return True


def resolve(state: State, index: int, time: int = 0) -> int:
    """See :meth:`History.resolve`. Raises Refused while there is no history."""
    if not state.retention.max_bytes:
        raise Refused("The history is off: history.enabled is false, or a server is not upgraded")
    return state.history.resolve(index, time, now=state.index)


def key_changes(view: View, key: str, *, recurse: bool, to: int) -> Iterator[KeyChange]:
    """How ``key``, or the keys below it, differ from what they were at the retained index ``to``.

    The index of ``view`` becomes that of their last change.
    """
    state = view.state
    past = PastTable(state.kv, state.history, to)
    if recurse:
        view.prefix(state.kv, key)
    else:
        view.get(state.kv, key)
    for name in past.candidates(key) if recurse else (key,):
        current, restored = state.kv.rows.get(name), past.rows.get(name)
        version = state.history.after(state.kv.name, name, to) if restored is None else None
        if version is not None and version.purged:
            yield KeyChange(key=name, current=current, restored=None, purged=True)
        elif (current and (current.value, current.flags)) != (
            restored and (restored.value, restored.flags)
        ):
            yield KeyChange(key=name, current=current, restored=restored)


def _require_keys(acl: PermissionCheck, write: RollBackKeys | PurgeHistory) -> None:
    if write.recurse:
        require_all(acl.authorizer, "key", write.key, "write")
    else:
        acl.require("key", write.key)


def _audited_keys(write: RollBackKeys | PurgeHistory) -> str:
    return f"kv/{write.key[:MAX_TEXT]}{'*' * write.recurse}"


def _rollback_weight(state: State, write: RollBackKeys) -> int:
    if not write.recurse:
        return 0
    return state.kv.count_prefix(write.key) + len(state.history.versions[state.kv.name])


@command(acl=_require_keys, weight=_rollback_weight, audit=Audit(summary=_audited_keys))
def roll_back(tx: Transaction, command: RollBackKeys) -> bool:
    """Restore values and flags; return false, changing nothing, if a key is newer than expected.

    Raises:
        RegistryError: the history does not have that index.
    """
    view = View(tx.state)
    to = resolve(tx.state, command.to)
    changes = list(key_changes(view, command.key, recurse=command.recurse, to=to))
    if view.index > command.expected:
        return False
    for change in metered(changes):
        if change.restored is not None:
            kv.set_key(tx, SetKey(change.key, change.restored.value or b"", change.restored.flags))
        elif not change.purged:
            tx.delete(tx.state.kv, change.key)
    return True


@command(
    acl=_require_keys,
    weight=lambda state, _: len(state.history.commits) // SCANNED_PER_CHANGE,
    audit=Audit(summary=_audited_keys, without_records=True),
)
def purge(tx: Transaction, command: PurgeHistory) -> int:
    """Erase the past values of a key, or of the keys below it; return their number."""
    state, keys = tx.state, [command.key]
    if command.recurse:
        known = cast("list[str]", list(state.history.versions[state.kv.name]))
        keys = [key for key in metered(known) if key.startswith(command.key)]
    tx.touch(history.TOPIC)
    return state.history.purge(state.kv.name, metered(keys), index=tx.index)
