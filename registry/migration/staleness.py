"""The leader's clock for the age of the copied ACLs and mesh records.

It writes only when replication falls behind, when the bound runs out, and when it has caught up.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import structlog

from lictor.raft.errors import RaftError
from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.errors import RegistryError
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.migration import SetMigrationStale
from lictor.registry.model.migration.record import ACTIVE, Migration
from lictor.registry.rpc.protocol import Write
from lictor.registry.server.server import Server
from lictor.registry.state.commands.migration.lifecycle import migration_of
from lictor.runtime.interfaces import Clock

if TYPE_CHECKING:
    from .driver import Leadership

log = structlog.get_logger("migration")

INTERVAL: Final = 0.5
OVERDUE: Final = 120.0
"""Seconds without a good round that count as a failure. An idle stream has one every 30."""


def next_write(
    migration: Migration, *, age: float, is_confirmed: bool, is_failing: bool, time: int
) -> SetMigrationStale | None:
    """What to record at the log time ``time``.

    ``age`` is in seconds since the last good round if ``is_confirmed``, or else since the election.
    """
    if is_failing or age > OVERDUE or migration.halted or migration.phase not in ACTIVE:
        since = migration.stale_since or time - int(age * NANOSECONDS)
    else:
        since = 0 if is_confirmed else migration.stale_since
    if since == migration.stale_since and migration.is_overdue(time) == migration.closed:
        return None
    return SetMigrationStale(migration.id, since)


async def run_clock(
    server: Server, clock: Clock, leadership: Callable[[], Leadership | None]
) -> None:
    """Keep the record current until cancelled, at the end of this term or of this migration."""
    current_at, logged = clock.now(), (0, False)
    while migration := migration_of(server.machine.state):
        parts, time = leadership(), server.next_log_time()
        if logged != (logged := (migration.closes_at, migration.closed)):
            _log(migration, time)
        confirmed_at = parts.replicator.confirmed_at if parts else None
        current_at = current_at if confirmed_at is None else confirmed_at
        if write := next_write(
            migration,
            age=clock.now() - current_at,
            is_confirmed=confirmed_at is not None,
            is_failing=parts is not None and parts.replicator.is_failing,
            time=time,
        ):
            try:
                await server.execute_here(Write(write, SERVER))
            except (RegistryError, RaftError) as error:
                log.warning("age of consul's records not stored", error=str(error))
        await clock.sleep(INTERVAL)


def _log(migration: Migration, time: int) -> None:
    if migration.closed:
        log.error("migration failed closed", max_stale=migration.max_stale)
    elif migration.stale_since:
        left = max(migration.closes_at - time, 0) // NANOSECONDS
        log.warning("replication from consul fell behind", fails_closed_in=left)
    else:
        log.info("replication from consul caught up")
