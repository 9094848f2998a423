"""The leader loop: routines that run only on the leader, and the calls that they serve."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, Protocol

import structlog

from lictor import phrases
from lictor.raft.errors import NotLeader
from lictor.registry.config_entries.bootstrap import EntryWrite
from lictor.registry.errors import NotFound, Refused, RegistryError
from lictor.registry.model import history as history_model
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.federation import FederationStatus
from lictor.registry.model.records import Session
from lictor.registry.rpc.protocol import (
    ConfigureAuthority,
    Renew,
    Report,
    SignLeaf,
    UpdateCoordinate,
)
from lictor.registry.server.hosts.cleanup import HostCleanup
from lictor.registry.server.reconcile import Member, registrations
from lictor.registry.server.replica import Replica
from lictor.registry.server.traffic.flows import FlowBatcher, Retention
from lictor.registry.server.traffic.proxy_reports import ProxyReports
from lictor.registry.snapshots.schedule import Schedule, SnapshotScheduler
from lictor.registry.snapshots.service import Snapshots
from lictor.registry.state.consul_owned import SESSIONS, consul_owns, refusal
from lictor.registry.state.table import Topic
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .bootstrap_entries import BootstrapEntries
from .coordinates import CoordinateBatcher, CoordinateLimits
from .features import FeatureRoutine
from .former_ids import FormerIDRecorder
from .history import HistoryRoutine
from .maintenance import MaintenanceExpiry
from .session_ttl import SessionExpiry
from .stopped_syncs import StoppedSyncs
from .tombstones import TombstoneReaper

if TYPE_CHECKING:
    from lictor.registry.server.acl.token_lifecycle import TokenLifecycle
    from lictor.registry.server.ca.authority import CAManager
    from lictor.registry.server.federation.forwarding import WriteForwarder
    from lictor.registry.server.federation.health import StreamHealth
    from lictor.registry.server.federation.replicator import Replicator
    from lictor.registry.server.hosts.rotator import Rotator

log = structlog.get_logger("server")

RECONCILE_RETRY: Final = 1.0
CONNECT_OFF: Final = f"{phrases.MESH_DISABLED} for the service mesh; set connect.enabled"


class Routine(Protocol):
    """Background work that runs while this server is the leader."""

    def lead(self) -> None:
        """Start it."""

    async def step_down(self) -> None:
        """Stop it."""


class LeaderLoop:
    """Starts and stops the leader's routines. On a follower its calls raise ``NotLeader``."""

    def __init__(
        self,
        replica: Replica,
        runtime: Runtime,
        submit: Callable[[AnyCommand], Awaitable[object]],
        *,
        member: Member,
        snapshots: Snapshots,
        schedule: Schedule | None,
        coordinates: CoordinateLimits,
        flows: Retention,
        history: history_model.Retention,
        bootstrap_entries: tuple[EntryWrite, ...],
        authority: CAManager | None,
        tokens: TokenLifecycle | None,
        replicator: Replicator | None,
        to_primary: WriteForwarder | None,
        rotator: Rotator,
        cleanup: HostCleanup,
        features: FeatureRoutine,
    ) -> None:
        """``submit`` is the server's ``write``; ``schedule`` is that of automatic snapshots.

        ``authority`` is ``None`` without Connect, ``tokens`` without ACLs, and ``replicator`` and
        ``to_primary`` in the primary datacenter.
        """
        self._replica = replica
        self._node = node = replica.node
        self._machine = machine = replica.machine
        self._clock = runtime.clock
        self._submit = submit
        self._member = member
        self._snapshots = snapshots
        self.scheduler: SnapshotScheduler | None = None
        if schedule is not None:
            self.scheduler = SnapshotScheduler(
                schedule,
                runtime,
                export=lambda: snapshots.export_as_leader(without_keys=True),
                cluster=snapshots.cluster,
                leads=lambda: node.is_leader,
                state=lambda: machine.state,
            )
        self._bootstrap_entries = BootstrapEntries(
            machine, runtime.clock, submit, bootstrap_entries, to_primary
        )
        self._authority = authority
        self._tokens = tokens
        self._leads = False
        self.on_promotion: Callable[[], None] = lambda: None
        """Called on every server when the stored promotion may have changed."""
        self.on_migration: Callable[[], None] = lambda: None
        """Called on every server when the record of a migration may have changed."""
        self.replicator = replicator
        self._rotator = rotator
        self._cleanup = cleanup
        self._sessions = SessionExpiry(machine, runtime.clock, submit)
        self._coordinates = CoordinateBatcher(runtime.clock, submit, coordinates)
        self.flows = FlowBatcher(machine, runtime.clock, submit, flows)
        self.proxies = ProxyReports(runtime.clock, replica.evaluator.workers, lambda: machine.state)
        self.history = HistoryRoutine(
            machine, runtime.clock, submit, history, acls_enabled=tokens is not None
        )
        batchers = (self._coordinates, self.flows, self.proxies)
        routines = (
            self.history,
            features,
            FormerIDRecorder(machine, runtime.clock, submit, lambda: snapshots.recovered_from),
            StoppedSyncs(machine, runtime.clock, submit),
            TombstoneReaper(machine, runtime.clock, submit),
            MaintenanceExpiry(machine, runtime.clock, submit),
            self._sessions,
            authority,
            tokens,
            replicator,
            rotator,
            cleanup,
            *batchers,
            self._bootstrap_entries,
        )
        self._routines: list[Routine] = [each for each in routines if each is not None]
        self._tasks = TaskSet()
        machine.listen(self._on_change)

    def add_routine(self, routine: Routine) -> None:
        """Run one more routine. Call this before :meth:`start`."""
        self._routines.append(routine)

    def set_primary(self, replicator: Replicator | None, to_primary: WriteForwarder | None) -> None:
        """Restart the routines that depend on the primary; both are ``None`` if this is it."""
        # A restore can confirm this primary. Restarting would forget which token was valid before.
        stays_primary = replicator is None and self.replicator is None
        tokens = None if stays_primary else self._tokens
        kept = (self._authority, tokens, self._rotator, self._bootstrap_entries)
        for routine in (*kept, self.replicator):
            if routine is not None and self._leads:
                self._tasks.start(routine.step_down())
        if self.replicator is not None:
            self.replicator.detach()
            self._routines.remove(self.replicator)
        self.replicator = replicator
        if replicator is not None:
            self._routines.append(replicator)
        if self._authority is not None:
            self._authority.set_primary(replicator.primary if replicator else None)
        if tokens is not None:
            tokens.set_primary(
                replicator.primary.datacenter if replicator else self._member.datacenter,
                replicates_tokens=replicator is not None and "tokens" in replicator.streams,
            )
        self._bootstrap_entries.set_primary(to_primary)
        for routine in (*kept, replicator):
            if routine is not None and self._leads:
                routine.lead()

    async def start(self) -> None:
        """Start Raft and follow its leadership changes. A single voter leads when this returns."""
        self._node.on_leadership(self._leadership)
        await self._node.start()
        if self.scheduler is not None:
            self._tasks.start(self.scheduler.run())

    def _leadership(self, leads: bool) -> None:  # noqa: FBT001  # the callback's whole content
        self._leads = leads
        if leads:
            log.info("became leader", term=self._node.term)
            self._replica.quota.reset()
            for routine in self._routines:
                routine.lead()
            self._tasks.start(self._reconcile())
            self._tasks.start(self._snapshots.abandon_unfinished())
        else:
            report = log.info if self._node.is_closed else log.warning
            report("lost leadership", term=self._node.term)
            for routine in self._routines:
                self._tasks.start(routine.step_down())

    async def close(self) -> None:
        """Stop all routines."""
        self._leads = False
        await cancel_and_wait(*self._tasks)
        for routine in self._routines:
            await routine.step_down()

    def _on_change(self, topics: set[Topic]) -> None:
        """Wake the hosts' routines. After a restore, write again what a new leader writes."""
        if not topics or ("promotion",) in topics:
            self.on_promotion()
        if not topics or ("migration",) in topics or ("features",) in topics:
            self.on_migration()
        if not topics or ("host-trust",) in topics:
            self._rotator.wake()
            self._cleanup.wake()
        if not topics and self._node.is_leader:
            self._replica.quota.reset()
            self._tasks.start(self._reconcile())

    def set_bootstrap_entries(self, commands: tuple[EntryWrite, ...]) -> None:
        """Replace the entries of ``config_entries.bootstrap``; a leader writes new ones now."""
        self._bootstrap_entries.reload(commands)

    async def _reconcile(self) -> None:
        """Register this server in the catalog."""
        while self._node.is_leader:
            try:
                for command in registrations(self._member, self._machine.state):
                    await self._submit(command)
            except RegistryError as error:
                log.warning("server not registered", error=str(error))
                await self._clock.sleep(RECONCILE_RETRY)
            else:
                return

    # -- leader-only calls ------------------------------------------------------------------------

    async def execute(
        self,
        call: Renew | UpdateCoordinate | Report | SignLeaf | ConfigureAuthority,
        accessor: str = "",
    ) -> object:
        """Execute a call that is authorized for the token ``accessor``.

        Raises:
            NotLeader: this server is not the leader.
            RegistryError: it failed.
        """
        if isinstance(call, Renew):
            return await self._renew(call.session)
        if isinstance(call, SignLeaf):
            return await self.require_ca().sign(call.request, accessor)
        if isinstance(call, ConfigureAuthority):
            await self.require_ca().configure(call.config, call.origin)
            return None
        self.require_leadership()
        if isinstance(call, UpdateCoordinate):
            self._coordinates.note(call.place)
        else:
            self.flows.note(call.flows)
        return None

    def federation_status(self) -> FederationStatus:
        """This datacenter's place in the federation. Only the leader has streams."""
        own, replicator = self._member.datacenter, self.replicator
        return FederationStatus(
            datacenter=own,
            primary_datacenter=own if replicator is None else replicator.primary.datacenter,
            streams=tuple(stream.status for stream in self.streams),
        )

    @property
    def is_initializing(self) -> bool:
        """Whether this server leads, and still sets up the CA, ACLs or the bootstrap entries."""
        routines = (self._authority, self._tokens, self._bootstrap_entries)
        return self._leads and any(each is not None and each.is_initializing for each in routines)

    @property
    def session_leases(self) -> int:
        """The sessions whose TTL this server tracks; none on a follower."""
        return self._sessions.active

    @property
    def streams(self) -> list[StreamHealth]:
        """What this server replicates from the primary datacenter; nothing on a follower."""
        if self.replicator is None or not self._node.is_leader:
            return []
        found = [follower.health for follower in self.replicator.streams.values()]
        if self._authority is not None and self._authority.health is not None:
            found.append(self._authority.health)
        return found

    def require_leadership(self) -> None:
        """Raise ``NotLeader`` on a follower."""
        if not self._node.is_leader:
            raise NotLeader(self._node.leader_id)

    async def _renew(self, session: str) -> Session:
        if self._node.is_leader:
            await self._replica.confirm()  # a partitioned leader does not know newer sessions
            await self._sessions.settle(session)
        self.require_leadership()
        found = self._machine.state.sessions.rows.get(session)
        if found is None:
            if consul_owns(self._machine.state):  # a new leader may only just have applied that
                raise refusal(self._machine.state, SESSIONS)
            raise NotFound(phrases.NO_SESSION_TO_RENEW.format(id=session))
        self._sessions.renew(found)
        return found

    def require_ca(self) -> CAManager:
        """The CA; raises ``NotLeader`` on a follower, and ``Refused`` without Connect."""
        if self._authority is None:
            raise Refused(CONNECT_OFF)
        self.require_leadership()
        return self._authority
