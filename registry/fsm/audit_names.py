"""Which objects the audit record of an applied command names.

Every server must write the same lines, so a name never changes for a released command.
"""

from __future__ import annotations

from collections import Counter

from lictor.registry.limits.budget import metered
from lictor.registry.model.audit import MAX_OBJECTS, MAX_TEXT, record_name
from lictor.registry.model.commands.base import Command
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.state.history.applied import Change


def objects(write: Command, changes: list[Change]) -> list[str]:
    """The records that ``write`` changed, or else its targets. Nothing is left out unmarked."""
    if type(write) is ApplyOperations:
        steps = write.operations
        keys = {
            f"kv/{step.key}": None
            for step in steps
            if type(step) is KeyOperation and step.verb == "set" and len(step.key) < MAX_TEXT
        }
        if len(keys) == len(steps):  # the usual case, quickly
            return list(keys)
        is_of_keys = set(map(type, steps)) == {KeyOperation}
        return _with_changes(write.audit_names(), [] if is_of_keys else _cascades(changes))
    if not changes:
        return write.audit_names()
    if len(changes) == 1:
        return [record_name(changes[0][0].name, changes[0][1])]
    return _with_changes([] if len(changes) <= MAX_OBJECTS else write.audit_names()[:1], changes)


def _cascades(changes: list[Change]) -> list[Change]:
    """The changes of a transaction that may lack an operation. A key's does if its session ends."""
    return [
        change
        for change in metered(changes)
        if change[0].name != "kv" or (change[2] is not None and change[2].session)
    ]


def _with_changes(names: list[str], changes: list[Change]) -> list[str]:
    """``names``, as many of ``changes`` as fit, and for each table the number of the others."""
    if not changes:
        return names
    shown, others = dict.fromkeys(names), Counter[str]()
    for table, key in metered(dict.fromkeys((each[0].name, each[1]) for each in metered(changes))):
        if (name := record_name(table, key)) in shown or len(shown) < MAX_OBJECTS:
            shown[name] = None
        else:
            others[table] += 1
    return [*shown, *(f"{table}/* (+{count} more)" for table, count in others.items())]
