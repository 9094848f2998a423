"""Builds and starts an agent from its configuration. ``server_role.py`` has a server's parts.

``lictor agent`` and ``lictor.testing`` both use it, with different runtimes.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

import msgspec
from prometheus_client import CollectorRegistry, ProcessCollector

from lictor.dns.backend import Cached
from lictor.dns.metrics import DNSMetrics
from lictor.dns.server import DNSServer
from lictor.raft.config import RaftConfig
from lictor.registry.agent.acl.cache import ACLCache
from lictor.registry.agent.acl.tokens import AgentTokens
from lictor.registry.agent.cache import Cache
from lictor.registry.agent.facade import AgentFacade
from lictor.registry.agent.mesh.leaf_metrics import LeafMetrics
from lictor.registry.backend.membership import MembershipView
from lictor.registry.backend.token_scoped import TokenScopedBackend
from lictor.registry.client.client import RemoteServers
from lictor.registry.cluster.admission.server_roster import ServerRoster
from lictor.registry.cluster.affiliation import AffiliationFile
from lictor.registry.cluster.identity import ClusterIdentity
from lictor.registry.cluster.pools import load_keyring
from lictor.registry.config import AgentConfig, InvalidConfig, Listen
from lictor.registry.datadir.checksums import ChecksummedDisk
from lictor.registry.hosts.certificate_names import DEFAULT_DOMAIN
from lictor.registry.hosts.credentials import Credentials
from lictor.registry.http.server.server import HTTPServer
from lictor.registry.model.questions.base import Question
from lictor.registry.queries.answer import Answer
from lictor.registry.telemetry.caller_metrics import CallerMetrics
from lictor.registry.telemetry.collector import Telemetry
from lictor.registry.telemetry.read_metrics import ReadMetrics
from lictor.runtime.conditions import COLLECTOR, CURRENT
from lictor.runtime.descriptors import Priority
from lictor.runtime.interfaces import Listener, Runtime, uuid4

from .caches import cache_budget
from .diagnostics import Diagnostics
from .grpc_ports import GRPCPorts
from .hosts.copies import copy_refusal, report_copy
from .hosts.keeper import stored_credentials, tls_substitute
from .hosts.lost_server import refuse_if_replaced
from .lifecycle import RunningAgent
from .listeners import listener_errors
from .options import agent_tokens, check_tls, dns_options, http_config, names, recursors, sinks
from .rpc_port import RPCPort, serve_calls

if TYPE_CHECKING:
    from lictor.raft.storage.interfaces import Storage
    from lictor.registry.server.server import Server

    from .auto_encrypt import AutoEncrypt
    from .server_role import ServerRole

FIRST_SYNC_TIMEOUT: Final = 3.0
"""Seconds for which a server that has imported a snapshot holds its listeners back."""


async def start_agent(
    config: AgentConfig,
    runtime: Runtime,
    *,
    storage: Callable[[AgentConfig], Storage] | None = None,
    stop: Callable[[], None] = lambda: None,
    give_up: Callable[[], None] = lambda: None,
    read_config: Callable[[], AgentConfig] | None = None,
    tune: Callable[[RaftConfig], RaftConfig] = lambda raft: raft,
    embedded: bool = False,
    joined: Callable[[RunningAgent], Awaitable[None]] | None = None,
    waiting: Callable[[str], None] = lambda _: None,
) -> RunningAgent:
    """Start an agent; it is serving when this returns.

    ``stop`` is called when it is asked to leave, ``give_up`` when its join retries are exhausted,
    and ``read_config`` on a reload; without that, a reload keeps the current configuration.
    ``storage`` opens Raft's log, in place of the data directory's.
    ``tune`` adjusts Raft's settings. An ``embedded`` agent leaves structlog's configuration alone.
    ``joined`` is awaited when Raft and gossip run, before the first sync and the API's listeners.
    ``waiting`` is called often with what ``import_snapshot`` waits for; its error ends the start.

    Raises:
        InvalidConfig: the configuration is invalid or unsupported.
        MembershipError: a join has failed, or this server's hosts follow other servers.
        OSError: a listener cannot be bound.
        StorageError: the stored data cannot be used.
    """
    if refusal := copy_refusal(config, runtime):
        raise InvalidConfig(refusal)
    runtime = replace(runtime, caches=cache_budget(config, runtime))
    has_run = False
    if config.data_dir and not config.dev:
        disk = ChecksummedDisk(runtime.disk, Path(config.data_dir))
        disk.verify()
        runtime = replace(runtime, disk=disk)
        if config.consul_data_dir:
            from lictor.registry.agent.takeover.swap import take_over  # only during a migration

            await take_over(config, runtime)
        has_run = "node-id" in runtime.disk.names(Path(config.data_dir))
    node_id = _node_id(config, runtime)
    issued = stored_credentials(config, runtime)
    port = _rpc_port(config, runtime, issued)
    await refuse_if_replaced(config, runtime, port.keyring, issued)
    tokens = agent_tokens(config, runtime)
    membership = MembershipView(config.datacenter, config.primary_datacenter)
    log_storage = rpc = role = None
    if config.server:
        from .server_role import open_storage  # a client loads none of this

        log_storage = (storage or open_storage)(config)
        with listener_errors("RPC", config.listeners.rpc):
            network = port.for_peers(runtime, Priority.RAFT).network
            rpc = await serve_calls(config.listeners.rpc, port, network)
        config = _with_rpc_port(config, rpc.address[1])
    grpc = GRPCPorts(
        config, port.budgeted(runtime, Priority.CLIENT), port.descriptors, port.metrics
    )
    try:
        await grpc.bind(
            has_certificate=port.security.grpc() is not None or config.tls.grpc.use_auto_cert
        )
        config = grpc.served(config)
        server: Server | RemoteServers
        if log_storage is None:
            roster = ServerRoster(runtime.clock, membership.servers, port.callers)
            server = RemoteServers(
                runtime,
                membership.servers,
                callers=port.callers(check=roster.check if config.acl.enabled else None),
                hold=config.performance.rpc_hold_timeout,
                agents=membership.size,
                judged=config.acl.enabled,
                node=config.node_name,
                limiter=port.limiter,
            )
        else:
            from .server_role import ServerRole

            role = ServerRole(
                config,
                runtime,
                log_storage,
                port=port,
                node_id=node_id,
                tokens=tokens,
                membership=membership,
                tune=tune,
            )
            server = role.server
        running = _assemble_agent(
            config,
            runtime,
            server=server,
            role=role,
            tokens=tokens,
            port=port,
            rpc=rpc,
            membership=membership,
            grpc=grpc,
            node_id=node_id,
            stop=stop,
            read_config=read_config,
        )
        running.credentials.restore(issued)
        if config.auto_encrypt.tls and isinstance(server, RemoteServers):
            running.auto_encrypt = _auto_encrypt(running, runtime, server, tokens)
    except BaseException:
        await grpc.close()
        if rpc is not None:
            await rpc.close()
        raise
    CURRENT.set(running.host.reporter.conditions)
    if not embedded:
        COLLECTOR.install()
    return await _started(running, give_up, joined, waiting, has_run=has_run)


async def run_refused_copy(config: AgentConfig, runtime: Runtime) -> None:
    """What a refused copy does in place of :func:`start_agent`. It opens no listener."""
    if (issued := stored_credentials(config, runtime)) is not None:
        await report_copy(config, runtime, _rpc_port(config, runtime, issued), issued)


def _rpc_port(config: AgentConfig, runtime: Runtime, issued: Credentials | None) -> RPCPort:
    domain = config.domain
    if issued is not None and domain.strip(".") != DEFAULT_DOMAIN:
        from lictor.registry.hosts.agent_ca import certificate_domain  # loads cryptography

        domain = certificate_domain(issued.grant.roots, domain)
    return RPCPort(
        config,
        runtime,
        keyring=load_keyring(config, runtime, issued=issued),
        metrics=CollectorRegistry(),
        identity=_identity(config, runtime),
        substitute=tls_substitute(issued, config),
        certificate_domain=domain,
    )


async def _started(
    running: RunningAgent,
    give_up: Callable[[], None],
    joined: Callable[[RunningAgent], Awaitable[None]] | None,
    waiting: Callable[[str], None],
    *,
    has_run: bool,
) -> RunningAgent:
    try:
        if running.role is not None:
            await running.role.start()
        await running.join(give_up)
        importer = running.role if running.role and running.role.awaits_import else None
        if importer is not None:
            await importer.import_snapshot(waiting)
        if joined is not None:
            await joined(running)
        if running.auto_encrypt is not None:
            await running.auto_encrypt.start()
        await running.host.begin(has_run=has_run)
        if importer is not None:  # the snapshot may lack this host's services
            await running.host.sync.settle_node(within=FIRST_SYNC_TIMEOUT)
        await running.listen()
    except BaseException:
        await running.close()
        raise
    return running


def _auto_encrypt(
    running: RunningAgent, runtime: Runtime, servers: RemoteServers, tokens: AgentTokens | None
) -> AutoEncrypt:
    from .auto_encrypt import AutoEncrypt  # loads cryptography

    config, port = running.config, running.port
    issuer = RemoteServers(
        runtime,
        running.servers,
        callers=port.auto_encrypt_callers(),
        hold=config.performance.rpc_hold_timeout,
    )
    return AutoEncrypt(
        config,
        runtime,
        port.security,
        issuer=issuer,
        servers=servers,
        tokens=tokens,
        on_first=running.host.server_joined,
    )


def _assemble_agent(
    config: AgentConfig,
    runtime: Runtime,
    *,
    server: Server | RemoteServers,
    role: ServerRole | None,
    tokens: AgentTokens | None,
    port: RPCPort,
    rpc: Listener | None,
    membership: MembershipView,
    grpc: GRPCPorts,
    node_id: str,
    stop: Callable[[], None],
    read_config: Callable[[], AgentConfig] | None,
) -> RunningAgent:
    """Build what servers and client agents share: the local agent, HTTP and DNS."""

    async def reread() -> None:
        async with running.reloading:  # the last reload wins
            await running.apply_config(read_config() if read_config else running.config)

    async def leave() -> None:
        port.identity.forget()
        if not running.leaving:
            stop()  # the process completes the leave even if the caller disconnects
        await running.leave()

    host = AgentFacade(
        config,
        runtime=runtime,
        server=server,
        node_id=node_id,
        leave=leave,
        reread=reread,
        cpus=os.cpu_count() or 1,
        check_tls=check_tls(config, port.security),
        tls_in_use=port.security.files_in_use,
        tokens=tokens,
    )
    LeafMetrics(port.metrics, host.leaves)
    port.metrics.register(host.route_metrics)
    if role is not None:
        role.server.watches.deltas.within(runtime.caches, "deltas")
    cache = Cache(server, runtime)
    dns_backend, cached = _dns_reads(server, cache, tokens, lambda: http.context.acl_cache)
    dns = DNSServer(
        dns_options(config),
        runtime=port.budgeted(runtime, Priority.CLIENT),
        registry=dns_backend,
        node_name=config.node_name,
        datacenter=config.datacenter,
        metrics=DNSMetrics(port.metrics),
        domain=config.domain,
        alt_domain=config.alt_domain,
        recursors=recursors(config),
        cached=cached,
        sockets=config.dns_config.udp_sockets,
    )
    process = Diagnostics(runtime.clock)
    telemetry = Telemetry(port.metrics, process.runtime_facts, names(config))
    http: HTTPServer = HTTPServer(
        msgspec.structs.replace(
            http_config(config, node_id, telemetry.names),
            find_primary=lambda: membership.primary.name,
        ),
        runtime=port.budgeted(runtime, Priority.CLIENT),
        server=server,
        agent=host,
        metrics=port.metrics,
        process=process,
        names=dns,
        envoy_warnings=_envoy_warnings,
        cache=cache,
        tokens=tokens,
        limiter=port.limiter,
        workers=role.server.evaluator.workers if role else None,
    )
    if tokens is not None:
        tokens.listeners.append(lambda _: dns.forget())
    if http.context.acl_cache is not None:
        http.context.acl_cache.response_caches.append(dns.forget)
    ProcessCollector(registry=port.metrics)
    CallerMetrics(port.metrics, http.workers)
    ReadMetrics(
        port.metrics,
        budget=runtime.caches,
        cache=cache,
        answers=server.copies.owner if isinstance(server, RemoteServers) else server.answers,
        uplink=server.uplink if isinstance(server, RemoteServers) else None,
        watches=lambda: role.server.watches.count if role else 0,
    )
    running = RunningAgent(
        config,
        server=server,
        role=role,
        host=host,
        http=http,
        dns=dns,
        rpc=rpc,
        membership=membership,
        port=port,
        runtime=runtime,
        node_id=node_id,
        telemetry=telemetry,
        grpc=grpc,
        tokens=tokens,
        sinks=sinks(config),
    )
    return running


def _dns_reads(
    server: Server | RemoteServers,
    cache: Cache,
    tokens: AgentTokens | None,
    acl_cache: Callable[[], ACLCache | None],
) -> tuple[Server | RemoteServers | TokenScopedBackend, Cached]:
    """The backend of DNS and its cached read. On a client agent, both check the token's record."""
    is_client = isinstance(server, RemoteServers)

    def checked_token() -> str:
        if (secret := tokens.current_dns() if tokens else "") and (acls := acl_cache()):
            acls.refuse_ended(secret)
            acls.follow(secret)
        return secret

    scoped = None
    if tokens is not None:
        token = checked_token if is_client else tokens.current_dns
        scoped = TokenScopedBackend(server, token, server.acl_settings)

    async def cached(question: Question) -> tuple[Answer, float]:
        if scoped and is_client and (acls := acl_cache()):
            await acls.require_valid(scoped.secret)
        found = await cache.get(scoped.attach_token(question) if scoped else question)
        return found.answer, found.age

    return scoped or server, cached


def _with_rpc_port(config: AgentConfig, port: int) -> AgentConfig:
    """``config`` with the RPC port that was actually bound, in case it was 0."""
    rpc = Listen(config.listeners.rpc.host, port)
    return msgspec.structs.replace(
        config, listeners=msgspec.structs.replace(config.listeners, rpc=rpc)
    )


def _identity(config: AgentConfig, runtime: Runtime) -> ClusterIdentity:
    directory = Path(config.data_dir) if config.data_dir and not config.dev else None
    file = None if config.server else AffiliationFile(runtime.disk, directory)
    return ClusterIdentity(runtime.clock, file)


def _node_id(config: AgentConfig, runtime: Runtime) -> str:
    """The node ID: as configured, as stored in the data directory, or a new one.

    Raises:
        InvalidConfig: the stored ID is not a UUID. A new one would make this another node.
    """
    if config.dev or not config.data_dir:
        return config.node_id or uuid4(runtime.rng)
    path = Path(config.data_dir) / "node-id"
    stored = ""
    try:
        stored = runtime.disk.read(path).decode("utf-8", "replace").strip()
        if stored:
            UUID(stored)
    except FileNotFoundError:
        pass  # the first start in this directory
    except ValueError as error:
        raise InvalidConfig(f"{path} holds no node ID: {stored[:40]!r} is not a UUID") from error
    node_id = config.node_id or stored or uuid4(runtime.rng)
    if node_id != stored:
        runtime.disk.write_atomic(path, node_id.encode())
    return node_id


def _envoy_warnings(config: Mapping[str, Any]) -> list[str]:
    from lictor.connect.xds.bootstrap import config_warnings  # here, since few agents need it

    return config_warnings(config)
