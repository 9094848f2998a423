"""Applies committed log entries to the state store. Pure and deterministic."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

import structlog

from lictor.registry.errors import RegistryError
from lictor.registry.model import commands
from lictor.registry.state import (
    acl_replication,
    auth_methods,
    autopilot,
    ca,
    catalog,
    config_entries,
    coordinates,
    flows,
    intentions,
    kv,
    policies,
    prepared_queries,
    restore,
    rollback,
    sessions,
    tokens,
    txn,
    virtual_ips,
)
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.table import Topic
from lictor.registry.state.weights import WEIGHTS

from .audit import audit, record_events

log = structlog.get_logger("registry")

APPLY: Final[dict[type[commands.Command], Callable[[Transaction, Any], object]]] = {
    commands.RegisterEntity: catalog.register,
    commands.DeregisterEntity: catalog.deregister,
    commands.SetKey: kv.set_key,
    commands.CompareAndSetKey: kv.compare_and_set,
    commands.LockKey: kv.lock_key,
    commands.UnlockKey: kv.unlock_key,
    commands.DeleteKey: kv.delete_key,
    commands.CompareAndDeleteKey: kv.compare_and_delete,
    commands.DeleteTree: kv.delete_tree,
    commands.DeleteKeys: kv.delete_keys,
    commands.CreateSession: sessions.create,
    commands.DestroySession: sessions.destroy,
    commands.SetIntention: intentions.set_intention,
    commands.DeleteIntention: intentions.delete_intention,
    commands.ReplaceIntention: intentions.replace_intention,
    commands.ApplyOperations: txn.apply_operations,
    commands.SetQuery: prepared_queries.set_query,
    commands.DeleteQuery: prepared_queries.delete_query,
    commands.UpdateCoordinates: coordinates.update,
    commands.RecordFlows: flows.record,
    commands.SetAutopilot: autopilot.set_autopilot,
    commands.SetManualVirtualIPs: virtual_ips.set_manual,
    commands.SetRetention: rollback.set_retention,
    commands.RollBackKeys: rollback.roll_back,
    commands.PurgeHistory: rollback.purge,
    commands.RecordAudit: record_events,
    commands.BeginRestore: restore.begin,
    commands.StageRestore: restore.stage,
    commands.CompleteRestore: restore.complete,
    commands.AbandonRestore: restore.abandon,
    commands.SetConfigEntry: config_entries.set_entry,
    commands.DeleteConfigEntry: config_entries.delete_entry,
    commands.SetServiceIntentions: config_entries.set_intentions,
    commands.TakeSerial: ca.take_serial,
    commands.SetAuthority: ca.set_authority,
    commands.PruneRoot: ca.forget_root,
    commands.InitializeACL: tokens.found,
    commands.BootstrapACL: tokens.bootstrap,
    commands.SetToken: tokens.set_token,
    commands.DeleteToken: tokens.delete_token,
    commands.ExpireTokens: tokens.expire,
    commands.SetPolicy: policies.set_policy,
    commands.DeletePolicy: policies.delete_policy,
    commands.SetRole: policies.set_role,
    commands.DeleteRole: policies.delete_role,
    commands.CopyPolicies: acl_replication.copy_policies,
    commands.CopyRoles: acl_replication.copy_roles,
    commands.CopyTokens: acl_replication.copy_tokens,
    commands.SetAuthMethod: auth_methods.set_method,
    commands.DeleteAuthMethod: auth_methods.delete_method,
    commands.SetBindingRule: auth_methods.set_rule,
    commands.DeleteBindingRule: auth_methods.delete_rule,
}
"""One row per command; ``tests/registry/fsm/test_apply.py`` proves that none is missing."""


def apply(
    state: State, entries: Iterable[tuple[int, bytes]], *, limit: int | None = None
) -> tuple[list[object], set[Topic]]:
    """Apply committed entries, given as (index, bytes) in ascending order.

    Returns one result per entry and the topics touched. A refused command changes nothing and its
    result is the error. The same holds for an unexpected exception: it occurs on every server, and
    must not crash them one after another.

    With a ``limit``, stops before the entry that would touch more records than that.

    Raises:
        msgspec.DecodeError: a newer server wrote an unknown command. The process must stop,
            because skipping it would make the state diverge.
        MemoryError: the process must stop for the same reason.
    """
    results, topics = apply_in_order(state, entries, limit=limit)
    return results, set(topics)


def apply_in_order(
    state: State, entries: Iterable[tuple[int, bytes]], *, limit: int | None = None
) -> tuple[list[object], list[Topic]]:
    """As :func:`apply`, with the topics in the order of the changes, repeats included."""
    tx = Transaction(state)
    results: list[object] = []
    for index, data in entries:
        entry = commands.decode(data)
        command = entry.command
        if limit is not None and (weigh := WEIGHTS.get(type(command))) is not None:
            limit -= weigh(state, command)
            if limit < 0:
                break
        tx.begin(index, entry.time)
        try:
            results.append(APPLY[type(command)](tx, command))
        except RegistryError as error:
            tx.rollback()
            results.append(error)
        except MemoryError:
            raise  # other servers may have had enough memory
        except Exception as error:
            tx.rollback()
            log.exception(
                "fsm failed to apply command", index=tx.index, command=type(command).__name__
            )
            results.append(RegistryError(f"internal error: {error}"))
        if state.retention.max_bytes:
            tx.record_history(entry.origin.accessor)
        if state.retention.audit_max_bytes:
            audit(tx, entry, refused=isinstance(results[-1], RegistryError))
            state.audit.evict(state.retention, state.time)
    return results, tx.commit()
