"""A running agent as the holder of credentials: puts them to use, and finds whom to ask."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import structlog

from lictor.registry.backend.membership import MembershipView
from lictor.registry.client.client import RemoteServers
from lictor.registry.cluster.cloud_join import join_addresses
from lictor.registry.cluster.cluster import Cluster
from lictor.registry.config import Listen
from lictor.registry.config.addresses import is_any
from lictor.registry.config.tls_files import read_tls_files
from lictor.registry.errors import InvalidConfig
from lictor.registry.hosts import agent_ca, renewal
from lictor.registry.hosts.configured_files import IssuedFiles, from_files
from lictor.registry.hosts.credentials import Credentials
from lictor.registry.hosts.messages import Application, CredentialRequest, Grant, Placement
from lictor.registry.membership.addresses import parse_address
from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.events import Member
from lictor.registry.model.server_tags import ServerInfo
from lictor.registry.rpc.host_channel import Answerer, HostChannel, HostConnection
from lictor.runtime.admission import AdmittedConnection
from lictor.runtime.interfaces import Runtime

from .enroll import read_invitation
from .interfaces import AgentParts
from .store import save

log = structlog.get_logger("agent")


class LocalHost:
    """Also implements :class:`~lictor.registry.server.hosts.issuer.OwnHost`."""

    def __init__(self, agent: AgentParts, runtime: Runtime) -> None:
        self._agent = agent
        self._runtime = runtime
        self.held: Credentials | None = None
        """``None`` until an adopted host has its first grant."""
        self._told_primary: Sequence[str] = ()
        """Server ports at which another server of this datacenter has found the primary."""

    @property
    def _cluster(self) -> Cluster:
        assert self._agent.cluster is not None
        return self._agent.cluster

    # -- credentials -------------------------------------------------------------------------------

    def current(self) -> Credentials:
        """What the agent uses now. Raises as :meth:`configured` does."""
        return self.held or self.configured()

    def configured(self) -> Credentials:
        """What its files have. Raises InvalidConfig or OSError."""
        tls, disk = self._agent.config.tls, self._runtime.disk
        files = read_tls_files(tls, disk)[0]
        contents = files.chain, disk.read(Path(tls.internal_rpc.key_file)), files.authorities
        chain, key, authorities = (each.decode("ascii", "ignore") for each in contents)
        try:
            return from_files(self.placement, chain=chain, key=key, authorities=authorities)
        except ValueError as error:
            raise InvalidConfig(f"{files.cert_path}: {error}") from error

    async def store(self, held: Credentials) -> None:
        """Write ``held`` to the data directory, and then use it. Raises OSError."""
        if held != self.held:
            disk = self._runtime.disk
            await disk.run_aside(partial(save, disk, self._agent.config.data_dir, held))
            self.use(held)

    def use(self, held: Credentials) -> None:
        """Put the certificates and the tokens of ``held`` to use."""
        agent, before = self._agent, self.held
        if before is None or (before.chain, before.authorities) != (held.chain, held.authorities):
            issued = IssuedFiles(held, agent.config.tls.internal_rpc.cert_file)
            agent.port.security.set_substitute(issued)
        self.held = held
        if agent.tokens is not None:
            agent.tokens.set_issued(held.grant.tokens, held.grant.replaced_tokens)
        agent.port.gate.set_own_key(agent_ca.inspect(held.chain).key_id)
        if not agent.config.server:  # a server has them in its state
            agent.port.gate.set_removed_keys(held.grant.removed_keys)

    def review_connections(self) -> None:
        """Retire the connections that were opened with earlier certificates."""
        self._agent.port.security.review_connections(now=self._runtime.clock.now())

    async def set_gossip_keys(self, grant: Grant) -> None:
        """Give all pools the keys of ``grant``, if they need them. Raises OSError."""
        if renewal.replaces_keyring(self.generation, self.gossip_keys, grant):
            wan = self._cluster.federation
            for pool in (*([wan.pool] if wan else []), self._cluster.pool):
                await pool.set_keys(grant.gossip_keys, sealed=grant.is_keyring_sealed)

    @property
    def generation(self) -> int:
        """That of the credentials in use."""
        return 0 if self.held is None else self.held.grant.generation

    @property
    def gossip_keys(self) -> Sequence[bytes]:
        """The live keyring of the LAN."""
        keyring = self._agent.port.keyring
        return () if keyring is None else keyring.keys

    @property
    def placement(self) -> Placement:
        """That of this agent, without addresses."""
        config = self._agent.config
        return Placement(
            name=config.node_name,
            datacenter=config.datacenter,
            server=config.server,
            primary_datacenter=self._agent.primary.name,
            domain=config.domain,
            acl_enabled=config.acl.enabled,
            acl_default_policy=config.acl.default_policy,
        )

    # -- the channel -------------------------------------------------------------------------------

    def serve(self, membership: MembershipView) -> Answerer | None:
        """Open the hosts' channel if this is a server, and return what answers on it."""
        server, port = self._agent.server, self._agent.port
        if isinstance(server, RemoteServers):
            return None
        from lictor.registry.server.hosts.issuer import Issuer  # a client does not load it

        answer = Issuer(server, self._runtime, membership, self).answer

        def accept(arrival: AdmittedConnection) -> HostConnection:
            chain = port.security.files_in_use()[0].chain.decode("ascii", "ignore")
            return HostConnection(arrival, self._runtime, chain, answer)

        port.multiplexer.hosts = accept
        return answer

    def channel(self, held: Credentials) -> HostChannel:
        """The way to the servers for the holder of ``held``."""
        roots = renewal.root_keys(held.grant.roots)
        if self.held is None:  # a root that is not cross-signed can only come from the CA file
            bundle = self._agent.port.security.files_in_use()[0].authorities
            trusted = agent_ca.split(bundle.decode("ascii", "ignore"))
            roots = [agent_ca.inspect(each).public_key for each in trusted]
        return HostChannel(self._runtime, key=held.key, root_keys=roots, next_key=held.next_key)

    def request(self, held: Credentials) -> CredentialRequest:
        """A request of the holder of ``held`` that confirms nothing."""
        config = self._agent.config
        addresses = config.advertise_lan, config.bind_addr, config.advertise_wan
        return CredentialRequest(
            public_key=agent_ca.public_key_of(held.key),
            addresses=tuple(dict.fromkeys(each for each in addresses if not is_any(each))),
            generation=held.grant.generation,
            enrolled_at=held.grant.enrolled_at,
            primary_servers=held.grant.placement.primary_servers,
        )

    def application(self) -> Application:
        """The request to be admitted again, under the same name. Raises InvalidConfig."""
        config = self._agent.config
        if not config.enroll_file:
            raise InvalidConfig("the agent has no -enroll-file")
        return Application(
            secret=read_invitation(Path(config.enroll_file), self._runtime.disk).secret,
            name=config.node_name,
            datacenter=config.datacenter,
            server=config.server,
        )

    async def ask_primary(self, request: CredentialRequest) -> Grant:
        """Send ``request`` from a secondary's server to the primary. Raises RegistryError."""
        held = self.current()
        live = [each.rpc_address for each in self.primary_servers()]
        remembered = held.grant.placement.primary_servers
        if told := [each for each in request.primary_servers if each not in remembered]:
            self._told_primary = told[: renewal.REMEMBERED_SERVERS]
        # Gossip cannot find a primary that was rebuilt at another address: it has another key.
        join = self._agent.config.retry_join_wan
        others = [] if live else [*self._told_primary, *await self._server_ports(join)]
        return await self.channel(held).ask([*live, *others, *remembered], request)

    # -- the cluster -------------------------------------------------------------------------------

    @property
    def members(self) -> int:
        """The size of the LAN pool."""
        return self._cluster.pool.size

    def servers(self) -> list[ServerInfo]:
        """The live servers of this datacenter."""
        return self._agent.servers()

    def wan_members(self) -> Sequence[Member]:
        """The servers of all datacenters."""
        return self._cluster.federation.pool.members() if self._cluster.federation else ()

    def primary_servers(self) -> list[ServerInfo]:
        """The live servers of the primary datacenter, as far as this agent sees the WAN."""
        return self._cluster.wan_servers(self.placement.primary_datacenter)

    @property
    def is_cut_off(self) -> bool:
        """Whether the agent lacks a leader or a connection, which old credentials can cause."""
        server = self._agent.server
        if not isinstance(server, RemoteServers):
            return not server.known_leader
        return not self.servers() or server.disconnected_for > 0

    @property
    def is_behind_primary(self) -> bool:
        """Whether this is a secondary's server that sees no primary, or a later generation."""
        place = self.placement
        if not place.server or place.datacenter == place.primary_datacenter:
            return False
        theirs = [each.host_generation for each in self.primary_servers()]
        return not theirs or max(theirs) > self.generation

    async def server_addresses(self, held: Credentials) -> list[str]:
        """Where to ask: the live servers, the remembered ones, and those of ``retry_join``."""
        config, live = self._agent.config, [each.rpc_address for each in self.servers()]
        found = [*self._runtime.rng.sample(live, len(live)), *held.grant.placement.servers]
        return found + (await self._server_ports(config.retry_join) if self.is_cut_off else [])

    async def unseen_servers(self) -> list[str]:
        """The server ports of the hosts to join that gossip does not show as live servers."""
        config = self._agent.config
        live = {each.rpc_address for each in (*self.servers(), *self.primary_servers())}
        wan = config.retry_join_wan if self.is_behind_primary else ()
        ports = await self._server_ports((*config.retry_join, *wan))
        return [each for each in ports if each not in live]

    async def _server_ports(self, join: Sequence[str]) -> list[str]:
        port = self._agent.config.ports.server
        with suppress(MembershipError, OSError):  # the join reports it
            gossip = await join_addresses(join, self._runtime.offload) if join else ()
            return [Listen(parse_address(each, port)[0], port).text for each in gossip]
        return []

    async def rejoin(self, place: Placement) -> None:
        """Join the servers of ``place`` that gossip has lost, as with a retired key."""
        cluster = self._cluster
        if not place.server and self.is_cut_off:  # rebuilt servers have another cluster ID
            cluster.identity.renewed_by = place.join
            cluster.identity.request_recheck()
        try:
            if len(self.servers()) < len(place.join):
                await cluster.join(list(place.join))
            if cluster.federation and place.join_wan and not self.primary_servers():
                await cluster.federation.pool.join(place.join_wan)
        except MembershipError as error:
            log.warning("join failed", error=str(error))
