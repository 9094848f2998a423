"""A server's cluster membership: bootstrap, autopilot, reconciliation and the WAN pool.

It drives ``bootstrap.py``, autopilot and ``reconciler.py`` in one task, which wakes
on every member event, on leadership changes and periodically.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, override

import structlog
from msgspec.structs import replace
from prometheus_client import CollectorRegistry

from lictor.raft.errors import HandingOver, NotLeader, RaftError
from lictor.raft.transport.handshake import OUTDATED
from lictor.registry.config import AgentConfig
from lictor.registry.errors import RegistryError
from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.events import (
    Event,
    MemberChange,
    MemberEvent,
    MemberStatus,
    UserEvent,
)
from lictor.registry.membership.events import Member as PoolMember
from lictor.registry.membership.pool import Pool
from lictor.registry.model.agent_health import AgentHealth, LostQuorum, Measurements
from lictor.registry.model.server_tags import (
    HOST_GENERATION,
    RAFT_ID,
    REBOOTING,
    RESTARTING,
    ServerInfo,
    has_snapshot,
    is_outdated,
    memory_of,
    release_of,
    server_info,
)
from lictor.registry.server.readiness import ServerState, server_unready
from lictor.registry.server.server import Server
from lictor.registry.state.commands.hosts.lookup import trust_of
from lictor.runtime.interfaces import Runtime

from .admission.endpoint import AdmissionEndpoint
from .admission.remote_roster import RemoteRosters
from .admission.server_admission import ServerAdmission
from .admission.server_secrets import ServerSecrets
from .agent_endpoint import AgentEndpoint
from .agent_reports import AgentReports
from .autopilot import LEFT, ServerMember
from .autopilot_loop import AutopilotLoop
from .bootstrap import BootstrapPeers, bootstrap_peers, expecting_all
from .cloud_join import join_addresses
from .cluster import Cluster, ClusterParts
from .failure_checks import FailureChecks
from .host_eviction import HostEviction
from .host_removal import HostRemovalEndpoint
from .keyring import keyring_pools
from .lost_quorum import lost_quorum
from .metrics import AutopilotMetrics
from .operator import Operator
from .reconciler import ALIVE, REBUILD_GRACE, Reconciler
from .upgrade import older_servers
from .wan import WANPool

log = structlog.get_logger("cluster")

RECONCILE_INTERVAL: Final = 60.0
"""Seconds between two full reconciliations of catalog and gossip. Source: Consul."""

LAST_JOIN_TIME: Final = 1.0
"""Seconds for the last attempt of a dev server to reach its join addresses."""
BOOTSTRAP_INTERVAL: Final = 0.25
"""Seconds between two bootstrap attempts."""

SURVEY_INTERVAL: Final = 3.0
"""Seconds between two looks at the other servers while there is no leader."""

NEW_LEADER: Final = "consul:new-leader"
"""The user event that names the new leader. Source: Consul."""

NOT_ADMITTED: Final = "the cluster has not admitted it; its log has the command that does"

LEAVE_TIMEOUT: Final = 5.0
"""Seconds that a leaving server waits for its removal from Raft. Source: Consul."""

LEAVE_POLL_INTERVAL: Final = 0.05
"""Seconds between two checks for that removal."""


class ServerCluster(Cluster):
    """The gossip pools of a server, and the maintenance that their events cause."""

    def __init__(
        self,
        config: AgentConfig,
        runtime: Runtime,
        parts: ClusterParts,
        *,
        server: Server,
        wan: Pool | None,
        health: Callable[[], AgentHealth],
        secrets: ServerSecrets,
        rosters: RemoteRosters,
        has_server_name: Callable[[str], bool],
        metrics: CollectorRegistry,
    ) -> None:
        """``health`` is this agent's own. :class:`ServerAdmission` gets ``has_server_name``."""
        super().__init__(config, runtime, parts, wan)
        pool, identity = parts.pool, parts.identity
        self._server = server
        if wan is not None:
            self.federation = WANPool(
                config, runtime.clock, wan, neighbors=pool.members, offload=runtime.offload
            )
        self._older: tuple[object, dict[str, int]] = (None, {})
        """:attr:`older_servers`, with the Raft configuration that it was computed for."""
        self._changed = asyncio.Event()
        self._clients = AgentReports(runtime.clock)
        self._health = health
        assert identity.gate is not None
        self._eviction = HostEviction(server, identity.gate, lan=pool, wan=wan)
        self._secrets = secrets
        self._rosters = rosters
        self._admission = ServerAdmission(
            runtime.clock,
            server,
            secrets=secrets,
            hosts=self._eviction,
            has_server_name=has_server_name,
        )
        self._failure_checks = FailureChecks(runtime.clock, pool, self._changed.set)
        self._reconciler = Reconciler(
            config,
            runtime.clock,
            pool,
            server,
            identity.excludes,
            failures=self._failure_checks,
            admits=self._belongs_in_catalog,
        )
        self._autopilot = AutopilotLoop(
            config,
            runtime,
            server=server,
            force_leave=pool.force_leave,
            on_foreign=identity.report,
            admission=self._admission,
            metrics=AutopilotMetrics(metrics),
        )
        self._is_new_voter = server.raft.node_id not in server.raft.configuration.all_voters
        """Whether it started without a vote, and may replace a dead voter that is still listed."""
        self._waiting_for = ""
        self._announced = False
        self._lost_quorum: LostQuorum | None = None

    # -- lifecycle ---------------------------------------------------------------------------------

    @override
    def receive(self, event: Event) -> None:
        super().receive(event)
        if isinstance(event, MemberEvent) and self.federation is not None:
            self.federation.trigger_flood_join()
        if not isinstance(event, UserEvent):
            self._changed.set()

    @override
    def receive_wan(self, event: Event) -> None:
        if isinstance(event, MemberEvent) and self.federation:
            self.federation.note(event)
        if isinstance(event, MemberEvent) and event.change is MemberChange.REAP and self.federation:
            datacenter = event.member.tags.get("dc", "")
            if all(each.tags.get("dc") != datacenter for each in self.federation.pool.members()):
                self._rosters.forget(datacenter)

    @override
    def _note(self, event: MemberEvent) -> None:
        self._older = (None, {})
        self._reconciler.note(event)
        self._eviction.note(event)
        self._clients.note(event)
        if RAFT_ID in event.member.tags:
            self._server.quota.set_server_memory(self._server_memory())

    @override
    def _learn_primary(self) -> None:
        """A server sets that tag itself."""

    @override
    async def start(self, *, give_up: Callable[[], None]) -> None:
        await self._start_gossip()
        self._eviction.start()
        self._register_endpoints(self._server)
        self._primary_tag.start()
        if self._config.start_join:
            await self._start_join()
        if self.federation is not None:
            if self._config.start_join_wan:
                await self.federation.pool.join(self._config.start_join_wan)
            self.federation.start(give_up=give_up)
            if self._config.acl.enabled:
                self._begin(self._rosters.meet_datacenters())
        if self._retry_entries:
            self._begin(self._retry_join(give_up))
            if self._config.dev_join_timeout:
                self._begin(self._stop_waiting_for_joins())
        if self._needs_bootstrap and not (
            self._config.bootstrap_expect or self._config.retry_join or self._config.start_join
        ):
            log.warning(
                "this server belongs to no cluster and knows of none: "
                "start it with -bootstrap-expect, -retry-join, or both"
            )
        self._server.raft.on_leadership(lambda _: self._changed.set())
        self._begin(self._run())
        self._begin(self._survey_without_leader())

    @contextmanager
    def importing(self) -> Iterator[None]:
        """Keep the nodes of a snapshot that is imported meanwhile, until their agents can join."""
        self._reconciler.keeps_unknown_until = math.inf
        yield
        self._reconciler.keeps_unknown_until = self._clock.now() + REBUILD_GRACE
        self._changed.set()

    def _register_endpoints(self, server: Server) -> None:
        """Serve the operator requests that need gossip."""
        wan = None if self.federation is None else self.federation.pool
        keyrings = keyring_pools(self._config.datacenter, lan=self._pool, wan=wan)
        operator = Operator(server, autopilot=self._autopilot, seen=self._seen, keyrings=keyrings)
        agents = AgentEndpoint(
            self._clock,
            server.pool,
            node=self._config.node_name,
            health=self._health,
            clients=self._clients,
            peers=operator.peers,
            autopilot=self._autopilot,
            releases=lambda: {it.name: release_of(it.tags) for it in self._pool.members()},
        )
        server.operations.register(operator)
        server.operations.register(agents)
        server.operations.register(
            AdmissionEndpoint(
                server,
                self._clock,
                membership=self._membership,
                admission=self._admission,
                rosters=self._rosters,
                wake_autopilot=self._changed.set,
            )
        )
        server.operations.register(
            HostRemovalEndpoint(
                server, self._clock, operator=operator, eviction=self._eviction, seen=self._seen
            )
        )

    @override
    async def _withdraw(self, *, leave: bool) -> None:
        await self._failure_checks.close()
        await self._eviction.close()
        if self.federation is not None:
            await self.federation.close(leave=leave)
        if leave:
            await self._pool.leave()
            await self._wait_for_removal(self._server)

    async def _wait_for_removal(self, server: Server) -> None:
        """Stay in Raft until the leader has removed this server, or the timeout passes.

        With two voters, the removal needs the vote of the one that leaves.
        """
        until = self._clock.now() + LEAVE_TIMEOUT
        me = server.raft.node_id
        if server.raft.configuration.all_voters in {(), (me,)}:
            return  # no other server could remove it
        while self._clock.now() < until:
            await server.hand_over()  # it may have been elected since the leave began
            if me not in server.raft.configuration.members:
                return
            leader = server.leader_address
            status = await server.status_of(leader) if leader else None
            if status is not None and me not in status.members:
                return
            await self._clock.sleep(LEAVE_POLL_INTERVAL)
        log.warning("left before removal from raft")

    # -- queries -----------------------------------------------------------------------------------

    @property
    @override
    def _needs_bootstrap(self) -> bool:
        return not self._server.raft.configuration.members

    @override
    def wan_servers(self, datacenter: str) -> list[ServerInfo]:
        if self.federation is None:
            return []
        return self._eviction.without_removed(self.federation.servers(datacenter))

    @override
    def measurements(self) -> Measurements:
        recent, now = self._server.raft.recent, self._clock.now()
        return replace(
            super().measurements(),
            flush_seconds=recent.flush_seconds(now),
            elections=recent.elections(now),
            lost_quorum=self._lost_quorum,
        )

    @override
    def _unready(self) -> str:
        raft = self._server.raft
        if self._secrets.is_refused and raft.leader_id is None:
            return NOT_ADMITTED
        if raft.leader_id is None and self.identity.outdated_servers():
            return OUTDATED
        state = ServerState(
            raft_id=raft.node_id,
            address=raft.address_of(raft.node_id) or "",
            configuration=raft.configuration,
            has_leader=raft.leader_id is not None,
            last_contact=raft.last_contact(),
            has_storage_fault=bool(raft.storage_fault),
            is_read_replica=self._config.read_replica,
            is_reached=self._pool.is_reached,
            awaits_removal=self._awaits_removal(),
            is_shut_out=raft.is_shut_out,
            leader_refuses_writes=raft.leader_refuses_writes,
            has_moved_voter=raft.leader_id is None and bool(raft.moved_voters),
        )
        return server_unready(state)

    def _awaits_removal(self) -> bool:
        """Whether this new voter leaves no failure tolerance until a dead one is removed."""
        raft = self._server.raft
        voters = raft.configuration.all_voters
        if self._is_new_voter and raft.node_id in voters:
            alive = sum(each.raft_id in voters for each in self.servers())
            self._is_new_voter = alive < len(voters) == 2 * (alive - 1)
        return self._is_new_voter

    def _belongs_in_catalog(self, member: PoolMember) -> bool:
        """Programs send their tokens to the service ``consul``, so it has only admitted servers."""
        if is_outdated(member.tags):
            return False
        info = self._info(member) if self._config.acl.enabled else None
        is_outside = (
            info is not None and info.raft_id not in self._server.raft.configuration.members
        )
        return not is_outside and self._eviction.records.admits(member)

    def _server_memory(self) -> list[int]:
        """That of each server which has not left: a failed one must fit the state to come back."""
        return [
            memory_of(member.tags)
            for member in self._pool.members()
            if member.status is not MemberStatus.LEFT and self._info(member) is not None
        ]

    def _seen(self) -> list[ServerMember]:
        """Every server that gossip knows, even if failed or left, once per Raft id."""
        found: dict[int, ServerMember] = {}
        # live members last, so that a renamed server replaces its old entry
        for member in sorted(self._pool.members(), key=lambda each: each.status in ALIVE):
            info = self._info(member)
            if info is not None:
                found[info.raft_id] = ServerMember(
                    raft_id=info.raft_id,
                    name=info.name,
                    node_id=info.node_id,
                    address=info.rpc_address,
                    status=member.status.name.lower(),
                    version=info.version,
                    format_version=info.format_version,
                    read_replica=info.read_replica,
                    will_return=RESTARTING in member.tags or REBOOTING in member.tags,
                )
        return list(found.values())

    @property
    @override
    def older_servers(self) -> dict[str, int]:
        configuration, state = self._server.raft.configuration, self._server.machine.state
        if self._older[0] is not configuration:
            self._older = (configuration, older_servers(configuration, self._seen(), state))
        return self._older[1]

    def _departed(self, gone_members: Iterable[PoolMember]) -> set[int]:
        """Raft ids of the servers that left. One that failed and was reaped is only dead."""
        left = {each.raft_id for each in self._seen() if each.status == LEFT}
        for gone in gone_members:
            info = server_info(gone.name, gone.address, gone.tags)
            if info is not None and gone.status is not MemberStatus.FAILED:
                left.add(info.raft_id)
        left -= {each.raft_id for each in self.servers()}  # back under another name
        return left | self._eviction.removed_servers()

    # -- server maintenance ------------------------------------------------------------------------

    async def _run(self) -> None:
        server, autopilot, reconciler = self._server, self._autopilot, self._reconciler
        next_look, restored_at = 0.0, 0
        while True:
            self._changed.clear()
            now = self._clock.now()
            wait = self._config.timings.server_health_interval
            self._advertise()
            self._eviction.run_round()
            self._advertise_generation(server)
            self._introduce(server)
            self._awaits_removal()
            self._announce(leads=server.raft.is_leader)
            await self._admission.review_exemptions(self.servers())
            try:
                if self._needs_bootstrap:
                    wait = BOOTSTRAP_INTERVAL
                    await self._maybe_bootstrap(server)
                elif server.raft.is_leader:
                    departed = self._departed(reconciler.gone.values())
                    if await autopilot.run_round(self.servers(), self._seen(), departed):
                        self._changed.set()  # there may be more
                    if restored_at != server.machine.state.restored_at:  # with outdated members
                        next_look, restored_at = 0.0, server.machine.state.restored_at
                    await reconciler.reconcile(full=now >= next_look)
                    if now >= next_look:
                        next_look = now + RECONCILE_INTERVAL
                else:
                    next_look = 0.0
                    autopilot.reset()
                    reconciler.reset()
            except NotLeader, HandingOver:
                log.debug("cluster maintenance left to the next leader")
            except (RaftError, RegistryError) as error:
                log.warning("cluster maintenance failed", error=str(error))
            await self._clock.wait(self._changed, until=self._clock.now() + wait)

    async def _survey_without_leader(self) -> None:
        """Poll the servers as a leader would, which also finds the paths that fail."""
        while True:
            await self._clock.sleep(SURVEY_INTERVAL)
            found = None if self._server.known_leader else await self._find_lost_quorum()
            if found is not None and found != self._lost_quorum:
                # the log escapes quotes, which a shell undoes only for a whole field
                fix = found.fix.replace(f"'{found.peers}'", "PEERS")
                log.error(
                    "no leader can be elected", reason=found.cause, fix=fix, peers=found.peers
                )
            self._lost_quorum = found

    async def _find_lost_quorum(self) -> LostQuorum | None:
        raft, alive = self._server.raft, self.servers()
        if self.identity.outdated_servers():
            return None  # they are not lost, and a recovery would discard what only they have
        others = {it.raft_id: it.rpc_address for it in alive if it.raft_id != raft.node_id}
        statuses = await self._autopilot.statuses(others)
        if self._server.known_leader or any(it.leader for it in statuses.values()):
            return None
        await self._admission.update_members([each for each in alive if each.raft_id in statuses])
        voters = {member: it.voters or it.members for member, it in statuses.items()}
        voters[raft.node_id] = raft.configuration.all_voters
        known = {it.raft_id for it in self._seen()}
        own = self._config.data_dir if voters[raft.node_id] else ""
        importing = {it.name for it in self._pool.members() if has_snapshot(it.tags)}
        return lost_quorum(
            alive, voters, known=known, importing=importing, data_dir=own or "DATA_DIR"
        )

    def _advertise_generation(self, server: Server) -> None:
        """Let the hosts, and the other datacenters, see when there are new credentials to fetch."""
        if (trust := trust_of(server.machine.state)) is None:
            return
        for pool in (self._pool, *([self.federation.pool] if self.federation else [])):
            if pool.tags.get(HOST_GENERATION) != str(trust.generation):
                pool.set_tags({**pool.tags, HOST_GENERATION: str(trust.generation)})

    def _introduce(self, server: Server) -> None:
        """Tell Raft where gossip has the servers: two that have moved cannot find each other."""
        for other in self.servers():
            if other.raft_id != server.raft.node_id:
                server.raft.locate(other.raft_id, other.rpc_address)

    def _announce(self, *, leads: bool) -> None:
        """Fire the new-leader event, once per leadership."""
        if leads and not self._announced:
            name = self._config.node_name
            self._pool.user_event(NEW_LEADER, name.encode(), coalesce=False)
        self._announced = leads

    async def _stop_waiting_for_joins(self) -> None:
        await self._clock.sleep(self._config.dev_join_timeout - LAST_JOIN_TIME)
        if self._needs_bootstrap and not self._has_joined_all:
            with suppress(MembershipError, OSError):  # the retries may be pausing
                async with self._clock.timeout(LAST_JOIN_TIME):
                    await self.join(await join_addresses(self._retry_entries, self._offload))
        if self._needs_bootstrap and not self._has_joined_all:
            log.warning("a join address has not answered: this dev agent stops waiting for it")
            self._has_joined_all = True
            self._changed.set()

    async def _maybe_bootstrap(self, server: Server) -> None:
        if self._config.read_replica or server.raft.is_recovering:
            return  # the latter belongs to a cluster, but has lost the configuration
        everybody = (
            expecting_all(self.servers()) if self._config.import_snapshot else self.servers()
        )
        me = next((each for each in everybody if each.raft_id == server.raft.node_id), None)
        if me is None:
            return
        found = self._bootstrap_peers(me, everybody)
        if not isinstance(found, BootstrapPeers):
            self.founders = ()
            self._wait_for(found)
            return
        self.founders = tuple(found.ids)
        is_counted = any(each.expect for each in found.servers)
        if not (me.expect if is_counted else self._config.dev):
            return  # it only agrees and votes, and gets the configuration from the leader
        for other in everybody:
            if other.raft_id == me.raft_id:
                continue
            status = await server.status_of(other.rpc_address)
            if status is None or status.raft_id != other.raft_id:
                return
            if status.members not in ((), self.founders):
                self._wait_for(f"{other.name} belongs to a cluster already")
                return
            if other in found.servers and status.founders != self.founders:
                return  # it does not see all servers yet, or its cluster has just added this one
        log.info("bootstrapping cluster", servers=",".join(each.name for each in found.servers))
        await server.raft.bootstrap(found.configuration)
        self._changed.set()

    def _bootstrap_peers(self, me: ServerInfo, alive: list[ServerInfo]) -> BootstrapPeers | str:
        """The servers that bootstrap a cluster with this one, or why it must wait."""
        for each in self.identity.outdated_servers():
            if each.cluster_id:  # it cannot be asked, and a second cluster would begin empty
                return f"{each.name} belongs to a cluster already, and {OUTDATED}"
        failed = [
            member.name
            for member in self._pool.members()
            if member.status is MemberStatus.FAILED and RAFT_ID in member.tags
            if not is_outdated(member.tags)
        ]
        return bootstrap_peers(me, alive, failed=failed, has_joined_all=self._has_joined_all)

    def _wait_for(self, reason: str) -> None:
        if reason != self._waiting_for:
            log.info("waiting for servers", reason=reason)
        self._waiting_for = reason
