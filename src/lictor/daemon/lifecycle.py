"""The lifecycle of a running agent: join, listen, reload, leave and shut down."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from ssl import SSLContext
from typing import TYPE_CHECKING, Final

import structlog
from msgspec.structs import replace

from lictor.client.http.agent_socket import GRPC_SUFFIX, HTTP_SUFFIX
from lictor.dns.server import DNSServer
from lictor.process.log_output import LOGS
from lictor.registry.agent.acl.tokens import AgentTokens
from lictor.registry.agent.facade import AgentFacade
from lictor.registry.backend.membership import MembershipView
from lictor.registry.client.client import RemoteServers
from lictor.registry.cluster.client_cluster import ClientCluster
from lictor.registry.cluster.cluster import Cluster, ClusterParts
from lictor.registry.cluster.consul_members import ConsulFilter
from lictor.registry.cluster.pools import lan_pool, wan_pool
from lictor.registry.cluster.tags import agent_tags
from lictor.registry.config import AgentConfig, Listen
from lictor.registry.config.exposure import LAN_KEYRING
from lictor.registry.config.reload import reload
from lictor.registry.config.secrets.tokens import FileTokens, with_tokens
from lictor.registry.config_entries.bootstrap import bootstrap_commands
from lictor.registry.http.server.server import HTTPServer
from lictor.registry.membership.events import Event
from lictor.registry.membership.key_reload import offer_key
from lictor.registry.membership.metrics import MembershipMetrics
from lictor.registry.membership.pool import Pool
from lictor.registry.model.server_tags import ServerInfo
from lictor.registry.telemetry.collector import Sample, Telemetry
from lictor.registry.telemetry.sinks import Sink, push_metrics
from lictor.runtime.descriptors import Priority
from lictor.runtime.interfaces import Listener, Runtime
from lictor.runtime.tasks import shield

from .caches import maintain_caches
from .grpc_ports import GRPCPorts
from .hosts.copies import CopyDetector
from .hosts.keeper import CredentialKeeper
from .listeners import listener_errors, with_ipv4
from .monitoring import Monitoring
from .options import dns_options, quota_settings, recursors, rules
from .rpc_port import RPCPort
from .unix_socket import open_like, remove_stale_socket, set_permissions

if TYPE_CHECKING:
    from lictor.registry.migration.endpoint import MigrationEndpoint
    from lictor.registry.server.server import Server

    from .auto_encrypt import AutoEncrypt
    from .server_role import ServerRole
    from .watch_handlers import Watch, Watches

log = structlog.get_logger("agent")

REMOVAL_NOTICE: Final = 12.0
"""Seconds for which a removed agent keeps its ports open. Proxies retry at least every five."""


class RunningAgent:
    """An agent with its listeners. Made by :func:`~.assemble.start_agent`."""

    def __init__(
        self,
        config: AgentConfig,
        *,
        server: Server | RemoteServers,
        role: ServerRole | None,
        host: AgentFacade,
        http: HTTPServer,
        dns: DNSServer,
        rpc: Listener | None,
        membership: MembershipView,
        port: RPCPort,
        runtime: Runtime,
        node_id: str,
        telemetry: Telemetry,
        grpc: GRPCPorts,
        tokens: AgentTokens | None,
        sinks: tuple[Sink, ...] = (),
    ) -> None:
        self.config = config
        self.server = server
        self.role = role
        """What only a server has; ``None`` on a client agent."""
        self.host = host
        self.node_id = node_id
        self.http_addresses: list[Listen] = []
        self.https_addresses: list[Listen] = []
        self.dns_addresses: list[tuple[str, int]] = []
        self._http = http
        self._dns = dns
        self._rpc = rpc
        self._membership = membership
        self.primary = membership.primary
        self._grpc = grpc
        self.tokens = tokens
        self.reloading = asyncio.Lock()
        """Held from reading the configuration until it is applied."""
        self.port = port
        self._runtime = runtime
        self._gossip_runtime = port.for_peers(runtime, Priority.GOSSIP)
        self._telemetry = telemetry
        self._sinks = sinks
        self._monitoring = Monitoring(
            config, http.context, port.security, role.server if role else None
        )
        self._cache_task: asyncio.Task[None] | None = None
        self._flushing: asyncio.Task[None] | None = None
        self.cluster: Cluster | None = None
        self.migration: MigrationEndpoint | None = None
        self.auto_encrypt: AutoEncrypt | None = None
        self.credentials = CredentialKeeper(self, runtime, membership)
        port.gate.on_refused = self.credentials.refresh_soon
        self.copy = CopyDetector(self, runtime, lambda: self.credentials.held)
        if role is not None:
            host.address_conflict = lambda: role.former_address.conflict
        self._leaving: asyncio.Task[None] | None = None
        self._watches: Watches | None = None
        self._pools: list[Pool] = []
        """The gossip pools that are encrypted, the LAN's first."""
        self._never: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()

    @property
    def failed(self) -> asyncio.Future[BaseException]:
        """Done when the server has stopped on a disk failure."""
        if self.role is not None:
            return self.role.server.raft.failed
        return self._never

    async def apply_config(self, read_again: AgentConfig) -> None:
        """Reload: apply the settings of ``read_again`` that need no restart.

        Raises:
            InvalidConfig: a setting is invalid, such as a recursor or a watch. Certificates are
                applied before service definitions; nothing else was changed.
        """
        reloaded = reload(self.config, self._grpc.served(read_again))
        others = recursors(reloaded.config)
        bootstrap_entries = bootstrap_commands(reloaded.config.config_entries.bootstrap)
        watches = self._watches_of(reloaded.config)
        self.port.apply_config(reloaded.config)
        await self.host.apply_config(reloaded.config)
        self._dns.configure(dns_options(reloaded.config), others)
        self._http.admit(
            reloaded.config.limits.http_max_conns_per_client,
            reloaded.config.limits.http_max_conns_per_local_client,
        )
        self._grpc.limit(reloaded.config.limits.grpc_max_conns_per_client)
        if self.role is not None:
            self.role.server.leader.set_bootstrap_entries(bootstrap_entries)
            self.role.server.quota.configure(quota_settings(reloaded.config))
        self._telemetry.names.rules = rules(reloaded.config)
        LOGS.show_from(reloaded.config.log_level)
        has_new_paths = not self.http_addresses and reloaded.config.tls != self.config.tls
        if "watches" in reloaded.applied or has_new_paths:
            self._watch(watches)
        self.config = reloaded.config
        needs_restart, self.host.key_warning = reloaded.ignored, ""
        if "encrypt" in needs_restart and read_again.encrypt and self._pools:
            needs_restart = tuple(path for path in needs_restart if path != "encrypt")
            self.host.key_warning = await self._offer_key(read_again.encrypt)
        self.host.needs_restart = needs_restart
        log.info(
            "configuration reloaded",
            applied=",".join(reloaded.applied),
            needs_restart=",".join(needs_restart),
        )

    async def _offer_key(self, key: str) -> str:
        """Apply a changed ``encrypt``; log and return what the operator has left to do."""
        held = self.credentials.held
        is_issued = held is not None and bool(held.grant.gossip_keys)
        has_file = not (self.config.dev or self.config.disable_keyring_file)
        path = Path(self.config.data_dir) / LAN_KEYRING if has_file else None
        outcome = await offer_key(key, self._pools, self._runtime.disk, path, is_issued=is_issued)
        if outcome.is_installed:  # otherwise the next reload warns again
            self.config = replace(self.config, encrypt=key)
        if outcome.warning:
            log.warning(outcome.warning)
        return outcome.warning

    def apply_tokens(self, tokens: FileTokens) -> None:
        """Use ``tokens``, which have changed in the files. No other setting is applied."""
        self.config = with_tokens(self.config, tokens)
        self.host.apply_tokens(self.config)
        if self._watches is not None:
            self._watches.replace_tokens(self._watches_of(self.config))

    async def join(self, give_up: Callable[[], None]) -> None:
        """Start gossip and join. ``give_up`` stops the agent when its join retries are exhausted.

        Raises:
            InvalidConfig: the keyring file is invalid.
            MembershipError: no ``start_join`` address could be joined.
            OSError: the gossip address cannot be bound.
        """
        server = self.role.server if self.role else None
        identity = self.port.identity
        if server is not None:
            identity.of_raft = lambda: server.raft.cluster_id
        raft_id = server.raft.node_id if server else None
        memory = server.quota.own_memory_bytes if server else 0
        tags = agent_tags(self.config, node_id=self.node_id, raft_id=raft_id, memory_bytes=memory)
        metrics = MembershipMetrics(self.port.metrics)
        wan = await self._open_wan(tags, metrics) if server else None
        if wan is not None:
            tags["wan_join_port"] = str(wan.address[1])
            identity.wan_members = wan.members
        pool = lan_pool(
            self.config,
            self._gossip_runtime,
            keyring=self.port.keyring,
            boundary=identity,
            aliens=ConsulFilter(identity.report),
            tags=identity.tagged(tags),
            events=self._on_lan_event,
            metrics=metrics,
        )
        self._pools = [each for each in (pool, wan) if each is not None and each.own_keys]
        parts = ClusterParts(
            pool=pool,
            membership=self._membership,
            identity=identity,
            on_event=self.host.handle_event,
            resized=self.host.resize,
            met_server=self.host.server_joined,
            rpc_failures=self.port.failures,
        )
        cluster: Cluster
        if self.role is None:
            cluster = ClientCluster(self.config, self._runtime, parts)
        else:
            cluster = self.role.build_cluster(parts, wan, self.host.reporter.health)
        self.cluster = self.host.cluster = cluster
        self.host.reporter.measure = cluster.measurements
        cluster.on_server_change = self.credentials.notice_servers
        with listener_errors("gossip", self.config.listeners.serf_lan):
            await cluster.start(give_up=give_up)
        if self.role is not None:
            self.migration = self.role.start_migration(pool)
        self.credentials.start()

    def _on_lan_event(self, event: Event) -> None:
        assert self.cluster is not None
        self.cluster.receive(event)
        self.copy.observe(event)

    def _on_wan_event(self, event: Event) -> None:
        self._membership.primary.observe_wan(event)
        if self.cluster is not None:
            self.cluster.receive_wan(event)

    async def _open_wan(self, tags: dict[str, str], metrics: MembershipMetrics) -> Pool | None:
        """Start a server's WAN pool; ``None`` if WAN gossip is disabled."""
        listen = self.config.listeners.serf_wan
        if listen is None:
            return None
        pool = wan_pool(
            self.config,
            self._gossip_runtime,
            listen,
            issued=self.credentials.held,
            aliens=ConsulFilter(self.port.identity.report),
            tags=tags,
            events=self._on_wan_event,
            metrics=metrics,
        )
        with listener_errors("WAN gossip", listen):
            await pool.start()
        return pool

    async def leave(self) -> None:
        """Leave the cluster gracefully; call :meth:`close` next. Concurrent callers all wait."""
        if self._leaving is None:
            self._leaving = asyncio.get_running_loop().create_task(self._leave())
        await shield(self._leaving)

    @property
    def leaving(self) -> bool:
        """Whether :meth:`leave` was called."""
        return self._leaving is not None

    async def _leave(self) -> None:
        if self.cluster is not None:
            await self.credentials.close()
            await self.host.retire()
            if self.role is not None:
                await self.role.server.hand_over()
            await self.cluster.close(leave=True)

    async def announce_removal(self) -> None:
        """Make this host's proxies fail closed; call :meth:`close` next.

        They would take a plain exit for an outage, and go on with the leaves that they have.
        """
        reason = "this host is no longer a member of the cluster; the agent's log says why"
        self._grpc.announce_removal(reason)
        await self._http.announce_removal(reason)
        await self.credentials.close()
        await self.host.retire()
        await self._dns.close()
        await self._stop_gossip()
        await self._runtime.clock.sleep(REMOVAL_NOTICE)

    def servers(self) -> list[ServerInfo]:
        """The live servers, according to gossip."""
        return self._membership.servers()

    async def listen(self) -> None:
        """Open every listener.

        Raises:
            InvalidConfig: a Unix socket's owner cannot be set, or a watch is invalid.
            OSError: an address cannot be bound.
        """
        for address in with_ipv4(self.config.listeners.http):
            bound = await self._serve_http("HTTP", address)
            self.http_addresses.append(bound)
            log.info("http listener started", address=bound.host, port=bound.port)
        secured = self.port.security.https
        for address in with_ipv4(self.config.listeners.https):
            bound = await self._serve_http("HTTPS", address, secured)
            self.https_addresses.append(bound)
            if secured() is None:
                log.warning("https without a certificate", port=bound.port)
        for address in with_ipv4(self.config.listeners.dns):
            with listener_errors("DNS", address):
                self.dns_addresses.append(await self._dns.serve(address.host, address.port))
        self.host.xds = await self._grpc.start(
            self.host,
            self.server,
            tokens=self.tokens,
            tls=self.port.security.grpc,
            http=self._http,
        )
        self._cache_task = asyncio.get_running_loop().create_task(maintain_caches(self._runtime))
        self._monitoring.start()
        if self._sinks:
            flushing = push_metrics(self._sinks, self._measured, self._runtime)
            self._flushing = asyncio.get_running_loop().create_task(flushing)
        self._watch(self._watches_of(self.config))

    async def listen_beside(self, control: Path) -> None:
        """Serve HTTP and gRPC on Unix sockets beside the ``control`` socket. Raises OSError."""
        listeners = self.config.listeners
        await open_like(listeners.http, f"{control}{HTTP_SUFFIX}", self._http.serve_as_loopback)
        if listeners.grpc:
            await open_like(listeners.grpc, f"{control}{GRPC_SUFFIX}", self._grpc.serve_socket)

    def _measured(self) -> Iterator[Sample]:
        self._monitoring.note_scrape()
        return self._telemetry.measured()

    def _watches_of(self, config: AgentConfig) -> Sequence[Watch]:
        """The watch handlers of ``config``.

        Raises:
            InvalidConfig: one is invalid, or there is no HTTP address for them to query.
        """
        if not config.watches:
            return ()
        from .watch_handlers import watches_of  # few agents have any

        return watches_of(config, self.http_addresses, self.https_addresses)

    def _watch(self, watches: Sequence[Watch]) -> None:
        """Replace the running watches with ``watches``."""
        if watches and self._watches is None:
            from .watch_handlers import Watches

            self._watches = Watches(lambda: self.tokens.default if self.tokens else "")
        if self._watches is not None:
            self._watches.start(watches)  # it remembers which events were delivered

    async def _serve_http(
        self, what: str, address: Listen, secured: Callable[[], SSLContext | None] | None = None
    ) -> Listen:
        """Serve HTTP at ``address``; return the address that was bound."""
        socket = Path(address.host) if address.is_unix else None
        with listener_errors(what, address):
            if socket is not None:
                remove_stale_socket(socket)
            listener = await self._http.serve(address.host, address.port, secured=secured)
            if socket is not None:
                set_permissions(socket, self.config.unix_sockets)
        # BusyBox's wget tries only ::1 for localhost. Clients that fall back to 127.0.0.1 must
        # keep that source address if it decides whether they may write.
        if address.host == "0.0.0.0" and not self.config.http_config.allow_write_http_from:  # noqa: S104
            try:
                await self._http.serve("::1", listener.address[1], secured=secured)
            except OSError as error:
                log.debug("not listening on ::1", error=str(error))
        return Listen(*listener.address)

    async def close(self) -> None:
        """Stop listening, then shut down. Every acknowledged write is on disk."""
        for task in (self._flushing, self._cache_task):
            if task is not None:
                task.cancel()
        await self._grpc.close()  # first, so that no proxy is configured by a half-closed agent
        await self.credentials.close()
        steps: tuple[Callable[[], Awaitable[None]], ...] = (
            self._monitoring.close,
            self._http.close,
            self._dns.close,
            self.host.close,
            self._stop_gossip,
            self.server.close,
        )
        if self._watches is not None:
            self._watches.end()
        if self.role is not None:
            await self.role.former_address.close()
            await self.role.server.hand_over()  # while requests are still served
        if self.auto_encrypt is not None:
            await self.auto_encrypt.close()
        if self._rpc is not None:
            await self._rpc.close()
        if self.role is not None:
            await self.role.drain()
        for step in steps:
            await step()

    async def _stop_gossip(self) -> None:
        if self.migration is not None:
            await self.migration.close()
        if self.cluster is not None:
            await self.cluster.close()
        await self.copy.close()
