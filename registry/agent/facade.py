"""The agent as the HTTP API sees it: local state, membership, events, keyring and self-info."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol, cast, override

import msgspec
import structlog

from lictor.connect.records import READY_CHECK
from lictor.connect.traffic.telemetry import ProxyReport, StreamStatus
from lictor.registry.backend.own_token import OwnTokenBackend
from lictor.registry.client.client import RemoteServers
from lictor.registry.cluster.keyring import (
    all_keyrings,
    keyring_pools,
    operate_keyrings,
    operate_remote_keyrings,
)
from lictor.registry.config import AgentConfig, debug_config
from lictor.registry.config.exposure import self_check
from lictor.registry.config.tls_files import TLSFiles
from lictor.registry.errors import InvalidConfig, Refused, RegistryError
from lictor.registry.membership.coordinates import Coordinate
from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.events import UserEvent as GossipedEvent
from lictor.registry.membership.pool import Pool
from lictor.registry.model.operator.agents import SelfCheck
from lictor.registry.model.operator.cluster import (
    ChangeKeyrings,
    KeyringResponse,
    Keyrings,
    ListKeyrings,
)
from lictor.registry.model.questions.acl import ReadRights
from lictor.registry.model.records import CRITICAL
from lictor.registry.model.server_tags import FAILED_CHECKS, REBOOTING, RESTARTING, release_of
from lictor.runtime.conditions import FAILED_RELOAD
from lictor.runtime.interfaces import Runtime

from . import self_info
from .acl.tokens import AgentTokens
from .agent import MAX_WAIT, Agent
from .cache import is_outage
from .checks.dial import SYSTEM_TLS, CheckTLS
from .checks.probers import real_probers
from .checks.result import readable
from .coordinates import send_coordinates
from .exec_process import RealCommands
from .health_reporter import HealthReporter
from .identity import configured_definitions, configured_identity
from .mesh.leaf_certs import LeafCerts
from .mesh.open_programs import open_programs
from .mesh.proxy_refusals import ProxyRefusals
from .mesh.route_metrics import RouteMetrics
from .remote_exec import EVENT as EXEC
from .remote_exec import RemoteExec
from .responses import AgentMember, Leaf
from .sync.anti_entropy import SERVER_UP_INTERVAL, scale
from .sync.resync import sync_on_new_epoch
from .sync.unconfirmed import UnconfirmedInstances
from .user_events import PREFIX, RecentEvents, UserEvent, decode, encode, filters_match, index_of

if TYPE_CHECKING:
    from lictor.registry.cluster.cluster import Cluster
    from lictor.registry.server.server import Server


log = structlog.get_logger("agent")


class XDSAccess(Protocol):
    """A running xDS server."""

    @property
    def envoy_versions(self) -> Sequence[str]:
        """The Envoy versions that were tested, newest first."""

    def streams(self) -> Sequence[StreamStatus]:
        """The status of each stream."""


def _make_key() -> str:
    from lictor.connect.ca.certificates import make_key  # saves 7 MB without a mesh

    return make_key()


class AgentFacade(Agent):
    """The agent of one host, in server or client mode.

    ``leave`` leaves the cluster and shuts down. ``reread`` reloads the configuration in every
    package, and raises :class:`InvalidConfig` for an invalid one.

    It is released under the name ``AgentAccess``, so the methods that the HTTP API calls stay.
    """

    def __init__(
        self,
        config: AgentConfig,
        *,
        runtime: Runtime,
        server: Server | RemoteServers,
        node_id: str,
        cpus: int,
        leave: Callable[[], Awaitable[None]],
        reread: Callable[[], Awaitable[None]],
        tokens: AgentTokens | None = None,
        check_tls: CheckTLS = SYSTEM_TLS,
        tls_in_use: Callable[[], tuple[TLSFiles, ...]] = tuple,
    ) -> None:
        """``tokens`` is ``None`` when ACLs are disabled."""
        own: Server | RemoteServers | OwnTokenBackend = server
        others = own
        if tokens is not None:
            acls = server.acl_settings
            own = OwnTokenBackend(server, lambda: tokens.agent, acls, tokens.reread)
            others = OwnTokenBackend(server, lambda: tokens.default, acls, tokens.reread)
            tokens.listeners.append(self._token_changed)
        data_dir = None if config.dev or not config.data_dir else Path(config.data_dir)
        super().__init__(
            configured_identity(config, node_id=node_id),
            runtime,
            own,
            data_dir=data_dir,
            probers=real_probers(runtime.clock, check_tls),
            tokens=tokens,
        )
        self._config = config
        self._server = server
        self._own = own
        """The servers, accessed with the agent token."""
        if not config.server:
            self.servers_default = cast("RemoteServers", server).servers_default
            if data_dir is not None:
                self.servers_default.keep_in(data_dir)
        self._node_id = node_id
        self._cpus = cpus
        self._leave = leave
        self._reread = reread
        self.needs_restart: tuple[str, ...] = ()
        """The changed settings that the last reload could not apply."""
        self.key_warning = ""
        """What the last reload had to say about a changed gossip key."""
        self._tls_in_use = tls_in_use
        self.leaves = LeafCerts(
            runtime,
            others,
            datacenter=config.datacenter,
            make_key=_make_key,
            registered=self._service_names,
        )
        self.reporter = HealthReporter(
            server,
            runtime.clock,
            sync=self.sync,
            leaves=self.leaves,
            unconfirmed=UnconfirmedInstances(self.local, self.sync, runtime.clock.now),
            find_open=lambda host: open_programs(self.local, runtime, host),
            tokens=tokens,
            serves_dns=bool(config.listeners.dns),
            self_check=None if config.server else self.self_check,
        )
        self.proxy_refusals = ProxyRefusals(runtime.clock, self._is_proxy)
        self.route_metrics = RouteMetrics(runtime.clock, config.datacenter)
        self._recent = RecentEvents()
        self._exec = RemoteExec(config.node_name, own, runtime.clock, RealCommands())
        self.xds: XDSAccess | None = None
        """Set by the startup code if a gRPC port is on."""
        self.cluster: Cluster | None = None
        """Set by the startup code once gossip is running."""
        self.sync.may_be_clone = lambda: self.cluster is not None and self.cluster.pool.may_be_clone
        self.address_conflict: Callable[[], str] = lambda: ""
        self.has_lost_address: Callable[[], bool] = lambda: False
        """Set by the startup code: whether no interface has the agent's address any more."""
        self._has_leader = False
        """Whether a server that knows a leader answered the latest poll."""

    @override
    async def close(self) -> None:
        """Stop everything."""
        await self.leaves.close()
        await self._exec.close()
        await super().close()

    async def leaf(
        self,
        service: str,
        *,
        index: int = 0,
        wait: float = 0.0,
        token: str = "",
        names: tuple[str, ...] = (),
    ) -> tuple[Leaf, bool, float]:
        """A service's certificate; see :meth:`.leaf_certs.LeafCerts.get`."""
        return await self.leaves.get(service, index=index, wait=wait, token=token, names=names)

    def _service_names(self) -> set[str]:
        """The names of the local services, and of those for which a local proxy stands."""
        records = (each.record for each in self.local.services.values())
        return {record.proxy.destination_service_name or record.name for record in records}

    async def _resolve_token(self, secret: str) -> None:
        """Raise ``NoToken`` if ACLs are enabled and the token does not exist."""
        if isinstance(self._own, OwnTokenBackend):
            await self._own.with_token(secret).read(ReadRights())

    async def begin(self, *, has_run: bool = False) -> None:
        """Start with the configured definitions; raises RegistryError for an invalid one."""
        await self.start(
            *configured_definitions(self._config),
            has_run=has_run,
            replaces_consul=bool(self._config.consul_data_dir),
        )
        listeners = self._config.listeners
        if listeners.grpc or listeners.grpc_tls or self.lost_streams.has_leases:
            self._begin(self.lost_streams.run(), "lost xds streams")
        polling = sync_on_new_epoch(
            self._epoch,
            self.sync,
            self._clock,
            self._runtime.rng,
            on_change=self.reporter.request,
        )
        self._begin(polling, "resync")
        self._begin(self.reporter.run(), "health reports")
        sweeps = self.leaves.run_sweeps(self._resolve_token, lambda: is_outage(self._server))
        self._begin(sweeps, "leaf sweeps")
        failures = self.sync.denied_failures.run(
            self._advertise_failures, self.sync.request_full, self._space_for_failures
        )
        self._begin(failures, "denied failures")
        if self.cluster is not None and not self._config.disable_coordinates:
            timings = self._config.timings
            sending = send_coordinates(
                self._config.node_name,
                self._coordinate_and_size,
                self._own,
                self._clock,
                self._runtime.rng,
                shortest=timings.sync_coordinate_interval_min,
                rate=timings.sync_coordinate_rate_target,
            )
            self._begin(sending, "coordinates")

    async def _epoch(self) -> tuple[int, int] | None:
        epoch = await self._server.epoch()
        self._has_leader = epoch is not None
        return epoch

    def unready(self) -> str:
        """Why this agent is not ready; empty if it is."""
        if self.cluster is None:
            return "gossip is not running"
        if self.has_lost_address():
            return "its host has lost its address"
        if (reason := self.address_conflict() or self.cluster.unready()) or self._config.server:
            return reason
        return "" if self._has_leader else "it reaches no server that has a working leader"

    async def prepare_restart(self) -> None:
        """Keep this host's services in discovery: the agent is about to restart without them."""
        log.info("announcing a restart")
        self.extend_ttls()
        await self._announce(RESTARTING)

    async def prepare_shutdown(self, *, is_reboot: bool) -> None:
        """Take this host's services out of discovery: they are about to stop."""
        if is_reboot and self._config.server:
            await self._announce(REBOOTING)
        await self.withdraw()

    async def _announce(self, tag: str) -> None:
        if (pool := self._pool()) is None:
            return
        try:
            await pool.spread_tags({**pool.tags, tag: "1"})
        except MembershipError as error:
            log.warning("restart not announced", error=str(error))

    async def announce_restart(self) -> None:
        """Before a stop of unknown cause: ask the leader to wait for this agent's return.

        Only while a program serves under ``lictor run``. That withdraws its instance when the
        host shuts down, so one that still serves shows that the agent stops alone.
        """
        if (pool := self._pool()) is None or not self._has_serving_program():
            return
        tags = dict(pool.tags)
        try:
            await pool.spread_tags(tags | {RESTARTING: "1"})
            if not self._has_serving_program():  # they were stopped together with the agent
                await pool.spread_tags(tags)
        except MembershipError as error:
            log.warning("restart not announced", error=str(error))

    def _has_serving_program(self) -> bool:
        checks = (each.record for each in self.local.checks.values())
        return any(each.name == READY_CHECK and each.status != CRITICAL for each in checks)

    def _space_for_failures(self) -> int:
        pool = self._pool()
        return 0 if pool is None else pool.space_for_tag(FAILED_CHECKS)

    def _advertise_failures(self, value: str) -> None:
        if (pool := self._pool()) is None:
            return
        others = {name: each for name, each in pool.tags.items() if name != FAILED_CHECKS}
        try:
            pool.set_tags(others | {FAILED_CHECKS: value} if value else others)
        except MembershipError as error:
            log.warning("failing checks not gossiped", error=str(error))

    def _token_changed(self, name: str) -> None:
        """Sync again: the new token may allow what was denied."""
        self.reporter.request()
        if name in {"config_file_service_registration", "services"}:
            self.replace_tokens(*configured_definitions(self._config))
        if name in {"agent", "default"}:
            self.sync.request_full(within=SERVER_UP_INTERVAL * scale(self.sync.cluster_size))

    def _coordinate_and_size(self) -> tuple[Coordinate, int]:
        """This agent's coordinate, and the cluster size."""
        if self.cluster is None:
            return Coordinate(), 1
        pool = self.cluster.pool
        return pool.coordinate, pool.size

    # -- what the API asks besides the local part -------------------------------------------------

    def members(self, *, wan: bool = False) -> Sequence[AgentMember] | None:
        """The members of the LAN, or of the WAN, this agent first; ``None`` outside of the WAN."""
        pool = self._pool(wan=wan)
        if pool is None:
            return None if wan else []
        own = pool.name
        ordered = sorted(pool.members(), key=lambda member: (member.name != own, member.name))
        return [self_info.member(member) for member in ordered]

    def releases(self) -> dict[str, str]:
        """The release of each member of the LAN, by name; empty for one that does not tell."""
        pool = self._pool(wan=False)
        return {} if pool is None else {it.name: release_of(it.tags) for it in pool.members()}

    def _pool(self, *, wan: bool = False) -> Pool | None:
        if self.cluster is None:
            return None
        if not wan:
            return self.cluster.pool
        return self.cluster.federation.pool if self.cluster.federation else None

    def handle_event(self, gossiped: GossipedEvent) -> None:
        """Handle a gossiped user event, if its filters match this agent."""
        if not gossiped.name.startswith(PREFIX):
            return
        event = decode(gossiped.payload, ltime=gossiped.ltime)
        if event is None:
            log.warning("malformed user event", name=gossiped.name)
            return
        services = [service.record for service in self.local.services.values()]
        if not filters_match(event, self.identity.node_name, services):
            return
        if event.name == EXEC:  # never listed among the recent events
            if self._config.disable_remote_exec:
                log.info("exec ignored, remote exec is disabled", id=event.id)
            else:
                self._exec.handle_event(event.payload or b"")
        else:
            log.debug("user event received", name=event.name, id=event.id)
            self._recent.add(event)

    def resize(self, members: int) -> None:
        """Update the cluster size, which scales the full sync interval."""
        self.sync.cluster_size = members

    def server_joined(self) -> None:
        """Schedule a full sync: a server has joined, and may lack this agent's registrations."""
        self.sync.request_full(within=SERVER_UP_INTERVAL * scale(self.sync.cluster_size))

    async def fire(self, event: UserEvent) -> None:
        """Broadcast ``event`` to every agent, this one included.

        Raises:
            Refused: it is too large for gossip, or gossip is not running.
        """
        if self.cluster is None:
            raise Refused("gossip is not running")
        try:
            self.cluster.pool.user_event(f"{PREFIX}{event.name}", encode(event), coalesce=False)
        except MembershipError as error:
            raise Refused(f"the event was not sent: {error}") from error

    async def events(
        self, name: str, *, index: int = 0, wait: float = 0.0
    ) -> tuple[list[UserEvent], int]:
        """The last events called ``name``, all if that is empty, and the index of the newest.

        Waits at most ``wait`` seconds (0: ten minutes) while that index equals ``index``.
        """
        until = self._clock.now() + (min(wait, MAX_WAIT) if wait > 0 else MAX_WAIT)
        while True:
            changed = self._recent.changed
            found = self._recent.named(name)
            newest = index_of(found[-1]) if found else 1
            if newest != index or not await self._clock.wait(changed, until=until):
                return found, newest

    async def keys(
        self, *, local_only: bool, relay_factor: int, token: str = ""
    ) -> list[KeyringResponse]:
        """The gossip keys of each pool, or with ``local_only`` of the local LAN pool.

        Requests to other datacenters carry ``token``.

        Raises:
            Refused: not every member responded.
        """
        request = ListKeyrings(relay_factor)
        if local_only:
            return all_keyrings([await self._local_keyrings(request, token)])
        return await self._run_keyring_operation(request, token)

    async def change_keys(
        self, operation: str, key: str, *, relay_factor: int, token: str = ""
    ) -> None:
        """``install``, ``use`` or ``remove`` a key (base64) on every member of every pool.

        Raises:
            Refused: a member failed.
        """
        await self._run_keyring_operation(ChangeKeyrings(operation, key, relay_factor), token)

    async def _run_keyring_operation(
        self, request: ListKeyrings | ChangeKeyrings, token: str
    ) -> list[KeyringResponse]:
        """Run a keyring operation in this and every other datacenter."""
        own, server = self._config.datacenter, self._server.with_token(token)
        others = [area.datacenter for area in await server.areas() if area.datacenter != own]
        # first, so that a request that this datacenter refuses changes no other
        here = await self._local_keyrings(msgspec.structs.replace(request, with_wan=True), token)
        there = [
            operate_remote_keyrings(each, server.for_datacenter(each), request) for each in others
        ]
        return all_keyrings([here, *await asyncio.gather(*there)])

    async def _local_keyrings(self, request: ListKeyrings | ChangeKeyrings, token: str) -> Keyrings:
        """Run a keyring operation in this datacenter; a client agent sends it to a server."""
        if isinstance(self._server, RemoteServers):
            found: Keyrings = await self._server.with_token(token).operate(request)
            return found
        pools = keyring_pools(self._config.datacenter, lan=self._pool(), wan=self._pool(wan=True))
        return await operate_keyrings(pools, request)

    def coordinate(self) -> Coordinate:
        """This agent's network coordinate."""
        return self._coordinate_and_size()[0]

    def metadata(self) -> Mapping[str, str]:
        """The node metadata, as registered in the catalog."""
        return self.identity.node.meta or {}

    def stats(self) -> Mapping[str, Mapping[str, str]]:
        """``Stats`` of ``/v1/agent/self``: every leaf is text."""
        server = self._server
        found = {
            "agent": self.counts(),
            "build": {"prerelease": "", "revision": "", "version": self._config.version},
            "runtime": self_info.runtime_stats(tasks=len(asyncio.all_tasks()), cpus=self._cpus),
            "serf_lan": self.cluster.pool.stats() if self.cluster else self_info.serf_stats(1),
        }
        if isinstance(server, RemoteServers):
            known = {"known_servers": str(server.known_servers), "server": "false"}
            return {**found, "consul": known}
        raft = server.raft
        found["consul"] = {
            "acl": "enabled" if self._config.acl.enabled else "disabled",
            "bootstrap": str(self._config.bootstrap).lower(),
            "known_datacenters": str(len(server.known_areas())),
            "leader": str(raft.is_leader).lower(),
            "leader_addr": server.leader_address,
            "server": "true",
        }
        found["raft"] = self_info.raft_stats(raft)
        wan = self._pool(wan=True)
        found["serf_wan"] = wan.stats() if wan else self_info.serf_stats(1)
        return dict(sorted(found.items()))

    def postdated_leaves(self) -> dict[str, tuple[float, bool]]:
        """See :meth:`.leaf_certs.LeafCerts.postdated`."""
        return self.leaves.postdated()

    def leaf_postdated_to(self, service: str) -> int:
        """See :meth:`.leaf_certs.LeafCerts.postdated_to`."""
        return self.leaves.postdated_to(service)

    def proxy_reported(self, report: ProxyReport, token: str) -> None:
        """The servers have accepted a proxy's report, so ``token`` may write its service.

        It keeps the proxy and its instance in sync once the token that registered them is deleted.
        """
        proxy_id, service = report.proxy_id, report.service
        self.route_metrics.add(report, token)
        self.proxy_refusals.accepted(proxy_id)
        if not self._is_proxy(proxy_id):
            return
        services = self.local.services
        for id_ in (proxy_id, services[proxy_id].record.proxy.destination_service_id):
            record = services[id_].record if id_ in services else None
            if record and service == (record.proxy.destination_service_name or record.name):
                self.sync.authorized(id_, readable(token), is_proxy=True)
                if report.data_plane not in {"envoy", "grpc"}:  # it may have replaced an Envoy
                    self.lost_streams.forget(id_)

    def _is_proxy(self, service_id: str) -> bool:
        found = self.local.services.get(service_id)
        return found is not None and bool(found.record.kind)

    def self_check(self) -> SelfCheck:
        """What the configuration exposes, for ``lictor doctor``."""
        foreign = self.cluster.identity.foreign_agents() if self.cluster is not None else {}
        return self_check(
            self._config, self._runtime.disk, foreign=foreign, in_use=self._tls_in_use()
        )

    def debug_config(self) -> Mapping[str, Any]:
        """``DebugConfig`` of ``/v1/agent/self``: settings, secrets hidden."""
        shown = debug_config(self._config) | {"NodeID": self.identity.node.id}
        if self._config.default_allow and self.servers_default.denies:
            shown["DefaultIntentionPolicy"] = "deny"  # 0.6.0's proxies read their default here
        return shown

    async def join(self, address: str, *, wan: bool) -> None:
        """Join a cluster through the member at ``address``.

        Raises:
            Refused: it could not be contacted, or there is no such pool.
        """
        pool = self._pool(wan=wan)
        if pool is None:
            raise Refused("this is a client agent; only servers join the WAN pool")
        try:
            await pool.join([address])
        except MembershipError as error:
            raise Refused(str(error)) from error

    async def force_leave(self, node: str, *, prune: bool, wan: bool = False) -> None:
        """Force a failed member into the left state; a live member is not affected.

        With ``wan``, ``node`` is a server as ``name.dc``, and leaves only the WAN pool.

        Raises:
            Refused: the member is unknown.
        """
        pool = self._pool(wan=wan)
        if pool is None or all(node != each.name for each in pool.members()):
            raise Refused(f'the gossip pool has no member "{node}"')
        try:
            await pool.force_leave(node, prune=prune)
            servers = None if wan else self._pool(wan=True)
            if servers is not None:
                name = f"{node}.{self._config.datacenter}"
                if any(name == each.name for each in servers.members()):
                    await servers.force_leave(name, prune=prune)
        except MembershipError as error:
            raise Refused(str(error)) from error

    async def leave(self) -> None:
        """Leave the cluster and shut down."""
        await self._leave()

    async def reload_config(self) -> None:
        """Reload the configuration and apply the reloadable settings.

        Raises:
            Refused: it is unreadable or invalid; nothing was changed.
        """
        try:
            await self._reread()
        except RegistryError as error:
            self.reporter.conditions.note(FAILED_RELOAD, {}, is_error=False)
            log.warning(FAILED_RELOAD, error=str(error))
            if isinstance(error, InvalidConfig):
                raise Refused(str(error)) from error
            raise
        self.reporter.conditions.end(FAILED_RELOAD)

    def apply_tokens(self, config: AgentConfig) -> None:
        """Apply ``config``, which differs from the current one only in its tokens."""
        self._config = config
        if self._tokens is not None:
            self._tokens.apply_config(config.acl.tokens)
            self.replace_tokens(*configured_definitions(config))

    async def apply_config(self, config: AgentConfig) -> None:
        """Apply the services, checks, metadata and limits of ``config``.

        Raises:
            RegistryError: a definition is invalid; nothing was changed.
        """
        definitions = configured_definitions(config)
        identity = configured_identity(config, node_id=self._node_id)
        if self._tokens is not None:
            self._tokens.apply_config(config.acl.tokens)
        await self.reload(*definitions, identity=identity)
        self._config = config
