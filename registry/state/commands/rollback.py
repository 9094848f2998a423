"""The commands that set the history's retention, and roll keys back."""

from __future__ import annotations

from lictor.registry.acl.permissions import require_all
from lictor.registry.errors import Refused
from lictor.registry.limits.budget import metered
from lictor.registry.model.audit import MAX_TEXT
from lictor.registry.model.commands.history import (
    PurgeHistory,
    RollBackKeys,
    SetFairRetention,
    SetRetention,
)
from lictor.registry.model.commands.kv import SetKey
from lictor.registry.model.format_version import Since
from lictor.registry.model.history import KeyChange
from lictor.registry.model.records import SEMAPHORE_FLAGS, KVEntry
from lictor.registry.state import consul_owned
from lictor.registry.state.coverage import Concerns, Coverage, everything
from lictor.registry.state.declarations import Audit, command
from lictor.registry.state.history import changes as history
from lictor.registry.state.past import PastTable
from lictor.registry.state.permissions.check import PermissionCheck, management
from lictor.registry.state.quota import growth
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.view import View

from . import kv
from .format_hold import recorded_format


@command(
    acl=management, growth=None, consul_owns=None, timing=None, audit=Audit(without_records=True)
)
def set_fair_retention(tx: Transaction, command: SetFairRetention) -> bool:
    """As :func:`set_retention`."""
    return set_retention(tx, SetRetention(command.retention))


@command(
    acl=management, growth=None, consul_owns=None, timing=None, audit=Audit(without_records=True)
)
def set_retention(tx: Transaction, command: SetRetention) -> bool:
    """Set the limits. The history begins with the first that allow one."""
    state = tx.state
    if not state.retention.max_bytes or not command.retention.max_bytes:
        state.history.clear(tx.index, state.time)
    state.retention = command.retention
    state.history.exclude(state.retention.exclude)
    state.audit.evict(state.retention, state.time)
    tx.touch(history.TOPIC)
    return True


def resolve(state: State, index: int, time: int = 0, *, one_record: bool = False) -> int:
    """See :meth:`History.resolve`. Only ``one_record`` may be read before the history's floor.

    Raises:
        RegistryError: there is no history, or it does not have that index.
    """
    if not state.retention.max_bytes:
        raise Refused("The history is off: history.enabled is false")
    index = state.history.resolve(index, time, now=state.index)
    if index < state.history.extent.floor and not one_record:
        raise state.history.gone()
    return index


def _is_held(entry: KVEntry | None) -> bool:
    """Whether a session holds the key, or it lists the holders of a semaphore."""
    return entry is not None and bool(entry.session or entry.flags == SEMAPHORE_FLAGS)


def key_changes(
    view: View, key: str, *, recurse: bool, to: int, concerns: Concerns = everything
) -> tuple[list[KeyChange], int]:
    """How ``key``, or the keys below it, differ from what they were at the index ``to``.

    Also returns the index of the last change of those that belong to no holder.

    Raises:
        Gone: the history lacks the past of one that ``concerns`` the caller and is not held now.
    """
    state, live = view.state, view.state.kv

    def matters(name: str, is_prefix: bool) -> bool:  # noqa: FBT001 - see Concerns
        return concerns(name, is_prefix) and (is_prefix or not _is_held(live.rows.get(name)))

    coverage = Coverage(state, to, matters)
    past = PastTable(live, coverage)
    spares_former = recorded_format(state) < Since.FORMER_LOCKS
    view.topics.add((state.cluster_format.name,))  # without its index, which is not that of a key
    if recurse:
        view.prefix(live, key)
    else:
        view.get(live, key)
    changes, changed_at = [], live.floor if recurse else 0
    for name in past.candidates(key) if recurse else (key,):
        current, restored = live.rows.get(name), past.rows.get(name)
        version = state.history.after(live.name, name, to) if restored is None else None
        purged = version is not None and version.purged
        if _is_held(current) and not _has_past(state, name, to):
            restored, purged = None, True
        if not (locked := _is_held(current) or (spares_former and _is_held(restored))):
            changed_at = max(changed_at, live.key_index(name))
        if purged or (current and (current.value, current.flags)) != (
            restored and (restored.value, restored.flags)
        ):
            changes.append(
                KeyChange(
                    key=name, current=current, restored=restored, purged=purged, locked=locked
                )
            )
    if not recurse:
        coverage.keys[live].add(key)
    coverage.verify()
    return changes, min(changed_at, view.index)  # that of a reaped key is only an upper bound


def _has_past(state: State, key: str, index: int) -> bool:
    coverage = Coverage(state, index)
    coverage.keys[state.kv].add(key)
    return coverage.oldest() == index


def require_keys(acl: PermissionCheck, write: RollBackKeys | PurgeHistory) -> None:
    """Require write on the key, or on every key below it."""
    if write.recurse:
        require_all(acl.authorizer, "key", write.key, "write")
    else:
        acl.require("key", write.key)


def audited_keys(write: RollBackKeys | PurgeHistory) -> str:
    """The object of the audit record."""
    return f"kv/{write.key[:MAX_TEXT]}{'*' * write.recurse}"


def _rollback_weight(state: State, write: RollBackKeys) -> int:
    if not write.recurse:
        return 0
    return state.kv.count_prefix(write.key) + len(state.history.versions[state.kv.name])


@command(
    acl=require_keys,
    growth=growth.of_rollback,
    consul_owns=consul_owned.KEYS,
    timing="kv",
    weight=_rollback_weight,
    audit=Audit(summary=audited_keys),
)
def roll_back(tx: Transaction, command: RollBackKeys) -> bool:
    """Restore values and flags; return false, changing nothing, if a key is newer than expected.

    Keys that belong to a holder stay as they are, and a key that was locked returns without its
    lock. A log of an earlier format is applied as the servers of that time did.

    Raises:
        RegistryError: the history does not have that index, or the only key belongs to a holder.
    """
    view, spares_locks = View(tx.state), tx.state.retention.fair
    to = resolve(tx.state, command.to, one_record=spares_locks and not command.recurse)
    changes, changed_at = key_changes(view, command.key, recurse=command.recurse, to=to)
    if (changed_at if spares_locks else view.index) > command.expected:
        return False
    for change in metered(changes):
        if change.locked and spares_locks:
            if not command.recurse:
                raise Refused("The key belongs to the holder of a lock, and is not rolled back")
            continue
        if change.restored is not None:
            kv.set_key(tx, SetKey(change.key, change.restored.value or b"", change.restored.flags))
        elif not change.purged:
            tx.delete(tx.state.kv, change.key)
    return True
