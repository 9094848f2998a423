"""Begins the abort of a migration. The driver then removes Lictor's records from Consul."""

from __future__ import annotations

from collections.abc import Iterator

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.migration import SetMigrationPhase
from lictor.registry.model.migration.record import ACTIVE
from lictor.registry.model.operator.migration import AbortMigration
from lictor.registry.state.commands.migration.restore import external_nodes

from .context import Context
from .hosts import hosts_of
from .start.preflight import named


async def begin_abort(context: Context, request: AbortMigration, origin: Origin) -> None:
    """Raises ``Refused`` while nodes depend on the mirror, or if the finish came first."""
    is_checked = context.migration.phase in ACTIVE and not request.force
    if is_checked and (objections := " ".join(_objections(context))):
        raise Refused(f"{objections} To abort anyway, add -force.", code=ErrorCode.CONFLICT)
    await context.write(SetMigrationPhase(context.id, "aborting"), origin)
    if request.abandon:
        await context.write(SetMigrationPhase(context.id, "aborted"), origin)


def _objections(context: Context) -> Iterator[str]:
    if moved := [it.name for it in hosts_of(context.members()) if it.alive and not it.server]:
        yield (
            "These hosts run Lictor's agent, and would lose their locks and vanish from Consul: "
            f"{named(moved)}. Swap them back first."
        )
    if external := external_nodes(context.state):
        yield (
            "These external nodes were registered in Lictor, and would vanish from Consul: "
            f"{named(external)}. Deregister them there, and register them in Consul."
        )
