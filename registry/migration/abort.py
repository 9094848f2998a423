"""Begins the abort of a migration. The driver then removes Lictor's records from Consul."""

from __future__ import annotations

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model.commands import Origin, SetMigrationPhase
from lictor.registry.model.migration.record import ACTIVE
from lictor.registry.model.operator import AbortMigration

from .context import Context
from .hosts import hosts_of
from .start.preflight import named


async def begin_abort(context: Context, request: AbortMigration, origin: Origin) -> None:
    """Raises ``Refused`` while hosts depend on the mirror, or if the finish came first."""
    moved = [host.name for host in hosts_of(context.members()) if host.alive and not host.server]
    if moved and context.migration.phase in ACTIVE and not request.force:
        raise Refused(
            f"these hosts run Lictor's agent, and would lose their locks and vanish from Consul: "
            f"{named(moved)}. Swap them back first, or add -force",
            code=ErrorCode.CONFLICT,
        )
    await context.write(SetMigrationPhase(context.id, "aborting"), origin)
    if request.abandon:
        await context.write(SetMigrationPhase(context.id, "aborted"), origin)
