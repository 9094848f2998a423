"""Describes each applied command in the audit log. Pure and deterministic."""

from __future__ import annotations

from collections.abc import Hashable
from itertools import islice
from typing import Final

from lictor.registry.model import commands as c
from lictor.registry.model.audit import MAX_OBJECTS, MAX_TEXT
from lictor.registry.state.audit_log import TOPIC
from lictor.registry.state.declarations import Audit, command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import Transaction

QUERY_ID_SHOWN: Final = 8
"""Characters. The whole ID of a prepared query lets anyone run it with its token."""


def audit(tx: Transaction, entry: c.Entry, declared: Audit, *, refused: bool) -> None:
    """Record the current entry, unless the servers made it themselves and it changed nothing."""
    write, origin = entry.command, entry.origin
    changed = not refused and (tx.has_changed or declared.without_records)
    if not (changed or origin.address):
        return
    if declared.summary is not None:
        objects = [declared.summary(write)]
    else:
        names = dict.fromkeys(_name(*each) for each in islice(tx.changed_keys(), MAX_OBJECTS))
        objects = list(names) or [name[:MAX_TEXT] for name in declared.targets(write)]
    tx.state.audit.append(
        tx.index,
        tx.state.time,
        accessor=origin.accessor,
        address=origin.address,
        operation=str(write.__struct_config__.tag),
        objects=objects,
        outcome="changed" if changed else "refused" if refused else "unchanged",
    )
    tx.touch(TOPIC)


@command(acl=management, audit=None)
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


def _name(table: str, key: Hashable) -> str:
    text = "/".join(map(str, key)) if isinstance(key, tuple) else str(key)
    return f"{table}/{text[: QUERY_ID_SHOWN if table == 'queries' else MAX_TEXT]}"
