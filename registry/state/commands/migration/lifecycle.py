"""The phases of a migration. Its record arrives with the imported snapshot."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from lictor.registry.errors import Refused
from lictor.registry.model.commands.migration import (
    HaltMigration,
    SetMigrationAccess,
    SetMigrationPhase,
    SetMigrationStale,
)
from lictor.registry.model.migration.record import ACTIVE, ConsulAccess, Migration, Phase
from lictor.registry.state.consul_owned import CLOSURE
from lictor.registry.state.declarations import command
from lictor.registry.state.permissions.check import management
from lictor.registry.state.store import ONLY, State, Transaction

_PREVIOUS: Final[dict[Phase, tuple[Phase, ...]]] = {
    "starting": (),
    "mirroring": ("starting",),
    "finishing": (),  # the cutover has commands of its own
    "finished": (),
    "aborting": ACTIVE,
    "aborted": ("aborting",),
}


def migration_of(state: State) -> Migration | None:
    """The current or the last migration."""
    return state.migration.rows.get(ONLY)


def require_phase(state: State, id_: str, *phases: Phase) -> Migration:
    """The migration ``id_``; raises ``Refused`` unless it is in one of ``phases``."""
    migration = migration_of(state)
    if migration is None or migration.id != id_:
        raise Refused("this migration from Consul is not the current one")
    if migration.phase not in phases:
        raise Refused(f'not possible while the migration from Consul is "{migration.phase}"')
    return migration


def enter_phase(tx: Transaction, migration: Migration, phase: Phase) -> None:
    """Store ``migration`` in ``phase``. The caller has checked that it may enter it."""
    _store(tx, replace(migration, phase=phase, phase_since=tx.time))


def _store(tx: Transaction, migration: Migration) -> None:
    """Store ``migration``, closed if its bound has run out. A finished one has no copies."""
    if not migration.consul_owns:
        migration = replace(migration, stale_since=0)
    if (closed := migration.is_overdue(tx.state.time)) != migration.closed:
        migration = replace(migration, closed=closed, closure_index=tx.index)
        tx.touch(CLOSURE)
    tx.put(tx.state.migration, migration)


@command(acl=management, growth=None, consul_owns=None, timing=None)
def set_phase(tx: Transaction, write: SetMigrationPhase) -> bool:
    """Enter the next phase, and return whether it is new. Raises ``Refused``."""
    migration = require_phase(tx.state, write.id, write.phase, *_PREVIOUS[write.phase])
    if migration.phase == write.phase:
        return False
    if write.phase == "aborted":
        migration = replace(migration, consul=ConsulAccess(), halted="")
    enter_phase(tx, migration, write.phase)
    return True


@command(acl=management, growth=None, consul_owns=None, timing=None)
def set_access(tx: Transaction, write: SetMigrationAccess) -> bool:
    """Replace the credentials, or erase those of a finished migration. Raises ``Refused``."""
    phases: tuple[Phase, ...] = (*ACTIVE, "aborting") if write.consul.addresses else ("finished",)
    migration = require_phase(tx.state, write.id, *phases)
    if write.accepted_losses:
        known = sorted({*migration.known_losses, *write.accepted_losses})
        migration = replace(migration, known_losses=tuple(known))
    if write.fingerprint is not None:
        accepted = migration.accepted + 1
        migration = replace(migration, fingerprint=write.fingerprint, accepted=accepted, halted="")
        if migration.phase == "mirroring":  # Consul may lack all copies
            migration = replace(migration, phase="starting", phase_since=tx.time)
    max_stale = write.max_stale or migration.max_stale
    _store(tx, replace(migration, consul=write.consul, max_stale=max_stale))
    return True


@command(acl=management, growth=None, consul_owns=None, timing=None)
def halt(tx: Transaction, write: HaltMigration) -> bool:
    """Record why nothing more is copied. Raises ``Refused`` in a wrong phase."""
    migration = require_phase(tx.state, write.id, *ACTIVE)
    if migration.accepted != write.accepted:
        return False
    tx.put(tx.state.migration, replace(migration, halted=write.reason))
    return True


@command(acl=management, growth=None, consul_owns=None, timing=None)
def set_stale(tx: Transaction, write: SetMigrationStale) -> bool:
    """Record the age of the copies. Raises ``Refused`` after the finish."""
    migration = require_phase(tx.state, write.id, *ACTIVE, "aborting", "aborted")
    since = write.since and (migration.stale_since or write.since)  # a new leader may not know it
    _store(tx, replace(migration, stale_since=since))
    return True
