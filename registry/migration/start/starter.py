"""Plans, starts or resumes a migration, at the leader."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import closing
from itertools import chain
from typing import Final

import structlog
from msgspec.structs import replace

from lictor.registry.config import AgentConfig
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.membership.keyring import encode_key
from lictor.registry.membership.pool import Pool
from lictor.registry.migration.consul import ConsulClient, ConsulRefused, ConsulUnreachable
from lictor.registry.migration.continuity import break_between, read_fingerprint
from lictor.registry.migration.hosts import hosts_of
from lictor.registry.migration.replication.losses import accepted_by_import, digests
from lictor.registry.migration.replication.replicator import Replicator
from lictor.registry.migration.workloads import locks_in, read_locks, with_workloads
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.migration import SetMigrationAccess
from lictor.registry.model.migration.api import MigrationPlan
from lictor.registry.model.migration.record import (
    DEFAULT_MAX_STALE,
    Fingerprint,
    Migration,
)
from lictor.registry.model.operator.migration import StartMigration
from lictor.registry.server.server import Server
from lictor.registry.snapshots.consul.differences import differences
from lictor.registry.snapshots.losses import Loss, line, report_of
from lictor.registry.snapshots.restore import MAX_LOGGED_LOSSES, log_losses
from lictor.registry.state.commands.migration.lifecycle import migration_of
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Runtime, uuid4

from . import preflight
from .initial_state import fetch_state, import_state
from .survey import Survey, normalized, survey

log = structlog.get_logger("migration")

FINISHED: Final = "this cluster has finished a migration, and another would overwrite its data"
_COUNTED: Final = (
    "nodes", "services", "kv", "sessions", "acl-tokens", "intentions", "config-entries", "queries",
)  # fmt: skip


def target_of(config: AgentConfig, server: Server, lan: Pool) -> preflight.Target:
    """The cluster that ``server`` leads."""
    datacenters = {area.datacenter for area in server.known_areas()}
    datacenters.add(server.leader.federation_status().primary_datacenter)
    return preflight.Target(
        config=config,
        hosts=hosts_of(lan.members()),
        other_datacenters=tuple(datacenters - {config.datacenter}),
        quota_bytes=server.quota.max_bytes,
        gossip_keys=frozenset(map(encode_key, lan.own_keys)),
    )


class Starter:
    """One request to plan or to start."""

    def __init__(
        self,
        runtime: Runtime,
        server: Server,
        target: preflight.Target,
        request: StartMigration,
        origin: Origin,
    ) -> None:
        """Raises ``InvalidRequest`` if an address or the token is malformed."""
        self._runtime = runtime
        self._server = server
        self._target = target
        self._request = request
        self._origin = origin
        self._access = normalized(request.consul)

    async def run(self) -> MigrationPlan:
        """The plan. Unless it has refusals or is a dry run, it has been carried out."""
        await self._server.confirm("consistent")
        current = migration_of(self._server.machine.state)
        if current is not None and current.phase == "finished":
            return MigrationPlan(refusals=(FINISHED,))
        try:
            if current is None or current.phase == "aborted":
                return await self._begin()
            return await self._resume(current)
        except ConsulRefused as error:
            advice = (preflight.NEEDS_MANAGEMENT,) if error.status == 403 else ()
            return MigrationPlan(refusals=(str(error), *advice))
        except (Refused, ConsulUnreachable) as error:
            return MigrationPlan(refusals=(str(error),))

    async def _begin(self) -> MigrationPlan:
        found = await survey(self._runtime, self._access)
        own = preflight.target_refusals(self._target, self._server.machine.state)
        gossip = preflight.gossip_refusals(self._target, found)
        plan = _with(self._plan_of(found), refusals=chain(own, gossip))
        if preflight.NEEDS_MANAGEMENT in plan.refusals:
            return plan
        fingerprint = await self._fingerprint(found)  # first, so that it covers the snapshot
        with closing(ConsulClient(self._runtime, self._access)) as consul:
            theirs, losses = await fetch_state(self._runtime, consul)
        plan = await self._with_import(plan, found, theirs, losses)
        if not (plan.refusals or self._request.dry_run):
            known = await self._runtime.offload(lambda _: accepted_by_import(losses, theirs))
            migration = Migration(
                id=uuid4(self._runtime.rng),
                phase="starting",
                consul=self._access,
                fingerprint=fingerprint,
                known_losses=known,
                max_stale=self._request.max_stale or DEFAULT_MAX_STALE,
            )
            await import_state(self._runtime, self._server, theirs, migration, self._origin)
            log_losses(losses)
            log.info("migration from Consul started", version=plan.consul_version)
        return plan

    async def _resume(self, current: Migration) -> MigrationPlan:
        """Replace the credentials or the bound; with ``resync``, also go on after a halt."""
        max_stale = self._request.max_stale
        meets_halt = current.halted and (self._request.resync or not max_stale)
        if self._access == current.consul and not (meets_halt or self._request.dry_run):
            if max_stale:  # Consul may be away
                write = SetMigrationAccess(current.id, self._access, max_stale=max_stale)
                await self._server.write(write, self._origin)
            return MigrationPlan(resumed=True)
        found = await survey(self._runtime, self._access, known=current.consul.addresses)
        plan = replace(self._plan_of(found), resumed=True)
        if plan.refusals:
            return plan
        with closing(ConsulClient(self._runtime, self._access)) as consul:
            locks = await read_locks(self._runtime, consul, found.hosts)
        plan = replace(plan, hosts=with_workloads(found.hosts, self._server.machine.state, locks))
        now = await self._fingerprint(found)
        reason = current.halted or break_between(current.fingerprint or now, now)
        if reason and not self._request.resync:
            advice = "to replace Lictor's copies with what this Consul has, add -resync"
            return _with(plan, refusals=[f"{reason}; {advice}"])
        if not self._request.dry_run:
            write = SetMigrationAccess(
                current.id, self._access, now if reason else None, max_stale=max_stale
            )
            await self._server.write(write, self._origin)
        return plan

    async def with_new_losses(self, plan: MigrationPlan, replicator: Replicator) -> MigrationPlan:
        """``plan`` with the losses since the start. Unless it is a dry run, they are accepted."""
        try:
            new = await replicator.losses()
        except RegistryError as error:
            warning = f"new losses are neither listed nor accepted: {error}"
            return _with(plan, refusals=(), warnings=[warning])
        current = migration_of(self._server.machine.state)
        if new and current is not None and not self._request.dry_run:
            accepted = await self._runtime.offload(lambda _: digests(new))
            write = SetMigrationAccess(current.id, current.consul, accepted_losses=accepted)
            await self._server.write(write, self._origin)
            for loss in new[:MAX_LOGGED_LOSSES]:
                log.warning("migration loss accepted", record=line(loss))
            await replicator.catch_up("acl", "mesh", "queries")
        return replace(plan, losses=tuple(dict.fromkeys(_lines(new))))

    def _plan_of(self, found: Survey) -> MigrationPlan:
        version = next(iter(found.agents.values())).config.version
        return _with(
            MigrationPlan(consul_version=version, hosts=found.hosts),
            refusals=preflight.server_refusals(found, self._target.config),
            warnings=chain(
                preflight.server_warnings(found, self._target.config),
                preflight.certificate_warnings(
                    self._access.cert_pem, now=self._runtime.clock.wall()
                ),
            ),
        )

    async def _fingerprint(self, found: Survey) -> Fingerprint:
        with closing(ConsulClient(self._runtime, self._access)) as consul:
            return await read_fingerprint(consul, has_acls=found.token is not None)

    async def _with_import(
        self, plan: MigrationPlan, found: Survey, theirs: State, losses: list[Loss]
    ) -> MigrationPlan:
        """``plan``, with what follows from Consul's state."""
        ours = self._server.machine.state.fork()

        def examine(_: Callable[[], None]) -> MigrationPlan:
            changed = differences(theirs)
            records = {it.name: len(it.rows) for it in theirs.tables if it.name in _COUNTED}
            return _with(
                replace(
                    plan,
                    losses=_lines(losses),
                    differences=_lines(changed),
                    records=records,
                    hosts=with_workloads(found.hosts, theirs, locks_in(theirs)),
                ),
                refusals=preflight.import_refusals(
                    self._target, theirs, losses + changed, accept_loss=self._request.accept_loss
                ),
                warnings=chain(
                    preflight.import_warnings(self._target, found, ours, theirs),
                    preflight.agent_token_warnings(self._target.config, theirs),
                ),
            )

        try:
            return await self._runtime.offload(examine)
        finally:
            ours.release()


def _with(
    plan: MigrationPlan, *, refusals: Iterable[str], warnings: Iterable[str] = ()
) -> MigrationPlan:
    """``plan`` with more lines. Servers with equal settings give equal ones."""
    return replace(
        plan,
        refusals=tuple(dict.fromkeys(chain(plan.refusals, refusals))),
        warnings=tuple(dict.fromkeys(chain(plan.warnings, warnings))),
    )


def _lines(losses: Iterable[Loss]) -> tuple[str, ...]:
    return tuple(map(line, report_of(losses, accept_loss=True).losses))
