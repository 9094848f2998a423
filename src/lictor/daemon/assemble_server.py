"""Builds the server role of an agent: Raft, the leader's routines, the CA and the federation."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import structlog
from msgspec.structs import replace
from prometheus_client import CollectorRegistry

from lictor.raft.config import RaftConfig
from lictor.raft.node.node import Node
from lictor.raft.storage.interfaces import Storage
from lictor.raft.transport.tcp import PeerTransport
from lictor.registry.acl.auth.http_client import RealHTTPClient
from lictor.registry.agent.acl.tokens import AgentTokens
from lictor.registry.backend.membership import MembershipView
from lictor.registry.config import AgentConfig, Listen
from lictor.registry.config_entries.bootstrap import bootstrap_commands
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.join import Site
from lictor.registry.server.acl.enforcer import ACLEnforcer
from lictor.registry.server.acl.token_lifecycle import TokenLifecycle
from lictor.registry.server.ca.join_survey import Survey
from lictor.registry.server.datacenters import RemoteDatacenters
from lictor.registry.server.federation.join import Joiner
from lictor.registry.server.federation.primary import Primary
from lictor.registry.server.forwarding import Forwarder
from lictor.registry.server.hosts.cleanup import HostCleanup
from lictor.registry.server.hosts.invitations import InvitationEndpoint
from lictor.registry.server.hosts.rotation_survey import RotationSurvey
from lictor.registry.server.hosts.rotator import Rotator
from lictor.registry.server.leader.coordinates import CoordinateLimits
from lictor.registry.server.leader.features import FeatureRoutine
from lictor.registry.server.leader.loop import LeaderLoop
from lictor.registry.server.operations.acl_dry_run import ACLDryRunEndpoint
from lictor.registry.server.operations.audit import AuditEndpoint
from lictor.registry.server.operations.federation import FederationEndpoint
from lictor.registry.server.operations.format_hold import FormatEndpoint
from lictor.registry.server.operations.mesh import MeshEndpoint
from lictor.registry.server.operations.mesh_root import MeshRootEndpoint
from lictor.registry.server.operations.promotion import PromotionEndpoint
from lictor.registry.server.operations.quota import QuotaEndpoint
from lictor.registry.server.operations.rotation import RotationEndpoint
from lictor.registry.server.operations.snapshots import SnapshotEndpoint
from lictor.registry.server.operations.taps import TapEndpoint
from lictor.registry.server.operations.tokens import TokenEndpoint
from lictor.registry.server.reconcile import Member
from lictor.registry.server.replica import Replica
from lictor.registry.server.server import Server
from lictor.registry.server.traffic.flows import Retention
from lictor.registry.snapshots.service import Snapshots
from lictor.registry.telemetry.server_metrics import ServerMetrics
from lictor.runtime.interfaces import Runtime

from .options import (
    acl_settings,
    history_retention,
    quota_settings,
    raft_config,
    replicates_tokens,
    schedule,
    within_memory,
)
from .rpc_port import RAFT, RPCPort
from .secondary_parts import SecondaryParts, secondary_parts

if TYPE_CHECKING:
    from lictor.registry.server.ca.authority import CAManager
    from lictor.registry.server.ca.store import Submit

log = structlog.get_logger("server")


def assemble_server(
    config: AgentConfig,
    runtime: Runtime,
    storage: Storage,
    *,
    port: RPCPort,
    node_id: str,
    tokens: AgentTokens | None,
    membership: MembershipView,
    tune: Callable[[RaftConfig], RaftConfig],
) -> tuple[Server, PeerTransport]:
    """Build the server and its collaborators; return it and its Raft transport."""

    async def submit(command: AnyCommand, origin: Origin = SERVER) -> object:
        return await server.write(command, origin)  # leader routines use the one write path too

    replica, transport = _replica(config, runtime, storage, port, membership, node_id, tune)
    raft, machine = replica.node, replica.machine
    member = Member(
        node_id=node_id,
        name=config.node_name,
        address=config.advertise_lan,
        datacenter=config.datacenter,
        server_port=config.listeners.rpc.port,
        version=config.version,
    )
    timings, hold = config.timings, config.performance.rpc_hold_timeout
    directory = Path(config.data_dir) if config.data_dir and not config.dev else None
    settings = acl_settings(config)
    datacenters = RemoteDatacenters(
        machine,
        runtime,
        membership=membership,
        pool_for=port.checked_callers,
        hold=hold,
        acl=settings,
    )
    snapshots = Snapshots(
        node=raft,
        machine=machine,
        runtime=runtime,
        freshen=lambda: replica.confirm("consistent"),
        propose=replica.write,
        older_servers=replica.older_servers,
        datacenter=config.datacenter,
        directory=directory,
    )
    parts_for = partial(
        secondary_parts,
        config=config,
        runtime=runtime,
        replica=replica,
        datacenters=datacenters,
        tokens=tokens,
        submit=submit,
        record=lambda write, secret: server.record_token_version(write, secret),
    )
    primary, remote_tokens, replicator, to_primary = parts_for(membership.primary.name)
    authority = lifecycle = None
    survey = Survey(config.datacenter, membership, datacenters, lambda: leader.proxies.trust())
    if config.connect.enabled:
        authority = _authority(
            config, runtime, machine, submit, port.metrics, primary=primary, survey=survey
        )
    if config.acl.enabled:
        lifecycle = _token_lifecycle(config, runtime, replica, submit, directory)

    def current_primary() -> Primary | None:
        return None if leader.replicator is None else leader.replicator.primary

    hosts = RotationSurvey(config.datacenter, machine, membership, datacenters)
    rotator = Rotator(
        machine,
        runtime,
        submit,
        survey=hosts.everywhere,
        domain=config.domain,
        is_primary=lambda: current_primary() is None,
    )
    leader: LeaderLoop = LeaderLoop(
        replica,
        runtime,
        submit,
        member=member,
        snapshots=snapshots,
        schedule=schedule(config),
        coordinates=CoordinateLimits(
            period=timings.coordinate_update_period,
            batch_size=timings.coordinate_update_batch_size,
            max_batches=timings.coordinate_update_max_batches,
        ),
        flows=Retention(
            max_age=config.connect.flows.max_age,
            max_count=config.connect.flows.max_count,
            period=timings.flow_update_period,
        ),
        history=history_retention(config),
        bootstrap_entries=bootstrap_commands(config.config_entries.bootstrap),
        authority=authority,
        tokens=lifecycle,
        replicator=replicator,
        features=FeatureRoutine(machine, runtime.clock, submit),
        to_primary=to_primary,
        rotator=rotator,
        cleanup=HostCleanup(
            machine, runtime.clock, submit, datacenter=config.datacenter, membership=membership
        ),
    )
    server: Server = Server(
        datacenter=config.datacenter,
        replica=replica,
        leader=leader,
        forwarder=Forwarder(replica, port.callers(), runtime.clock, hold),
        snapshots=snapshots,
        datacenters=datacenters,
        membership=membership,
        default_allow=config.default_allow,
        acl=None if settings is None else ACLEnforcer(settings, replica, remote_tokens),
        self_check=lambda: replace(
            port.self_check(),
            primary=membership.primary.name,
            reset_file=lifecycle.valid_reset_file() if lifecycle else "",
        ),
        to_primary=to_primary,
    )

    _serve_federation(
        config,
        runtime,
        server,
        replica,
        port=port,
        membership=membership,
        datacenters=datacenters,
        authority=authority,
        parts_for=parts_for,
    )
    server.operations.register(AuditEndpoint(leader.history))
    _serve_mesh(config, runtime, server, replica, survey)
    server.operations.register(InvitationEndpoint(server, runtime, membership))
    formats = FormatEndpoint(replica, snapshots, runtime.clock, membership)
    leader.add_routine(formats)
    server.operations.register(formats)
    server.operations.register(QuotaEndpoint(replica.quota))
    server.operations.register(SnapshotEndpoint(snapshots))
    server.operations.register(
        RotationEndpoint(
            replica,
            rotator,
            hosts,
            primary=current_primary,
            has_gossip_key=port.keyring is not None,
        )
    )
    server.operations.register(TokenEndpoint(lifecycle))
    server.operations.register(ACLDryRunEndpoint(replica, settings))
    ServerMetrics(port.metrics, runtime.clock, replica=replica, leader=leader)
    port.multiplexer.open(raft=transport.accept)  # RPC connections wait
    return server, transport


def _replica(
    config: AgentConfig,
    runtime: Runtime,
    storage: Storage,
    port: RPCPort,
    membership: MembershipView,
    node_id: str,
    tune: Callable[[RaftConfig], RaftConfig],
) -> tuple[Replica, PeerTransport]:
    """Raft and its state machine."""
    machine = FSM(runtime.caches)
    tuning = tune(within_memory(raft_config(config, node_id), runtime.memory_limit()))
    transport = PeerTransport(
        port.runtime, greeter=port.handshake(RAFT), address=tuning.address, arrivals=port.arrivals
    )
    raft = Node(
        config=tuning,
        runtime=runtime,
        storage=storage,
        machine=machine,
        registry=port.metrics,
        transport=transport,
    )
    address = Listen(config.advertise_lan, config.listeners.rpc.port).text
    replica = Replica(
        node=raft,
        machine=machine,
        runtime=runtime,
        address=address,
        older_servers=membership.older_servers,
    )
    replica.quota.configure(quota_settings(config))
    return replica, transport


def _token_lifecycle(
    config: AgentConfig, runtime: Runtime, replica: Replica, submit: Submit, directory: Path | None
) -> TokenLifecycle:
    return TokenLifecycle(
        replica.machine,
        runtime,
        submit,
        datacenter=config.datacenter,
        web=RealHTTPClient(),
        log_time=replica.next_log_time,
        management="" if replicates_tokens(config) else config.acl.tokens.initial_management,
        directory=directory,
        is_primary=not replicates_tokens(config),
        primary_datacenter=config.primary_datacenter,
    )


def _serve_federation(
    config: AgentConfig,
    runtime: Runtime,
    server: Server,
    replica: Replica,
    *,
    port: RPCPort,
    membership: MembershipView,
    datacenters: RemoteDatacenters,
    authority: CAManager | None,
    parts_for: Callable[[str], SecondaryParts],
) -> None:
    """The operations between datacenters, which follow a change of the primary."""
    leader = server.leader

    def serve_federation() -> None:
        joiner = Joiner(
            replica,
            runtime,
            _site(config, membership.primary.name),
            replicator=leader.replicator,
            authority=authority,
            datacenters=lambda: {
                area.datacenter: datacenters.get(area.datacenter) for area in membership.areas()
            },
        )
        server.operations.register(FederationEndpoint(leader, joiner))

    def change_primary() -> None:
        log.info("primary datacenter set by a promotion", primary=membership.primary.name)
        parts = parts_for(membership.primary.name)
        leader.set_primary(parts.replicator, parts.to_primary)
        server.set_primary(parts.to_primary, parts.remote_tokens)
        serve_federation()

    serve_federation()
    membership.primary.listeners.append(change_primary)
    server.operations.register(
        PromotionEndpoint(
            replica,
            runtime,
            leader,
            datacenter=config.datacenter,
            membership=membership,
            datacenters=datacenters,
            callers=port.callers,
            recorded_callers=port.recorded_callers,
        )
    )


def _serve_mesh(
    config: AgentConfig, runtime: Runtime, server: Server, replica: Replica, survey: Survey
) -> None:
    leader = server.leader
    taps = TapEndpoint(lambda: replica.machine.state, runtime.clock, leader.history)
    leader.add_routine(taps)
    server.operations.register(taps)
    server.operations.register(
        MeshEndpoint(
            leader.proxies,
            leader.flows,
            taps,
            replica,
            datacenter=config.datacenter,
            default_allow=config.default_allow,
        )
    )
    server.operations.register(
        MeshRootEndpoint(replica, runtime.clock, leader, survey, server.operations)
    )


def _site(config: AgentConfig, primary: str) -> Site:
    return Site(
        name=config.datacenter,
        primary=primary,
        has_acls=config.acl.enabled,
        default_allow=config.default_allow,
    )


def _authority(
    config: AgentConfig,
    runtime: Runtime,
    machine: FSM,
    submit: Submit,
    metrics: CollectorRegistry,
    *,
    primary: Primary | None,
    survey: Survey,
) -> CAManager:
    """The Connect CA, which runs while this server leads."""
    from lictor.registry.server.ca.authority import CAManager  # loads OpenSSL; Connect only
    from lictor.registry.server.ca.metrics import AuthorityMetrics

    return CAManager(
        machine,
        runtime,
        submit,
        datacenter=config.datacenter,
        provider=config.connect.ca_provider,
        config=config.connect.ca_config,
        metrics=AuthorityMetrics(metrics),
        survey=survey,
        primary=primary,
    )
