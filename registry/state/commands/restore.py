"""Snapshot restore: the new state is staged in parts, then swapped in atomically.

The parts are log commands, so every server has all of them when it applies the final swap.
"""

from __future__ import annotations

from lictor.registry.errors import Refused
from lictor.registry.model.commands.cluster import (
    AbandonRestore,
    BeginRestore,
    CompleteRestore,
    StageRestore,
)
from lictor.registry.state.commands.federation.promotion import keep_promotion
from lictor.registry.state.declarations import Audit, command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import Staged, Transaction

from .acl.restore import keep_revocations
from .hosts.rebuild import recover_hosts
from .hosts.restore import keep_membership
from .mesh.wildcards import keep_narrow_wildcards
from .migration.restore import keep_migration


@command(acl=management, growth=None, consul_owns=None, timing=None, audit=None)
def begin(tx: Transaction, command: BeginRestore) -> bool:
    """Begin a restore, discarding any that is in progress."""
    tx.state.stage(command.id)
    return True


@command(acl=management, growth=None, consul_owns=None, timing=None, audit=None)
def stage(tx: Transaction, command: StageRestore) -> bool:
    """Stage one part.

    Raises:
        Refused: the part is out of order, or cannot be decoded; the latter ends the restore.
    """
    staged = _staged_restore(tx, command.id, command.part)
    try:
        staged.loader.feed(command.frames)
    except ValueError as error:
        tx.state.staged = None
        raise Refused(f"the snapshot was not restored: {error}") from error
    staged.parts += 1
    return True


@command(
    acl=management, growth=None, consul_owns=None, timing=None, audit=Audit(without_records=True)
)
def complete(tx: Transaction, command: CompleteRestore) -> bool:
    """Swap in the staged state.

    Raises:
        Refused: parts are missing, a migration from Consul forbids it, no token would manage ACLs,
            or the snapshot's cluster had given up these servers' keys. The state is unchanged.
    """
    staged = _staged_restore(tx, command.id, command.parts)
    tx.state.staged = None
    try:
        restored = staged.loader.finish()
    except ValueError as error:
        raise Refused(f"the snapshot was not restored: {error}") from error
    keep_migration(tx.state, restored, time=tx.time)
    keep_promotion(tx.state, restored)
    keep_narrow_wildcards(tx.state, restored)
    if command.requested_by:
        keep_revocations(tx.state, restored, command)
    if command.recovers_hosts:
        recover_hosts(tx, restored)
    else:
        keep_membership(tx.state, restored)
    restored.cluster_format = tx.state.cluster_format  # it describes the log, which stays
    tx.state.replace(restored, index=tx.index)
    return True


@command(acl=management, growth=None, consul_owns=None, timing=None)
def abandon(tx: Transaction, command: AbandonRestore) -> bool:
    """Discard the staged parts of a restore."""
    staged = tx.state.staged
    if staged is not None and command.id in {"", staged.id}:
        tx.state.staged = None
    return True


def _staged_restore(tx: Transaction, id_: str, parts: int) -> Staged:
    staged = tx.state.staged
    if staged is None or staged.id != id_:
        raise Refused("the snapshot was not restored: another restore began")
    if staged.parts != parts:
        raise Refused("the snapshot was not restored: a part is missing")
    return staged
