"""Operator requests of a migration from Consul."""

from __future__ import annotations

from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.migration.api import MigrationPlan, MigrationStatus
from lictor.registry.model.migration.cutover import CutoverOptions
from lictor.registry.model.migration.forwarding import ForwardedRequest, ForwardedResponse
from lictor.registry.model.migration.record import ConsulAccess

from .base import OperatorRequest


class StartMigration(OperatorRequest, frozen=True, tag="StartMigration"):
    """Check both clusters, and start a migration from Consul or replace its credentials."""

    result = MigrationPlan

    consul: ConsulAccess
    accept_loss: bool = False
    resync: bool = False
    dry_run: bool = False
    origin: Origin = SERVER
    max_stale: float = 0.0
    """Seconds; 0 keeps the stored bound, or takes the default."""


class RecoverMigration(OperatorRequest, frozen=True, tag="RecoverMigration"):
    """Replace the migration's revoked token with that of ``consul``. Result: ``None`` if denied."""

    result = MigrationPlan | None

    consul: ConsulAccess
    resync: bool = False
    origin: Origin = SERVER


class ReadMigration(OperatorRequest, frozen=True, tag="ReadMigration"):
    """Read how far the migration from Consul is."""

    result = MigrationStatus

    compare: bool = False


class FinishMigration(OperatorRequest, frozen=True, tag="FinishMigration"):
    """Begin to take over Consul's keys and sessions."""

    result = MigrationStatus

    options: CutoverOptions
    origin: Origin = SERVER


class AbortMigration(OperatorRequest, frozen=True, tag="AbortMigration"):
    """Begin to end the migration, and leave everything with Consul."""

    result = MigrationStatus

    force: bool = False
    abandon: bool = False
    origin: Origin = SERVER


class ForwardToConsul(OperatorRequest, frozen=True, tag="ForwardToConsul"):
    """Send a request to Consul with the caller's token. ``None`` if Consul is not the owner."""

    result = ForwardedResponse | None

    request: ForwardedRequest
