"""Writes the records that a migration replicates from Consul. The leader has validated them."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from lictor.registry.model.commands.migration import ApplyConsulChanges
from lictor.registry.model.migration.record import ACTIVE
from lictor.registry.model.replication import ConsulChanges, Stream
from lictor.registry.state.commands.federation.replication import (
    discard_parts,
    staged_content,
    write_changes,
)
from lictor.registry.state.commands.seeds import record_revocation
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import Transaction
from lictor.registry.state.table import Table

from .lifecycle import require_phase

STAGED_AS: Final[Stream] = "acl"
"""The stream whose staging area is used. A migrating cluster is not federated, so it is free."""

_PLAIN_TABLES: Final = (
    "policies",
    "roles",
    "tokens",
    "auth_methods",
    "binding_rules",
    "queries",
    "ca_roots",
    "ca_signers",
    "ca_config",
    "ca_trust",
)


@command(
    acl=management, growth=None, consul_owns=None, timing=None, weight=lambda _, write: write.weight
)
def apply_consul_changes(tx: Transaction, write: ApplyConsulChanges) -> bool:
    """Write and delete the records; return whether any has changed.

    Raises:
        Refused: the migration no longer follows Consul, or a staged part is missing.
    """
    state = tx.state
    require_phase(state, write.id, *ACTIVE)
    staged = staged_content(state, STAGED_AS, write.attempt, write.parts)
    changes = msgspec.msgpack.decode(staged + write.content, type=ConsulChanges)
    write_changes(tx, "mesh", changes)
    for name in _PLAIN_TABLES:
        table: Table[Any] = getattr(state, name)
        for key in (key for of, key in changes.deleted if of == name):
            old = tx.delete(table, key)
            if old is not None and table is state.tokens:
                record_revocation(tx, old)
        for record in getattr(changes, name):
            tx.put(table, record)
    if write.parts:
        discard_parts(tx, STAGED_AS)
    return tx.has_changed
