"""An agent's cluster membership: join and leave, and on servers bootstrap and reconciliation.

It drives ``bootstrap.py``, autopilot and ``reconciler.py`` in one task, which wakes
on every member event, on leadership changes and periodically.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from typing import Any, Final

import structlog
from prometheus_client import CollectorRegistry

from lictor.raft.errors import RaftError
from lictor.registry.backend.membership import MembershipView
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
from lictor.registry.model.agent_health import AgentHealth
from lictor.registry.model.server_tags import (
    CLUSTER_ID,
    HOST_GENERATION,
    HOST_KEY,
    RAFT_ID,
    ServerInfo,
    memory_of,
    server_info,
)
from lictor.registry.rpc.protocol import Area
from lictor.registry.server.server import Server
from lictor.registry.state.commands.hosts.lookup import trust_of
from lictor.runtime.backoff import backoff_delay
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import cancel_and_wait

from .agent_endpoint import AgentEndpoint
from .agent_reports import AgentReports
from .autopilot import LEFT, ServerMember
from .autopilot_loop import AutopilotLoop
from .bootstrap import BootstrapPeers, bootstrap_peers
from .cloud_join import join_addresses
from .host_eviction import HostEviction
from .host_removal import HostRemovalEndpoint
from .identity import ClusterIdentity
from .keyring import KeyringPool
from .metrics import AutopilotMetrics
from .operator import Operator
from .primary_tag import PrimaryTag
from .reconciler import ALIVE, Reconciler
from .server_search import ServerSearch
from .upgrade import older_servers
from .wan import WANPool

log = structlog.get_logger("cluster")

RECONCILE_INTERVAL: Final = 60.0
"""Seconds between two full reconciliations of catalog and gossip. Source: Consul."""

FIRST_JOIN_INTERVAL: Final = 0.5
"""Seconds between the first two join attempts; the interval then doubles."""

BOOTSTRAP_INTERVAL: Final = 0.25
"""Seconds between two bootstrap attempts."""

NEW_LEADER: Final = "consul:new-leader"
"""The user event that names the new leader. Source: Consul."""

LEAVE_TIMEOUT: Final = 5.0
"""Seconds that a leaving server waits for its removal from Raft. Source: Consul."""

LEAVE_POLL_INTERVAL: Final = 0.05
"""Seconds between two checks for that removal."""


class Cluster:
    """An agent's gossip pools and its reactions to their events; its backend's ``Gossip``."""

    def __init__(
        self,
        config: AgentConfig,
        runtime: Runtime,
        *,
        pool: Pool,
        membership: MembershipView,
        server: Server | None,
        identity: ClusterIdentity,
        node_id: str,
        wan: Pool | None = None,
        on_event: Callable[[UserEvent], None] = lambda _: None,
        resized: Callable[[int], None] = lambda _: None,
        met_server: Callable[[], None] = lambda: None,
        health: Callable[[], AgentHealth] = AgentHealth,
        metrics: CollectorRegistry | None = None,
    ) -> None:
        """Callbacks: ``on_event`` gets each LAN user event, and ``resized`` the LAN's member count.

        ``met_server`` is called when a server joins. ``health`` is this agent's own.
        """
        self._on_user_event = on_event
        self._resized = resized
        self._met_server = met_server
        self.on_server_change: Callable[[], None] = lambda: None
        """Called when a server has come or gone, or has new tags."""
        self._config = config
        self._clock = runtime.clock
        self._offload = runtime.offload
        self._pool = pool
        self._membership = membership
        self._server = server
        self.identity = identity
        identity.on_change = self._on_adoption
        self._search = ServerSearch(config, runtime, pool, identity) if server is None else None
        self.federation = (
            WANPool(config, runtime.clock, wan, neighbors=pool.members, offload=runtime.offload)
            if wan
            else None
        )
        """The WAN pool; ``None`` on client agents and if WAN gossip is disabled."""
        self.founders: tuple[int, ...] = ()
        """Raft ids of the servers, including this one, that it would bootstrap a cluster with."""
        self._older: tuple[object, dict[str, int]] = (None, {})
        """:attr:`older_servers`, with the Raft configuration that it was computed for."""
        self._node_id = node_id
        self._primary_tag = PrimaryTag(membership.primary, pool, wan)
        self._changed = asyncio.Event()
        self._servers: list[ServerInfo] | None = None
        """Cache of the live servers; ``None`` after a member event."""
        self._reconciler: Reconciler | None = None
        self._autopilot: AutopilotLoop | None = None
        self._clients = AgentReports(runtime.clock)
        self._health = health
        self._eviction: HostEviction | None = None
        if server is not None:
            assert identity.gate is not None
            self._eviction = HostEviction(server, identity.gate, lan=pool, wan=wan)
            admits = self._eviction.records.admits
            self._reconciler = Reconciler(
                config, runtime.clock, pool, server, identity.excludes, admits=admits
            )
            self._autopilot = AutopilotLoop(
                config,
                runtime,
                server=server,
                force_leave=pool.force_leave,
                on_foreign=identity.report,
                may_join=self._eviction.may_join,
                metrics=AutopilotMetrics(metrics or CollectorRegistry()),
            )
        self._tasks: list[asyncio.Task[None]] = []
        self._waiting_for = ""
        self._announced = False
        self._is_closed = False

    # -- lifecycle ---------------------------------------------------------------------------------

    def receive(self, event: Event) -> None:
        """Handle an event of the LAN pool."""
        if isinstance(event, UserEvent):
            self._on_user_event(event)
            return
        if isinstance(event, MemberEvent):
            member = event.member
            self.identity.observe(event)
            self._servers = None
            self._older = (None, {})
            if self._reconciler is not None and self._eviction is not None:
                self._reconciler.note(event)
                self._eviction.note(event)
            if self._server is not None:
                self._clients.note(event)
                if RAFT_ID in member.tags:
                    self._server.quota.set_server_memory(self._server_memory())
            elif RAFT_ID in member.tags:
                self._primary_tag.learn(self.identity.excludes)
            self._resized(self._pool.size)
            if RAFT_ID in member.tags:
                self.on_server_change()
            if event.change is MemberChange.JOIN and self._info(member) is not None:
                self._met_server()
            if self.federation is not None:
                self.federation.trigger_flood_join()
        self._changed.set()

    async def start(self, *, give_up: Callable[[], None]) -> None:
        """Start gossip, join, and start the background tasks.

        ``give_up`` stops the agent when its join retries are exhausted.

        Raises:
            OSError: the gossip address cannot be bound.
            MembershipError: no ``start_join`` address could be joined.
        """
        await self._pool.start()
        self._membership.attach(self)
        self._follow_hosts()
        if self._server is not None:
            self._register_endpoints(self._server)
            self._primary_tag.start()
        if self._config.start_join:
            await self._start_join()
        if self._search is not None:
            self._begin(self._search.run())
        if self.federation is not None:
            if self._config.start_join_wan:
                await self.federation.pool.join(self._config.start_join_wan)
            self.federation.start(give_up=give_up)
        if self._config.retry_join:
            self._begin(self._retry_join(give_up))
        if self._server is not None:
            if self._needs_bootstrap and not (
                self._config.bootstrap_expect or self._config.retry_join or self._config.start_join
            ):
                log.warning(
                    "this server belongs to no cluster and knows of none: "
                    "start it with -bootstrap-expect, -retry-join, or both"
                )
            self._server.raft.on_leadership(lambda _: self._changed.set())
            self._begin(self._run())

    def _follow_hosts(self) -> None:
        if self.identity.gate is not None:
            self.identity.gate.on_change = self._on_host_keys
            self._pool.ban(HOST_KEY, self.identity.gate.removed_tags)
        if self._eviction is not None:
            self._eviction.start()

    def _on_host_keys(self) -> None:
        """This agent has a new key, or has learned of a removed one."""
        assert self.identity.gate is not None
        self._pool.ban(HOST_KEY, self.identity.gate.removed_tags)
        self._servers = None
        self._advertise()

    def _register_endpoints(self, server: Server) -> None:
        """Serve the operator requests that need gossip."""
        assert self._autopilot is not None
        keyring = KeyringPool(self._pool, self._config.datacenter, wan=False)
        operator = Operator(server, autopilot=self._autopilot, seen=self._seen, keyring=keyring)
        agents = AgentEndpoint(
            self._clock,
            server.pool,
            node=self._config.node_name,
            health=self._health,
            clients=self._clients,
            peers=operator.peers,
            autopilot=self._autopilot,
        )
        server.operations.register(operator)
        server.operations.register(agents)
        assert self._eviction is not None
        server.operations.register(
            HostRemovalEndpoint(
                server, self._clock, operator=operator, eviction=self._eviction, seen=self._seen
            )
        )

    async def _start_join(self) -> None:
        try:
            await self._pool.join(self._config.start_join)
        except MembershipError as error:
            if self._config.consul_data_dir and self._config.retry_join:  # it names Consul's agents
                log.warning("start_join failed; using retry_join", error=str(error))
                return
            search = self._search if self.identity.recheck_requested.is_set() else None
            if search is None or not await search.search():  # the servers may have been rebuilt
                raise

    def _on_adoption(self) -> None:
        """Switch a client agent to the servers of the cluster whose ID it has just taken."""
        self._servers = None
        self._met_server()
        if self._server is None:
            self._primary_tag.learn(self.identity.excludes)
        self._advertise()

    def _advertise(self) -> None:
        """Put the cluster ID and the host's key into the gossip tags, if they are new."""
        tags = self.identity.tagged(self._pool.tags)
        if tags != self._pool.tags and not self._is_closed:
            if tags.get(CLUSTER_ID) != self._pool.tags.get(CLUSTER_ID):
                log.info("cluster identified", cluster_id=tags[CLUSTER_ID])
            self._pool.set_tags(tags)

    async def close(self, *, leave: bool = False) -> None:
        """Stop; with ``leave``, announce a graceful leave first."""
        self._is_closed = True
        self._primary_tag.close()
        await cancel_and_wait(*self._tasks)
        if self._eviction is not None:
            await self._eviction.close()
        if self.federation is not None:
            await self.federation.close(leave=leave)
        if leave:
            await self._pool.leave()
            if self._server is not None:
                await self._wait_for_removal(self._server)
        await self._pool.close()

    async def _wait_for_removal(self, server: Server) -> None:
        """Stay in Raft until the leader has removed this server, or the timeout passes.

        With two voters, the removal needs the vote of the one that leaves.
        """
        until = self._clock.now() + LEAVE_TIMEOUT
        me = server.raft.node_id
        if server.raft.configuration.members in {(), (me,)}:
            return  # no other server could remove it
        while self._clock.now() < until and not server.raft.is_leader:
            if me not in server.raft.configuration.members:
                return
            leader = server.leader_address
            status = await server.status_of(leader) if leader else None
            if status is not None and me not in status.members:
                return
            await self._clock.sleep(LEAVE_POLL_INTERVAL)
        log.warning("left before removal from raft")

    def _begin(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.get_running_loop().create_task(work))

    async def join(self, addresses: list[str]) -> int:
        """Join through ``addresses``; return how many could be contacted.

        Raises:
            MembershipError: none could.
        """
        return await self._pool.join(addresses)

    async def _retry_join(self, give_up: Callable[[], None]) -> None:
        attempts = contacted = 0
        while True:
            attempts += 1
            try:
                contacted = await self._pool.join(
                    await join_addresses(self._config.retry_join, self._offload)
                )
            except (MembershipError, OSError) as error:
                if self._has_joined_managed_cluster:
                    log.info("joined without retry_join", error=str(error))
                    return
                log.warning("join failed", error=str(error), attempt=attempts)
            else:
                if len(self._pool.members()) > 1 and not self._needs_bootstrap:
                    log.info("joined", contacted=contacted)
                    return
                # the list includes this agent, or some expected servers are not up yet
            if not contacted and 0 < self._config.retry_max < attempts:  # the first is not a retry
                log.error("giving up on joining: retry_max is reached")
                give_up()
                return
            await self._clock.sleep(self._pause(attempts))

    def _pause(self, attempts: int) -> float:
        """Seconds until the next join attempt: short at first, for agents that start together.

        With ``retry_max``, each attempt gets the full interval, as in Consul.
        """
        if self._config.retry_max:
            return self._config.retry_interval
        return backoff_delay(attempts - 1, FIRST_JOIN_INTERVAL, self._config.retry_interval)

    @property
    def _has_joined_managed_cluster(self) -> bool:
        """Such a cluster tells its hosts of new servers, so ``retry_join`` may name none."""
        others = (each for each in self.servers() if each.name != self._config.node_name)
        return not self._needs_bootstrap and any(each.host_generation for each in others)

    @property
    def _needs_bootstrap(self) -> bool:
        """Whether this is a server without a Raft configuration."""
        return self._server is not None and not self._server.raft.configuration.members

    # -- queries -----------------------------------------------------------------------------------

    @property
    def pool(self) -> Pool:
        """The LAN pool."""
        return self._pool

    def servers(self) -> list[ServerInfo]:
        """The live servers, including this agent if it is one. Cached: every RPC needs it."""
        if self._servers is None:
            self._servers = self.identity.servers()
        return list(self._servers)

    def areas(self) -> list[Area]:
        """The known datacenters, nearest first."""
        return self.federation.areas() if self.federation else [Area(self._config.datacenter)]

    def lan_members(self) -> list[PoolMember]:
        """See :class:`~lictor.registry.backend.membership.Gossip`."""
        return self._pool.members()

    def wan_servers(self, datacenter: str) -> list[ServerInfo]:
        """The live servers of ``datacenter`` in the WAN pool."""
        if self.federation is None or self._eviction is None:
            return []
        return self._eviction.without_removed(self.federation.servers(datacenter))

    def fire(self, name: str, payload: bytes) -> None:
        """Gossip a user event in the LAN pool."""
        self._pool.user_event(name, payload, coalesce=False)

    def _info(self, member: PoolMember) -> ServerInfo | None:
        """``member`` as a server of this cluster; ``None`` if it is none."""
        info = server_info(member.name, member.address, member.tags)
        return None if info is None or self.identity.excludes(member) else info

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
                )
        return list(found.values())

    @property
    def older_servers(self) -> dict[str, int]:
        """The format version of each Raft member that may be older than this server, by name."""
        assert self._server is not None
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
        return left | self._eviction.removed_servers() if self._eviction else left

    # -- server maintenance ------------------------------------------------------------------------

    async def _run(self) -> None:
        server, autopilot, reconciler = self._server, self._autopilot, self._reconciler
        assert reconciler is not None
        assert server is not None
        assert autopilot is not None
        assert self._eviction is not None
        next_look, restored_at = 0.0, 0
        while True:
            self._changed.clear()
            now = self._clock.now()
            wait = self._config.timings.server_health_interval
            self._advertise()
            self._eviction.run_round()
            self._advertise_generation(server)
            self._introduce(server)
            self._announce(leads=server.raft.is_leader)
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
            except (RaftError, RegistryError) as error:
                log.warning("cluster maintenance failed", error=str(error))
            await self._clock.wait(self._changed, until=self._clock.now() + wait)

    def _advertise_generation(self, server: Server) -> None:
        """Let the hosts, and the other datacenters, see when there are new credentials to fetch."""
        if (trust := trust_of(server.machine.state)) is None:
            return
        for pool in (self._pool, *([self.federation.pool] if self.federation else [])):
            if pool.tags.get(HOST_GENERATION) != str(trust.generation):
                pool.set_tags({**pool.tags, HOST_GENERATION: str(trust.generation)})

    def _introduce(self, server: Server) -> None:
        """Give Raft the servers' current addresses, which may have changed during an outage."""
        for other in self.servers():
            if other.raft_id != server.raft.node_id:
                server.raft.introduce(other.raft_id, other.rpc_address)

    def _announce(self, *, leads: bool) -> None:
        """Fire the new-leader event, once per leadership."""
        if leads and not self._announced:
            name = self._config.node_name
            self._pool.user_event(NEW_LEADER, name.encode(), coalesce=False)
        self._announced = leads

    async def _maybe_bootstrap(self, server: Server) -> None:
        if self._config.bootstrap_expect < 1 or self._config.read_replica:
            return
        if server.raft.is_recovering:
            return  # it belongs to a cluster, but has lost the configuration
        everybody = self.servers()
        me = next((each for each in everybody if each.raft_id == server.raft.node_id), None)
        if me is None:
            return
        found = bootstrap_peers(me, everybody)
        if not isinstance(found, BootstrapPeers):
            self.founders = ()
            self._wait_for(found)
            return
        self.founders = tuple(found.ids)
        for other in everybody:
            if other.raft_id == me.raft_id:
                continue
            status = await server.status_of(other.rpc_address)
            if status is None or status.raft_id != other.raft_id:
                return
            if status.members not in ((), self.founders):
                self._wait_for(f"{other.name} belongs to a cluster already")
                return
            if other in found.servers and (status.members or status.founders) != self.founders:
                return  # it does not see all servers yet
        log.info("bootstrapping cluster", servers=",".join(each.name for each in found.servers))
        await server.raft.bootstrap(found.configuration)
        self._changed.set()

    def _wait_for(self, reason: str) -> None:
        if reason != self._waiting_for:
            log.info("waiting for servers", reason=reason)
        self._waiting_for = reason
