"""Describes each applied command in the audit log. Pure and deterministic."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from lictor.registry.model import commands as c
from lictor.registry.model.audit import MAX_OBJECTS, MAX_TEXT
from lictor.registry.state.applied import Applied, Change
from lictor.registry.state.audit_log import TOPIC, Action
from lictor.registry.state.declarations import COMMANDS, command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import Transaction

QUERY_ID_SHOWN: Final = 8
"""Characters. The whole ID of a prepared query lets anyone run it with its token."""


def describe(batch: Iterable[Applied]) -> list[Action]:
    """An action for each entry, unless the servers made it themselves and it changed nothing."""
    actions: list[Action] = []
    for applied in batch:
        write, origin = applied.entry.command, applied.entry.origin
        declared = COMMANDS[type(write)]
        audit = declared.audit
        if audit is None:
            continue
        if not applied.refused and (applied.changes or audit.without_records):
            outcome = "changed"
        elif origin.address:
            outcome = "refused" if applied.refused else "unchanged"
        else:
            continue
        if audit.summary is not None:
            objects = [audit.summary(write)]
        elif applied.changes:
            objects = list(dict.fromkeys(map(_name, applied.changes[:MAX_OBJECTS])))
        else:
            objects = [name[:MAX_TEXT] for name in audit.targets(write)]
        accessor, address = origin.accessor, origin.address
        actions.append(
            (applied.index, applied.time, accessor, address, declared.tag, objects, outcome)
        )
    return actions


@command(acl=management, audit=None)
def record_events(tx: Transaction, command: c.RecordAudit) -> bool:
    """Record requests that have no command of their own."""
    state = tx.state
    if state.retention.audit_max_bytes:
        state.audit.record(
            (
                tx.index,
                state.time,
                event.accessor,
                event.address,
                event.operation,
                list(event.objects),
                "denied" if event.denied else "changed",
            )
            for event in command.events
        )
    tx.touch(TOPIC)
    return True


def _name(change: Change) -> str:
    table, key = change[0].name, change[1]
    text = "/".join(map(str, key)) if isinstance(key, tuple) else str(key)
    return f"{table}/{text[: QUERY_ID_SHOWN if table == 'queries' else MAX_TEXT]}"
