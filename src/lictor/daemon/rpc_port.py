"""Builds the server port and the outgoing RPC connections from the agent's configuration."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Final

from prometheus_client import CollectorRegistry

from lictor.raft.transport.handshake import RAFT_VERSIONS, Handshake
from lictor.registry.cluster.admission.private_peers import PrivatePeersNetwork, serves_public_peers
from lictor.registry.cluster.identity import ClusterIdentity
from lictor.registry.config import AgentConfig, Listen
from lictor.registry.config.exposure import self_check
from lictor.registry.limits.rate_limits import RateLimiter
from lictor.registry.membership.keyring import Keyring
from lictor.registry.model.operator.agents import SelfCheck
from lictor.registry.model.server_key import ServerKey
from lictor.registry.rpc.host_gate import HostGate
from lictor.registry.rpc.listener import AUTO_ENCRYPT_PREFACE, PortMultiplexer
from lictor.registry.rpc.pool import ConnectionPool, ServerCheck
from lictor.registry.rpc.recorded_network import RecordedNetwork
from lictor.registry.rpc.tls import Security
from lictor.registry.rpc.tls_material import Substitute
from lictor.registry.rpc.versions import VERSIONS
from lictor.runtime.admission import AdmissionControl
from lictor.runtime.descriptors import DescriptorBudget, Priority
from lictor.runtime.interfaces import Listener, Network, Runtime
from lictor.runtime.logs.path_failures import PathFailures
from lictor.runtime.rejections import Rejections
from lictor.runtime.tls import Outgoing, SecuredNetwork

from .listeners import with_ipv4
from .options import rate_limits

RAFT: Final = "raft"
RPC: Final = "rpc"


class RPCPort:
    """The TLS, keyring and limits that all Raft and RPC connections share.

    Raises:
        InvalidConfig: a certificate cannot be used.
    """

    def __init__(
        self,
        config: AgentConfig,
        runtime: Runtime,
        *,
        keyring: Keyring | None,
        metrics: CollectorRegistry,
        identity: ClusterIdentity,
        substitute: Substitute | None = None,
        certificate_domain: str,
    ) -> None:
        self._config = config
        self.identity = identity
        self.gate = identity.gate = HostGate(certificate_domain)
        self.security = Security(
            config.tls,
            datacenter=config.datacenter,
            domain=certificate_domain,
            disk=runtime.disk,
            substitute=substitute,
            for_checks=config.enable_agent_tls_for_checks,
            check_peer=self.gate.check_handshake,
        )
        self._plain = runtime.network
        network = SecuredNetwork(runtime.network, runtime.clock, self.security.outgoing)
        self.runtime = replace(runtime, network=network)
        """Its outgoing connections use TLS, if that is configured."""
        self.keyring = keyring
        """The gossip keys; rotation changes them in place."""
        self.server_key: Callable[[], ServerKey] = ServerKey
        """Gives the key that a server's Raft streams prove."""
        self.is_exempt: Callable[[int], bool] = lambda _: False
        """Tells whether a member need not prove that key."""
        self.server_check: Callable[[str], ServerCheck | None] = lambda _: None
        """Gives the check of a datacenter's servers, in a cluster with ACLs."""
        self.metrics = metrics
        self.failures = PathFailures(runtime.clock.now)
        """Those of its RPC connections in this datacenter."""
        self._refusals = Rejections(runtime.clock, metrics)
        self.arrivals = AdmissionControl(
            self._refusals,
            handshake_timeout=config.limits.rpc_handshake_timeout,
            per_source=config.limits.rpc_max_conns_per_client,
        )
        self.limiter = RateLimiter(runtime.clock)
        """Shared with the HTTP server: both draw on the same limits."""
        self.limiter.configure(rate_limits(config))
        metrics.register(self.limiter)
        self.descriptors = DescriptorBudget(runtime.clock)
        """Shared by all listeners of the agent."""
        self.multiplexer = PortMultiplexer(
            self.arrivals, self.security, self.descriptors, self.gate
        )

    def budgeted(self, runtime: Runtime, priority: Priority) -> Runtime:
        """``runtime``, with its connections held to ``priority`` in the descriptor budget."""
        return replace(runtime, network=self.descriptors.network(runtime.network, priority))

    def for_peers(self, runtime: Runtime, priority: Priority) -> Runtime:
        """:meth:`budgeted`, for the server port and gossip."""
        if not serves_public_peers(self._config, has_gossip_key=self.keyring is not None):
            network = PrivatePeersNetwork(runtime.network, self._config, self._refusals)
            runtime = replace(runtime, network=network)
        return self.budgeted(runtime, priority)

    def checked_callers(self, datacenter: str = "") -> ConnectionPool:
        """As :meth:`callers`, but only admitted servers get a call."""
        return self.callers(datacenter, self.server_check(datacenter))

    def callers(self, datacenter: str = "", check: ServerCheck | None = None) -> ConnectionPool:
        """A connection pool for RPC to the servers of ``datacenter``, by default our own."""
        handshake, clock = self.handshake(RPC, datacenter), self.runtime.clock
        network = SecuredNetwork(self._plain, clock, partial(self._outgoing, datacenter))
        return ConnectionPool(
            network,
            clock,
            handshake,
            self._refusals,
            on_other_cluster=self.identity.request_recheck,
            on_refused_key=self.gate.report_refusal,
            failures=None if datacenter else self.failures,
            check=check,
        )

    def recorded_callers(self, datacenter: str) -> ConnectionPool:
        """As :meth:`checked_callers`, and a server's key must have a record, if there are any."""
        clock, outgoing = self.runtime.clock, partial(self._outgoing, datacenter)
        network = RecordedNetwork(
            self._plain, clock, outgoing, gate=self.gate, datacenter=datacenter
        )
        handshake, check = self.handshake(RPC, datacenter), self.server_check(datacenter)
        return ConnectionPool(network, clock, handshake, self._refusals, check=check)

    def _outgoing(self, datacenter: str) -> Outgoing | None:
        config = self._config
        has_certificate = config.tls.internal_rpc.cert_file or self.security.auto_certificate
        if config.auto_encrypt.tls and not has_certificate:
            raise ConnectionRefusedError("auto_encrypt: no certificate yet")
        return self.security.outgoing(datacenter)

    def auto_encrypt_callers(self) -> ConnectionPool:
        """A connection pool for certificate requests. It presents no certificate."""
        clock = self.runtime.clock
        network = SecuredNetwork(self._plain, clock, self.security.anonymous)
        handshake = self.handshake(RPC)
        return ConnectionPool(network, clock, handshake, self._refusals, AUTO_ENCRYPT_PREFACE)

    def apply_config(self, config: AgentConfig) -> None:
        """Apply a reloaded configuration, and reread its TLS files.

        Raises:
            InvalidConfig: a certificate cannot be used; nothing was changed.
        """
        self.security.apply_config(config.tls)
        self._config = config
        self.arrivals.per_source = config.limits.rpc_max_conns_per_client
        self.limiter.configure(rate_limits(config))

    def self_check(self) -> SelfCheck:
        """What the current configuration exposes, for ``lictor doctor``."""
        foreign, in_use = self.identity.foreign_agents(), self.security.files_in_use()
        return self_check(self._config, self.runtime.disk, foreign=foreign, in_use=in_use)

    def handshake(self, purpose: str, datacenter: str = "") -> Handshake:
        """The handshake of Raft or of RPC with ``datacenter``, by default our own."""
        config = self._config
        is_local_rpc = purpose == RPC and datacenter in ("", config.datacenter)
        return Handshake(
            purpose=purpose,
            cluster=datacenter or config.datacenter,
            rng=self.runtime.rng,
            keys=self.keyring,
            ask=config.encrypt_verify_incoming,
            insist=config.encrypt_verify_outgoing,
            versions=VERSIONS if purpose == RPC else RAFT_VERSIONS,
            cluster_id=lambda: self.identity.cluster_id if is_local_rpc else 0,
            address=lambda: Listen(config.advertise_lan, 0).text if self.gate.own_tag else "",
            server_key=lambda: (self.server_key() if purpose == RAFT else ServerKey()).secrets,
            is_exempt=lambda member: self.is_exempt(member),
            outdated=self.identity.outdated_ids if purpose == RAFT else (),
        )


class RPCListener:
    """A group of listeners that close together; its address is the first one's."""

    def __init__(self, first: Listener) -> None:
        self._all = [first]

    @property
    def address(self) -> tuple[str, int]:
        """Host and port actually bound."""
        return self._all[0].address

    def add(self, listener: Listener) -> None:
        """Add a listener."""
        self._all.append(listener)

    async def close(self) -> None:
        """Close all."""
        for listener in self._all:
            await listener.close()


async def serve_calls(address: Listen, port: RPCPort, network: Network) -> RPCListener:
    """Listen at ``address``; for ``::``, also on all IPv4 addresses. Raises OSError."""
    found = RPCListener(await network.serve_stream(port.multiplexer, *address))
    try:
        for beside in with_ipv4([Listen(address.host, found.address[1])])[1:]:
            found.add(await network.serve_stream(port.multiplexer, *beside))
    except OSError:
        await found.close()
        raise
    return found
