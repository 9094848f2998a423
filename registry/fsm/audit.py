"""Describes each applied command in the audit log. Pure and deterministic."""

from __future__ import annotations

from collections.abc import Hashable
from itertools import islice
from typing import Final

from lictor.connect.discovery.config_entries import KIND_OF
from lictor.registry.model import commands as c
from lictor.registry.model.audit import MAX_OBJECTS, MAX_TEXT
from lictor.registry.state.audit_log import TOPIC
from lictor.registry.state.store import Transaction

NOT_AUDITED: Final = frozenset(
    {
        c.UpdateCoordinates,
        c.RecordFlows,
        c.TakeSerial,
        c.BeginRestore,
        c.StageRestore,
        c.RecordAudit,
    }
)
"""Measurements, and the steps that only prepare a change."""

WITHOUT_RECORDS: Final = frozenset({c.SetRetention, c.PurgeHistory, c.CompleteRestore})
"""Commands that change the state, but no record of a table."""

KEY_COMMANDS: Final = frozenset(
    {c.SetKey, c.CompareAndSetKey, c.LockKey, c.UnlockKey, c.DeleteKey, c.CompareAndDeleteKey}
)

QUERY_ID_SHOWN: Final = 8
"""Characters. The whole ID of a prepared query lets anyone run it with its token."""


def audit(tx: Transaction, entry: c.Entry, *, refused: bool) -> None:
    """Record the current entry, unless the servers made it themselves and it changed nothing."""
    command, origin = entry.command, entry.origin
    kind = type(command)
    if kind in NOT_AUDITED:
        return
    changed = not refused and (tx.has_changed or kind in WITHOUT_RECORDS)
    if not (changed or origin.address):
        return
    objects = [f"kv/{command.key[:MAX_TEXT]}"] if kind in KEY_COMMANDS else _objects(tx, command)  # type: ignore[union-attr]  # they have a key
    tx.state.audit.append(
        tx.index,
        tx.state.time,
        accessor=origin.accessor,
        address=origin.address,
        operation=str(kind.__struct_config__.tag),
        objects=objects,
        outcome="changed" if changed else "refused" if refused else "unchanged",
    )
    tx.touch(TOPIC)


def record_events(tx: Transaction, command: c.RecordAudit) -> bool:
    """Record requests that have no command of their own."""
    for event in command.events if tx.state.retention.audit_max_bytes else ():
        tx.state.audit.append(
            tx.index,
            tx.state.time,
            accessor=event.accessor,
            address=event.address,
            operation=event.operation,
            objects=list(event.objects),
            outcome="denied" if event.denied else "changed",
        )
    tx.touch(TOPIC)
    return True


def _objects(tx: Transaction, command: c.AnyCommand) -> list[str]:
    """What the entry changed; for a whole tree or without a change, what it was aimed at."""
    if isinstance(command, c.DeleteTree | c.DeleteKeys):
        return [f"kv/{command.prefix[:MAX_TEXT]}*"]
    if isinstance(command, c.RollBackKeys | c.PurgeHistory):
        return [f"kv/{command.key[:MAX_TEXT]}{'*' * command.recurse}"]
    changed = dict.fromkeys(_name(*each) for each in islice(tx.changed_keys(), MAX_OBJECTS))
    return list(changed) or [name[:MAX_TEXT] for name in _targets(command)]


def _name(table: str, key: Hashable) -> str:
    text = "/".join(map(str, key)) if isinstance(key, tuple) else str(key)
    return f"{table}/{text[: QUERY_ID_SHOWN if table == 'queries' else MAX_TEXT]}"


def _targets(command: c.AnyCommand) -> list[str]:
    match command:
        case c.RegisterEntity():
            return [f"nodes/{command.node.name}"]
        case c.DeregisterEntity():
            return [f"nodes/{command.node}"]
        case c.SetConfigEntry():
            return [f"config-entries/{KIND_OF[type(command.entry)]}/{command.entry.name}"]
        case c.DeleteConfigEntry():
            return [f"config-entries/{command.kind}/{command.name}"]
        case c.SetServiceIntentions():
            return [f"intentions/{command.entry.name}"]
        case c.ApplyOperations():
            return [f"kv/{op.key}" for op in command.operations if isinstance(op, c.KeyOperation)]
        case _:
            return []
