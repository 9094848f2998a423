"""KV writes. Results are the ``true`` or ``false`` of the HTTP API."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import compress, takewhile
from operator import attrgetter, is_not
from typing import Final

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.registry.acl.permissions import require_all
from lictor.registry.errors import Refused
from lictor.registry.model.audit import MAX_TEXT
from lictor.registry.model.commands.kv import (
    CompareAndDeleteKey,
    CompareAndSetKey,
    DeleteKey,
    DeleteKeys,
    DeleteTree,
    LockKey,
    SetKey,
    UnlockKey,
)
from lictor.registry.model.commands.txn import KeyOperation
from lictor.registry.model.records import UUID_TEXT, KVEntry
from lictor.registry.state import consul_owned
from lictor.registry.state.declarations import Audit, command
from lictor.registry.state.permissions.check import PermissionCheck, requires
from lictor.registry.state.quota import growth
from lictor.registry.state.store import Transaction

_one_key: Final = partial(
    command,
    acl=requires("key", attrgetter("key")),
    consul_owns=consul_owned.KEYS,
    timing="kv",
    audit=Audit(summary=lambda write: f"kv/{write.key[:MAX_TEXT]}"),
    tables_only=True,
)
_TREE: Final = Audit(summary=lambda write: f"kv/{write.prefix[:MAX_TEXT]}*")


@_one_key(growth=growth.of_key)
def set_key(tx: Transaction, command: SetKey | KeyOperation) -> bool:
    """Write the key. A session keeps its lock, but ``LockIndex`` resets to 0.

    Source: observed on Consul.
    """
    old = tx.state.kv.rows.get(command.key)
    _write(tx, command, old, session=old.session if old else "", lock_index=0)
    return True


def set_keys(tx: Transaction, steps: Sequence[KeyOperation]) -> list[KVEntry] | None:
    """:func:`set_key` for each of ``steps``, at once; return their entries.

    Returns ``None`` and writes nothing if a key repeats or is locked.
    """
    table, index = tx.state.kv, tx.index
    keys = list(map(attrgetter("key"), steps))
    olds = list(map(table.rows.get, keys))
    if len(set(keys)) < len(keys) or any(map(attrgetter("session"), filter(None, olds))):
        return None
    news = [
        old
        if old and (old.value, old.flags, old.lock_index) == (step.value or None, step.flags, 0)
        else KVEntry(
            lock_index=0,
            key=step.key,
            flags=step.flags,
            value=step.value or None,
            create_index=old.create_index if old else index,
            modify_index=index,
        )
        for step, old in zip(steps, olds, strict=True)
    ]
    is_changed = list(map(is_not, olds, news, strict=True))
    tx.replace_all(
        table,
        list(compress(keys, is_changed)),
        list(compress(olds, is_changed)),
        list(compress(news, is_changed)),
    )
    return news


@_one_key(growth=growth.of_key)
def compare_and_set(tx: Transaction, command: CompareAndSetKey | KeyOperation) -> bool:
    """Write the key if its modify index matches."""
    old = tx.state.kv.rows.get(command.key)
    if (old.modify_index if old else 0) != command.index:
        return False
    _write(tx, command, old, session=old.session if old else "", lock_index=0)
    return True


@_one_key(growth=growth.of_lock)
def lock_key(tx: Transaction, command: LockKey | KeyOperation) -> bool:
    """Write the key and acquire its lock, unless it is held or in a lock delay.

    Raises:
        Refused: the session does not exist.
    """
    session = command.session
    if tx.state.lock_delays.get(command.key, 0) > tx.time:
        return False  # before the session lookup: the session's end started the delay
    if not UUID_TEXT.fullmatch(session):
        raise Refused(f"malformed session ID: {phrases.UUID_LENGTH}", code=ErrorCode.INVALID_ID)
    if session not in tx.state.sessions.rows:
        raise Refused(f'{phrases.INVALID_SESSION} "{session}"', code=ErrorCode.INVALID_SESSION)
    old = tx.state.kv.rows.get(command.key)
    if old is not None and old.session == session:
        _write(tx, command, old, session=session, lock_index=old.lock_index)
        return True
    if old is not None and old.session:
        return False
    _write(tx, command, old, session=session, lock_index=(old.lock_index if old else 0) + 1)
    return True


@_one_key(growth=growth.of_lock)
def unlock_key(tx: Transaction, command: UnlockKey | KeyOperation) -> bool:
    """Write the key and release its lock, if the session holds it."""
    old = tx.state.kv.rows.get(command.key)
    if old is None or not old.session or old.session != command.session:
        return False
    _write(tx, command, old, session="", lock_index=old.lock_index)
    return True


@_one_key(growth=None)
def delete_key(tx: Transaction, command: DeleteKey | KeyOperation) -> bool:
    """Delete the key if it exists."""
    tx.delete(tx.state.kv, command.key)
    return True


@_one_key(growth=None)
def compare_and_delete(tx: Transaction, command: CompareAndDeleteKey | KeyOperation) -> bool:
    """Delete the key if its modify index matches; a missing key counts as success."""
    old = tx.state.kv.rows.get(command.key)
    if old is None:
        return True
    if old.modify_index != command.index:
        return False
    tx.delete(tx.state.kv, command.key)
    return True


@command(
    acl=lambda acl, write: require_all(acl.authorizer, "key", write.prefix, "write"),
    growth=None,
    consul_owns=consul_owned.KEYS,
    timing="kv",
    weight=lambda state, write: state.kv.count_prefix(write.prefix),
    audit=_TREE,
)
def delete_tree(tx: Transaction, command: DeleteTree) -> bool:
    """Delete every key that begins with the prefix."""
    kv = tx.state.kv
    tx.delete_all(kv, kv.prefix_keys(command.prefix))
    return True


def _require_range(acl: PermissionCheck, write: DeleteKeys) -> None:
    """The range decides what is deleted, also where it reaches beyond the prefix."""
    bounds = (write.prefix, write.first, write.prefix if write.end is None else write.end)
    shared = takewhile(lambda column: len(set(column)) == 1, zip(*bounds, strict=False))
    require_all(acl.authorizer, "key", "".join(column[0] for column in shared), "write")


@command(
    acl=_require_range,
    growth=None,
    consul_owns=consul_owned.KEYS,
    timing="kv",
    weight=lambda state, write: state.kv.count_prefix(
        write.prefix, first=write.first, end=write.end
    ),
    audit=_TREE,
)
def delete_keys(tx: Transaction, command: DeleteKeys) -> bool:
    """Delete a range of the keys under the prefix."""
    kv = tx.state.kv
    tx.delete_all(kv, kv.prefix_keys(command.prefix, first=command.first, end=command.end))
    return True


def _write(
    tx: Transaction,
    command: SetKey | CompareAndSetKey | LockKey | UnlockKey | KeyOperation,
    old: KVEntry | None,
    *,
    session: str,
    lock_index: int,
) -> None:
    """Replace ``old`` with the command's entry; identical content changes nothing.

    Equivalent to :meth:`Transaction.put`, but allocates one record instead of three.
    """
    key, flags, value = command.key, command.flags, command.value or None
    if (
        old is not None
        and old.value == value
        and old.flags == flags
        and old.session == session
        and old.lock_index == lock_index
    ):
        return
    new = KVEntry(
        lock_index=lock_index,
        key=key,
        flags=flags,
        value=value,
        session=session,
        create_index=tx.index if old is None else old.create_index,
        modify_index=tx.index,
    )
    tx.replace(tx.state.kv, key, old, new)
