"""Describes each applied command in the audit log. Pure and deterministic."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Final

from lictor.registry.limits.budget import metered
from lictor.registry.model.acl import ACLToken
from lictor.registry.model.audit import (
    ID_SHOWN,
    MAX_DESCRIPTION,
    MAX_OBJECTS,
    MAX_TEXT,
    Action,
    AuditEvent,
    key_text,
)
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.commands.history import RecordAudit
from lictor.registry.model.commands.txn import ApplyOperations
from lictor.registry.model.format_version import Since
from lictor.registry.state.commands.format_hold import recorded_format
from lictor.registry.state.declarations import COMMANDS, Audit, command
from lictor.registry.state.history.applied import Applied, Change
from lictor.registry.state.history.audit_log import TOPIC
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import State, Transaction

from . import audit_names

TRAFFIC: Final = frozenset(
    {"kv", "nodes", "services", "checks", "sessions", "queries", "coordinates", "flows"}
    | {"virtual-addresses", "node-owners", "replication", "replication-parts"}
)
"""The tables that applications keep changing. A change of any other has a protected record."""


def describe(batch: Iterable[Applied], state: State, *, protecting: bool) -> list[Action]:
    """An action for each entry, unless the servers made it themselves and it changed nothing.

    Until the log is ``protecting``, they are those of the servers before format version 8.
    """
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
        if not protecting:
            objects, is_protected = _former_objects(audit, applied), False
        elif audit.summary is not None:
            name = audit.summary(write)
            objects = [name] if len(name) < MAX_TEXT else write.audit_names() or [name]
            is_protected = name[:3] != "kv/" and outcome == "changed"
        else:
            objects = audit_names.objects(write, applied.changes)
            is_protected = outcome == "changed" and not _is_traffic(applied)
        former = _former_descriptions(state, applied.changes) if is_protected else None
        actions.append(
            (
                applied.index,
                applied.time,
                origin.accessor,
                origin.address,
                declared.tag,
                objects,
                outcome,
                is_protected,
                former,
            )
        )
    return actions


def _former_descriptions(state: State, changes: list[Change]) -> dict[str, str] | None:
    """The descriptions of the first tokens that ``changes`` replaced or deleted, by accessor."""
    if recorded_format(state) < Since.FORMER_DESCRIPTIONS:
        return None
    tokens = (old for _, _, old, _, _ in metered(changes) if type(old) is ACLToken)
    described = islice((token for token in tokens if token.description), MAX_OBJECTS)
    return {it.accessor_id: it.description[:MAX_DESCRIPTION] for it in described} or None


def _is_traffic(applied: Applied) -> bool:
    if type(applied.entry.command) in {ApplyOperations, RegisterEntity}:
        return True
    changes = applied.changes
    return bool(changes) and all(change[0].name in TRAFFIC for change in metered(changes))


def _former_objects(audit: Audit, applied: Applied) -> list[str]:
    if audit.summary is not None:
        return [audit.summary(applied.entry.command)]
    if applied.changes:
        return list(dict.fromkeys(map(_former_name, applied.changes[:MAX_OBJECTS])))
    return [name[:MAX_TEXT] for name in audit.former_targets(applied.entry.command)]


def _former_name(change: Change) -> str:
    table = change[0].name
    return f"{table}/{key_text(change[1])[: ID_SHOWN if table == 'queries' else MAX_TEXT]}"


@command(acl=management, growth=None, consul_owns=None, timing=None, audit=None)
def record_events(tx: Transaction, command: RecordAudit) -> bool:
    """Record requests that have no command of their own."""
    state = tx.state
    if state.retention.audit_max_bytes:
        protecting = bool(state.audit.protected_hash)
        actions = [_reported(tx, event, protecting=protecting) for event in command.events]
        state.audit.record(actions, state.retention)
    tx.touch(TOPIC)
    return True


def _reported(tx: Transaction, event: AuditEvent, *, protecting: bool) -> Action:
    objects, operation = list(event.objects), event.operation
    if protecting and " /v1/session/" in operation:
        objects[1:] = [id_[:ID_SHOWN] for id_ in objects[1:]]
    is_protected = protecting and not event.denied and " /v1/operator/" in operation
    outcome = "denied" if event.denied else "changed"
    time, accessor, address = tx.state.time, event.accessor, event.address
    return tx.index, time, accessor, address, operation, objects, outcome, is_protected, None
