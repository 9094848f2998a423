"""Applies committed log entries to the state store. Pure and deterministic."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Final, get_args

import structlog

from lictor.error_codes import ErrorCode
from lictor.registry.errors import RegistryError
from lictor.registry.model.commands import log_entry
from lictor.registry.model.format_version import NewerFormat
from lictor.registry.state.consul_owned import refuse_owned
from lictor.registry.state.declarations import COMMANDS
from lictor.registry.state.history import audit_log
from lictor.registry.state.history import changes as history
from lictor.registry.state.history.applied import Applied
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.table import Topic
from lictor.runtime.imports import import_submodules

from .audit import describe

log = structlog.get_logger("registry")

HISTORY_STEP: Final = 8_192
"""Changes that the history goes through to make room, for each batch on the event loop."""

import_submodules("lictor.registry.state.commands")

if _undeclared := set(get_args(log_entry.AnyCommand)) ^ COMMANDS.keys():
    raise TypeError(f"{_undeclared} must be in AnyCommand, and have a handler with @command")


def apply(
    state: State, entries: Iterable[tuple[int, bytes]], *, limit: int | None = None
) -> tuple[list[object], set[Topic]]:
    """Apply committed entries, given as (index, bytes) in ascending order.

    Returns one result per entry and the topics touched. A refused command changes nothing and its
    result is the error. The same holds for an unexpected exception: it occurs on every server, and
    must not crash them one after another.

    With a ``limit``, stops before the entry that would touch more records than that, and may
    leave a part of the history's work to later calls. It also stops after a restore, so that
    listeners see the restored state without later writes.

    Raises:
        msgspec.DecodeError: a newer server wrote an unknown command. The process must stop,
            because skipping it would make the state diverge.
        NewerFormat, MemoryError: the process must stop for the same reason.
    """
    results, topics = apply_in_order(state, entries, limit=limit)
    return results, set(topics)


def apply_in_order(
    state: State, entries: Iterable[tuple[int, bytes]], *, limit: int | None = None
) -> tuple[list[object], list[Topic]]:
    """As :func:`apply`, with the topics in the order of the changes, repeats included."""
    tx = Transaction(state)
    results: list[object] = []
    unrecorded: list[Applied] = []
    step = inf if limit is None else HISTORY_STEP
    restored_at = state.restored_at
    for index, data in entries:
        entry = log_entry.decode(data)
        command = entry.command
        declared = COMMANDS[type(command)]
        if not declared.tables_only:
            _record(tx, unrecorded, step)
            unrecorded = []
        if limit is not None and declared.weight is not None:
            limit -= declared.weight(state, command)
            if limit < 0:
                break
        tx.begin(index, entry.time)
        tx.origin = entry.origin
        try:
            if state.migration.rows:
                refuse_owned(state, command)
            result = declared.apply(tx, command)
        except RegistryError as error:
            tx.rollback()
            result = error.detached()
        except MemoryError, NewerFormat:
            raise  # other servers may have applied it
        except Exception as error:
            tx.rollback()
            log.exception(
                "fsm failed to apply command", index=tx.index, command=type(command).__name__
            )
            result = RegistryError(f"internal error: {error}", code=ErrorCode.INTERNAL)
        results.append(result)
        refused = isinstance(result, RegistryError)
        unrecorded.append(Applied(tx.index, state.time, entry, tx.changes, refused))
        if limit is not None and state.restored_at != restored_at:
            break
    _record(tx, unrecorded, step)
    return results, tx.commit()


def _record(tx: Transaction, batch: list[Applied], step: float) -> None:
    """Add ``batch`` to the history and to the audit log, and evict what exceeds their limits."""
    if not batch:
        return
    state = tx.state
    retention = state.retention
    if retention.max_bytes:
        state.backlog.work.append(state.partial_history.record(batch, retention, state.time))
        if state.backlog.advance(step):
            tx.touch(history.TOPIC)
    if retention.audit_max_bytes:
        if retention.fair:
            state.audit.protect()
        protecting = bool(state.audit.protected_hash)
        if actions := describe(batch, state, protecting=protecting):
            state.audit.record(actions, retention)
            tx.touch(audit_log.TOPIC)
        state.audit.evict(retention, state.time)
