"""An agent's cluster membership: join, leave, and the servers that gossip knows.

``client_cluster.py`` and ``server_cluster.py`` add what each role does.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final

import msgspec
import structlog

from lictor.registry.backend.membership import MembershipView
from lictor.registry.config import AgentConfig
from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.events import (
    Event,
    MemberChange,
    MemberEvent,
    UserEvent,
)
from lictor.registry.membership.events import Member as PoolMember
from lictor.registry.membership.pool import Pool
from lictor.registry.model.agent_health import Measurements
from lictor.registry.model.server_tags import (
    CLUSTER_ID,
    HOST_KEY,
    RAFT_ID,
    ServerInfo,
    server_info,
)
from lictor.registry.rpc.protocol import Area
from lictor.runtime.backoff import backoff_delay
from lictor.runtime.interfaces import Runtime
from lictor.runtime.logs.path_failures import PathFailures
from lictor.runtime.tasks import cancel_and_wait

from .cloud_join import join_addresses
from .failing_paths import Port, addresses_of, pool_paths, with_wan_paths
from .identity import ClusterIdentity
from .primary_tag import PrimaryTag

if TYPE_CHECKING:
    from .wan import WANPool

log = structlog.get_logger("cluster")

FIRST_JOIN_INTERVAL: Final = 0.5
"""Seconds between the first two join attempts; the interval then doubles."""


class ClusterParts(msgspec.Struct, frozen=True, kw_only=True):
    """What the membership of either role works with."""

    pool: Pool
    """The LAN pool."""
    membership: MembershipView
    identity: ClusterIdentity
    on_event: Callable[[UserEvent], None]
    """Gets each LAN user event."""
    resized: Callable[[int], None]
    """Gets the LAN's member count."""
    met_server: Callable[[], None]
    """Called when a server joins."""
    rpc_failures: PathFailures


class Cluster(ABC):
    """An agent's gossip pools and its reactions to their events; its backend's ``Gossip``."""

    def __init__(
        self, config: AgentConfig, runtime: Runtime, parts: ClusterParts, wan: Pool | None = None
    ) -> None:
        self._on_user_event = parts.on_event
        self._resized = parts.resized
        self._met_server = parts.met_server
        self.on_server_change: Callable[[], None] = lambda: None
        """Called when a server has come or gone, or has new tags."""
        self._config = config
        self._clock = runtime.clock
        self._offload = runtime.offload
        self._pool = parts.pool
        self._path_failures: dict[Port, PathFailures] = {
            "server": parts.rpc_failures,
            "gossip": parts.pool.failures,
        }
        self._membership = parts.membership
        self.identity = parts.identity
        self.identity.on_change = self._on_adoption
        self.federation: WANPool | None = None
        """The WAN pool; ``None`` on client agents and if WAN gossip is disabled."""
        self.founders: tuple[int, ...] = ()
        """Raft ids of the servers, including this one, that it would bootstrap a cluster with."""
        is_dev_server = config.dev and config.server
        self._retry_entries = (*config.retry_join, *(config.start_join if is_dev_server else ()))
        """A dev server also retries ``start_join``: it needs every address to bootstrap."""
        self._has_joined_all = not self._retry_entries
        """Whether one attempt has reached all of them."""
        self._primary_tag = PrimaryTag(parts.membership.primary, parts.pool, wan)
        self._servers: list[ServerInfo] | None = None
        """Cache of the live servers; ``None`` after a member event."""
        self._tasks: list[asyncio.Task[None]] = []
        self._is_closed = False

    # -- lifecycle ---------------------------------------------------------------------------------

    def receive(self, event: Event) -> None:
        """Handle an event of the LAN pool."""
        if isinstance(event, UserEvent):
            self._on_user_event(event)
        elif isinstance(event, MemberEvent):
            member = event.member
            self.identity.observe(event)
            self._servers = None
            if event.change in {MemberChange.JOIN, MemberChange.UPDATE}:  # as after a restart
                for port, address in addresses_of(member).items():
                    self._path_failures[port].forget(address)
            self._note(event)
            self._resized(self._pool.size)
            if RAFT_ID in member.tags:
                self.on_server_change()
            if event.change is MemberChange.JOIN and self._info(member) is not None:
                self._met_server()

    def receive_wan(self, event: Event) -> None:
        """Handle an event of the WAN pool."""
        raise AssertionError("only a server is in the WAN pool")

    @abstractmethod
    def _note(self, event: MemberEvent) -> None:
        """Update the role's own state, before the callbacks run."""

    @abstractmethod
    async def start(self, *, give_up: Callable[[], None]) -> None:
        """Start gossip, join, and start the background tasks.

        ``give_up`` stops the agent when its join retries are exhausted.

        Raises:
            OSError: the gossip address cannot be bound.
            MembershipError: no ``start_join`` address could be joined.
        """

    async def _start_gossip(self) -> None:
        await self._pool.start()
        self._membership.attach(self)
        if self.identity.gate is not None:
            self.identity.gate.on_change = self._on_host_keys
            self._pool.ban(HOST_KEY, self.identity.gate.removed_tags)

    def _on_host_keys(self) -> None:
        """This agent has a new key, or has learned of a removed one."""
        assert self.identity.gate is not None
        self._pool.ban(HOST_KEY, self.identity.gate.removed_tags)
        self._servers = None
        self._advertise()

    async def _start_join(self) -> None:
        try:
            await self._pool.join(self._config.start_join)
        except MembershipError as error:
            if self._config.consul_data_dir and self._config.retry_join:  # it names Consul's agents
                log.warning("start_join failed; using retry_join", error=str(error))
                return
            if not await self._find_rebuilt_servers():
                raise

    async def _find_rebuilt_servers(self) -> bool:
        """After a failed join, look for servers with a new cluster ID. Only a client does."""
        return False

    def _on_adoption(self) -> None:
        """Switch a client agent to the servers of the cluster whose ID it has just taken."""
        self._servers = None
        self._met_server()
        self._learn_primary()
        self._advertise()
        self.on_server_change()

    @abstractmethod
    def _learn_primary(self) -> None:
        """Take the primary datacenter from the tags of the LAN's servers."""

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
        await self._withdraw(leave=leave)
        await self._pool.close()

    @abstractmethod
    async def _withdraw(self, *, leave: bool) -> None:
        """Stop the role's own parts, and leave if asked to. The LAN pool is still open."""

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
                contacted, failures = await self._pool.join_with_failures(
                    await join_addresses(self._retry_entries, self._offload)
                )
            except (MembershipError, OSError) as error:
                if self._has_joined_managed_cluster:
                    log.info("joined without retry_join", error=str(error))
                    return
                log.warning("join failed", error=str(error), attempt=attempts)
            else:
                self._has_joined_all |= not failures
                if len(self._pool.members()) > 1 and not self._needs_bootstrap:
                    log.info("joined", contacted=contacted)
                    return
                # the list includes this agent, or some expected servers are not up yet
                for failure in failures:
                    log.debug("join address not reached", error=failure)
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
        return False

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

    def unready(self) -> str:
        """Why this agent is not ready; empty if it is. It names nothing, as it needs no token."""
        return "the agent is leaving" if self._is_closed else self._unready()

    @abstractmethod
    def _unready(self) -> str:
        """:meth:`unready` for the role."""

    def measurements(self) -> Measurements:
        """What this agent has seen, for ``lictor doctor``."""
        failures = {port: each.recent() for port, each in self._path_failures.items()}
        now = self._clock.now()
        paths = pool_paths(self._pool, failures, now=now)
        if self.federation is not None:
            wan = self.federation.pool
            found = pool_paths(wan, {"gossip": wan.failures.recent()}, now=now)
            paths = with_wan_paths(paths, found)
        return Measurements(wall=self._clock.wall(), paths=paths)

    def areas(self) -> list[Area]:
        """The known datacenters, nearest first."""
        return self.federation.areas() if self.federation else [Area(self._config.datacenter)]

    def lan_members(self) -> list[PoolMember]:
        """See :class:`~lictor.registry.backend.membership.Gossip`."""
        return self._pool.members()

    def wan_servers(self, datacenter: str) -> list[ServerInfo]:
        """The live servers of ``datacenter`` in the WAN pool."""
        return []

    @property
    def older_servers(self) -> dict[str, int]:
        """The format version of each Raft member that may be older than this server, by name."""
        raise AssertionError("only a server knows the members of Raft")

    def fire(self, name: str, payload: bytes) -> None:
        """Gossip a user event in the LAN pool."""
        self._pool.user_event(name, payload, coalesce=False)

    def _info(self, member: PoolMember) -> ServerInfo | None:
        """``member`` as a server of this cluster; ``None`` if it is none, or is outdated."""
        info = server_info(member.name, member.address, member.tags)
        return None if info is None or info.is_outdated or self.identity.excludes(member) else info
