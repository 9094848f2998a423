"""A server's entry to the package: it loads the rest when a migration or a request needs it."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

import structlog
from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.plurals import counted
from lictor.raft.errors import NotLeader
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.config import AgentConfig
from lictor.registry.errors import NoLeader, Refused
from lictor.registry.membership.pool import Pool
from lictor.registry.model.migration.api import MigrationPlan, MigrationStatus
from lictor.registry.model.migration.forwarding import ForwardedResponse
from lictor.registry.model.migration.record import ACTIVE, ConsulAccess, Migration
from lictor.registry.model.operator.migration import (
    AbortMigration,
    FinishMigration,
    ForwardToConsul,
    ReadMigration,
    RecoverMigration,
    StartMigration,
)
from lictor.registry.queries.suspension import is_migration_operator
from lictor.registry.server.operations.declarations import Sender, ignores_token, operation
from lictor.registry.server.server import Server
from lictor.registry.state.commands.migration.lifecycle import migration_of
from lictor.registry.state.consul_owned import refusal
from lictor.registry.state.permissions.check import PermissionCheck, management
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import TaskSet, cancel_and_wait

if TYPE_CHECKING:
    from .driver import Driver, Leadership

log = structlog.get_logger("migration")

MAX_RECOVERIES: Final = 4
"""Unknown tokens that Consul is asked about at a time. Any further one is denied."""


def _may_steer(acl: PermissionCheck, request: object) -> None:
    """Require ``acl:write``, or what a closed migration has left of it."""
    if not is_migration_operator(acl.authorizer):
        management(acl, request)


def _may_read(acl: PermissionCheck, request: ReadMigration) -> None:
    acl.require("operator", "", "read")
    if request.compare:
        _may_steer(acl, request)


def _visible_status(authorizer: Authorizer, status: MigrationStatus) -> MigrationStatus:
    """A problem can name any record."""
    if authorizer.allows("acl", "", "write") or is_migration_operator(authorizer):
        return status
    parts = (
        replace(part, problems=(f"{counted(len(part.problems), 'problem')}, shown with acl:write",))
        if part.problems
        else part
        for part in status.parts
    )
    return replace(status, parts=tuple(parts), finish_failure=(), late_uses=(), incomplete_swaps=())


class MigrationEndpoint:
    """Has a driver while a migration runs, and serves the operator requests about it."""

    def __init__(self, config: AgentConfig, runtime: Runtime, server: Server, lan: Pool) -> None:
        self._config = config
        self._runtime = runtime
        self._server = server
        self._lan = lan
        self.driver: Driver | None = None
        self._starting = asyncio.Lock()
        self._confirming = asyncio.Semaphore(MAX_RECOVERIES)
        self._closing = TaskSet()
        self._is_closed = False
        self._stale_clock: asyncio.Task[None] | None = None
        self._timed_id = ""

    def start(self) -> None:
        """Follow the record and the leadership. Gossip has started."""
        self._server.operations.register(self)
        self._server.leader.on_migration = self._update
        self._server.raft.on_leadership(lambda _: self._update())
        self._update()

    async def close(self) -> None:
        """Stop the driver."""
        self._is_closed = True
        self._update()
        for task in list(self._closing):
            await task

    @operation(acl=_may_steer, at="leader")
    async def start_migration(self, request: StartMigration, sender: Sender) -> MigrationPlan:
        """Plan, start or resume a migration. One at a time, as each may hold a whole snapshot."""
        from .start.starter import Starter, target_of

        await self._refuse_revoked(sender, request.consul)
        origin = replace(request.origin, accessor=sender.accessor or "")
        async with self._starting:
            target = target_of(self._config, self._server, self._lan)
            starter = Starter(self._runtime, self._server, target, request, origin)
            plan = await starter.run()
            is_active = self.driver is not None and self.driver.context.migration.phase in ACTIVE
            needs_losses = plan.resumed and (request.accept_loss or request.dry_run)
            if is_active and needs_losses and not plan.refusals:
                return await starter.with_new_losses(plan, self._require_leadership().replicator)
            return plan

    @operation(acl=ignores_token, at="leader")
    async def recover(self, request: RecoverMigration, sender: Sender) -> MigrationPlan | None:
        """Replace a revoked token with the sender's, which Consul authorizes."""
        token = request.consul.token
        if self.driver is None or not token or token != sender.secret or self._confirming.locked():
            return None
        from .start.recovery import confirmed_accessor
        from .start.starter import Starter, target_of

        access = replace(self.driver.context.migration.consul, token=token)
        async with self._confirming:
            accessor = await confirmed_accessor(self.driver.context, access)
        if accessor is None:
            return None
        start = StartMigration(access, resync=request.resync)
        origin = replace(request.origin, accessor=accessor)
        async with self._starting:
            current = self._require_driver().context.migration
            if replace(current.consul, token=token) != access:  # replaced meanwhile
                return None
            target = target_of(self._config, self._server, self._lan)
            plan = await Starter(self._runtime, self._server, target, start, origin).run()
        if not plan.refusals:
            await self._require_driver().catch_up("acl", ())
        return plan

    @operation(acl=_may_read, at="leader", filters=_visible_status)
    async def read_migration(self, request: ReadMigration, _: Sender) -> MigrationStatus:
        """The status. The doctor asks every cluster for it."""
        migration = migration_of(self._server.machine.state)
        if migration is None:
            return MigrationStatus()
        from .status import status_of

        return await status_of(migration, self.driver, compare=request.compare)

    @operation(acl=management, at="leader")
    async def finish_migration(self, request: FinishMigration, sender: Sender) -> MigrationStatus:
        """Begin the cutover, unless it has begun or is done."""
        migration = migration_of(self._server.machine.state)
        if migration is None or migration.phase != "finished":
            await self._refuse_revoked(sender)
            origin = replace(request.origin, accessor=sender.accessor or "")
            await self._require_leadership().cutover.begin(request.options, origin)
        return await self.read_migration(ReadMigration(), sender)

    @operation(acl=_may_steer, at="leader")
    async def abort_migration(self, request: AbortMigration, sender: Sender) -> MigrationStatus:
        """Begin the abort, unless it is done."""
        from .abort import begin_abort

        await self._refuse_revoked(sender)
        migration = migration_of(self._server.machine.state)
        if migration is not None and migration.phase == "finished":
            reason = "the migration has finished: Consul no longer has the current keys"
            raise Refused(reason, code=ErrorCode.CONFLICT)
        if migration is None or migration.phase != "aborted":
            origin = replace(request.origin, accessor=sender.accessor or "")
            await begin_abort(self._require_driver().context, request, origin)
        return await self.read_migration(ReadMigration(), sender)

    async def _refuse_revoked(self, sender: Sender, offered: ConsulAccess | None = None) -> None:
        if self.driver is not None and sender.secret:
            from .operators import refuse_revoked

            await refuse_revoked(self.driver.context, sender.secret, offered)

    def _update_stale_clock(self, migration: Migration | None) -> None:
        """It outlasts the driver, because an aborted cluster still has its copies."""
        leads = self._server.raft.is_leader and not self._is_closed
        wanted = migration.id if leads and migration and migration.consul_owns else ""
        if wanted == self._timed_id:
            return
        self._closing.start(cancel_and_wait(self._stale_clock))
        self._timed_id, self._stale_clock = wanted, None
        if wanted:
            from .staleness import run_clock

            self._stale_clock = asyncio.create_task(
                run_clock(
                    self._server,
                    self._runtime.clock,
                    lambda: self.driver.leadership if self.driver else None,
                )
            )

    def _update(self) -> None:
        migration = migration_of(self._server.machine.state)
        self._update_stale_clock(migration)
        if migration is not None and (migration.has_ended or self._is_closed):
            migration = None
        if self.driver and (migration is None or migration.id != self.driver.context.id):
            self._closing.start(self.driver.close())
            self.driver = self._server.lock_check = self._server.evaluator.new_tokens = None
        if migration is None:
            return
        if self.driver is None:
            from .context import Context
            from .driver import Driver
            from .new_tokens import NewConsulTokens

            context = Context(self._config, self._runtime, self._server, self._lan, migration)
            self.driver = Driver(context)
            self._server.evaluator.new_tokens = NewConsulTokens(context, self.driver.forwarder)
        self.driver.update()
        if migration.phase == "finished" and self._server.lock_check is None:
            from .cutover.unlisted_delays import UnlistedDelays

            self._server.lock_check = UnlistedDelays(self.driver.context)

    @operation(acl=ignores_token, at=lambda order: "leader" if order.request.is_write else "any")
    async def forward(self, order: ForwardToConsul, sender: Sender) -> ForwardedResponse | None:
        """Send a request to Consul, which authorizes it."""
        if self.driver is not None:
            response = await self.driver.forwarder.forward(order.request, sender.secret)
            if response is not None:
                return response
        state = self._server.machine.state
        migration = migration_of(state)
        if migration is None or not migration.consul_owns:
            return None
        if migration.has_ended:
            raise refusal(state, "these records")
        raise NoLeader("this server is shutting down")

    def _require_driver(self) -> Driver:
        if self.driver is None:
            raise Refused("no migration from Consul is running", code=ErrorCode.CONFLICT)
        return self.driver

    def _require_leadership(self) -> Leadership:
        leadership = self._require_driver().leadership
        if leadership is None:
            raise NotLeader(self._server.raft.leader_id)
        return leadership
