"""What a server runs and a client agent does not.

The daemon reaches the server's code only through this module, which a client never imports.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final
from weakref import WeakKeyDictionary

import re2  # noqa: F401 - applying a log entry must not depend on a later import

from lictor import phrases
from lictor.raft.config import RaftConfig
from lictor.raft.errors import OriginalIsRunning
from lictor.raft.storage.interfaces import Storage
from lictor.raft.storage.memory import MemoryStorage
from lictor.raft.storage.sqlite import SqliteStorage
from lictor.registry.agent.acl.tokens import AgentTokens
from lictor.registry.backend.membership import MembershipView
from lictor.registry.cluster.admission.remote_roster import RemoteRosters
from lictor.registry.cluster.admission.server_secrets import ServerKeyFile, ServerSecrets
from lictor.registry.cluster.cluster import ClusterParts
from lictor.registry.cluster.host_records import ServerHostRecords
from lictor.registry.cluster.peers_json import read_former_ids, recover_from_peers
from lictor.registry.cluster.server_cluster import ServerCluster
from lictor.registry.config import AgentConfig, Listen
from lictor.registry.errors import NoLeader
from lictor.registry.fsm.fsm import FSM
from lictor.registry.membership.pool import Pool
from lictor.registry.migration.endpoint import MigrationEndpoint
from lictor.registry.model.agent_health import AgentHealth
from lictor.registry.model.commands.log_entry import Entry
from lictor.registry.rpc.admission import limited
from lictor.registry.rpc.callee import Callee
from lictor.registry.rpc.codec import returned
from lictor.registry.rpc.listener import ProtocolFactory
from lictor.registry.rpc.protocol import Call, Status
from lictor.registry.rpc.result_sender import Served
from lictor.registry.rpc.secret_proofs import (
    AdmissionCall,
    ListRemoteServers,
    ProveSecrets,
    StoreServerKey,
)
from lictor.registry.telemetry.federation_metrics import FederationMetrics
from lictor.runtime.admission import AdmittedConnection
from lictor.runtime.decoding import compiled
from lictor.runtime.interfaces import Runtime

from .assemble_server import assemble_server
from .hosts.copies import copy_refusal, record_copy
from .hosts.former_address import FormerAddress
from .rpc_port import RPC, RPCPort

DRAIN_STEP: Final = 0.1
"""Seconds that a stopping server waits at least, for the calls that are already on their way."""

DRAIN_STEPS: Final = 10

# Otherwise the first log entry and the first call would stall the event loop.
compiled(Entry)
compiled(Call)


def open_storage(config: AgentConfig) -> Storage:
    """Raft's log: on disk, or in memory for an agent without a data directory."""
    if config.dev or not config.data_dir:
        return MemoryStorage()
    return SqliteStorage(Path(config.data_dir) / "raft")


class ServerRole:
    """A server, and its steps in the start of its agent."""

    def __init__(
        self,
        config: AgentConfig,
        runtime: Runtime,
        storage: Storage,
        *,
        port: RPCPort,
        node_id: str,
        tokens: AgentTokens | None,
        membership: MembershipView,
        tune: Callable[[RaftConfig], RaftConfig],
    ) -> None:
        self._config = config
        self._runtime = runtime
        self._storage = storage
        self._port = port
        self._node_id = node_id
        self._callees: WeakKeyDictionary[Callee, None] = WeakKeyDictionary()
        """The RPC connections of other agents, as an ordered set."""
        self._status_callees: WeakKeyDictionary[Callee, None] = WeakKeyDictionary()
        self._membership: tuple[ServerCluster, Pool] | None = None
        self.awaits_import = False
        """Whether it has started without the data of ``import_snapshot``."""
        self.former_address = FormerAddress(config, runtime)
        self.server, self._transport = assemble_server(
            config,
            runtime,
            storage,
            port=port,
            node_id=node_id,
            tokens=tokens,
            membership=membership,
            tune=tune,
        )
        key_file = ServerKeyFile(config, runtime)
        self._secrets = ServerSecrets(
            config, runtime, self.server, key_file=key_file, tokens=tokens
        )
        self._rosters = RemoteRosters(
            config,
            runtime,
            self.server,
            membership=membership,
            secrets=self._secrets,
            new_pool=port.callers,
            checked_pool=port.checked_callers,
        )
        port.server_key = lambda: key_file.key
        port.is_exempt = lambda member: member in self._secrets.exempt
        if config.acl.enabled:
            port.server_check = lambda datacenter: self._rosters.of(datacenter).check

    async def start(self) -> None:
        """Apply a peers.json if the data directory has one, start Raft, and accept RPC.

        Raises:
            InvalidConfig: peers.json is invalid.
            StorageError: the stored data cannot be used, or there is nothing to recover.
        """
        config = self._config
        if config.data_dir and not config.dev:
            await recover_from_peers(
                Path(config.data_dir),
                self._runtime,
                storage=self._storage,
                machine=FSM(),
                node_id=self._node_id,
                address=Listen(config.advertise_lan, config.listeners.rpc.port).text,
            )
            former = read_former_ids(Path(config.data_dir), self._runtime.disk)
            self.server.snapshots.recovered_from = former
        try:
            await self.server.start()
        except OriginalIsRunning as error:
            await record_copy(config, self._runtime, self.server.raft.moved_from)
            raise OriginalIsRunning(copy_refusal(config, self._runtime) or str(error)) from error
        if not (self.server.raft.last_index or self.server.raft.is_recovering):
            self._secrets.key_file.allow_any_cluster()
        if config.acl.enabled:
            self._rosters.load()
        await self.former_address.start(self.server.raft)
        records = ServerHostRecords(self.server, self._runtime.clock, config.datacenter)
        self._port.gate.records = records
        self.awaits_import = (
            bool(config.import_snapshot) and not self.server.machine.state.restored_at
        )
        if self.awaits_import:
            self._port.multiplexer.open(raft=self._transport.accept, calls=self._status_calls)
        else:
            self._open_rpc()  # only now does the server have its state

    async def import_snapshot(self, waiting: Callable[[str], None]) -> None:
        """Wait for the cluster's first data, and accept RPC. See :class:`FirstImport`."""
        from lictor.registry.migration.first_import import FirstImport  # few servers need it

        assert self._membership is not None
        cluster, pool = self._membership
        with cluster.importing():
            await FirstImport(self._config, self._runtime, self.server, pool).run(waiting)
        self._open_rpc()
        for callee in list(self._status_callees):
            callee.close()

    def _status_calls(self, arrival: AdmittedConnection) -> Callee:
        """Other servers must ask for the status to form the cluster. It has no data to give yet."""

        async def handle(call: Call) -> Served:
            if isinstance(call, Status | AdmissionCall):
                return await self._handle(call)
            raise NoLeader(phrases.NO_LEADER)

        callee = Callee(handle, self._port.handshake(RPC), arrival)
        self._status_callees[callee] = None
        return callee

    async def _handle(self, call: Call) -> Served:
        if isinstance(call, ProveSecrets):
            return returned(self._secrets.answer(call))
        if isinstance(call, StoreServerKey):
            self._secrets.accept_key(call)
            return returned(None)
        if isinstance(call, ListRemoteServers):
            return returned(self._rosters.known(call.datacenter))
        return await self.server.rpc.handle(call)

    def _has_server_name(self, address: str) -> bool:
        """Whether the server at ``address``, which has just answered, may take part in Raft."""
        caller = self.server.pool.open_caller(address)
        stream = (
            caller.transport.get_extra_info("ssl_object") if caller and caller.transport else None
        )
        return self._port.security.has_server_name(stream)

    def build_cluster(
        self, parts: ClusterParts, wan: Pool | None, health: Callable[[], AgentHealth]
    ) -> ServerCluster:
        """The server's membership, with its metrics. ``health`` is this agent's own."""
        server, metrics = self.server, self._port.metrics
        cluster = ServerCluster(
            self._config,
            self._runtime,
            parts,
            server=server,
            wan=wan,
            health=health,
            secrets=self._secrets,
            rosters=self._rosters,
            has_server_name=self._has_server_name,
            metrics=metrics,
        )
        FederationMetrics(
            metrics,
            streams=lambda: server.leader.streams,
            remote_servers=cluster.federation.remote_servers if cluster.federation else list,
        )
        self._membership = cluster, parts.pool
        return cluster

    def start_migration(self, lan: Pool) -> MigrationEndpoint:
        """Start serving the requests of a migration from Consul."""
        endpoint = MigrationEndpoint(self._config, self._runtime, self.server, lan)
        endpoint.start()
        return endpoint

    async def drain(self) -> None:
        """Send the other agents elsewhere, answer the writes on their way, and disconnect.

        A caller repeats a read that loses its connection, but it cannot repeat a write.
        """
        callees = [callee for callee in self._callees if callee.transport is not None]
        for callee in callees:
            callee.go_away()
        for _ in range(DRAIN_STEPS if callees else 0):
            await self._runtime.clock.sleep(DRAIN_STEP)
            if not any(callee.is_writing for callee in callees):
                break
        for callee in callees:
            callee.close()

    def _open_rpc(self) -> None:
        server, port = self.server, self._port
        handshake = port.handshake(RPC)
        begin = limited(server.rpc.begin, port.limiter, is_leader=lambda: server.raft.is_leader)

        def calls(arrival: AdmittedConnection) -> Callee:
            callee = Callee(self._handle, handshake, arrival, server, begin)
            self._callees[callee] = None
            return callee

        signing = self._serve_auto_encrypt() if self._config.auto_encrypt.allow_tls else None
        port.multiplexer.open(raft=self._transport.accept, calls=calls, auto_encrypt=signing)

    def _serve_auto_encrypt(self) -> ProtocolFactory:
        from .auto_encrypt import only_signing, trust_roots  # loads cryptography

        server, port = self.server, self._port
        port.security.before_auto_encrypt = lambda: trust_roots(port.security, server.machine.state)
        handle, handshake = only_signing(server.rpc.handle), port.handshake(RPC)
        begin = limited(lambda *_: False, port.limiter, is_leader=lambda: server.raft.is_leader)
        return lambda arrival: Callee(handle, handshake, arrival, None, begin)
