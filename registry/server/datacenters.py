"""A server's RPC clients for other datacenters."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from lictor.registry.client.client import RemoteServers
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.acl import secret_digest
from lictor.registry.model.server_tags import ServerInfo
from lictor.registry.rpc.pool import ConnectionPool
from lictor.runtime.interfaces import Runtime

from .gossip import GossipSource


class RemoteDatacenters:
    """One :class:`RemoteServers` per datacenter, created on first use."""

    def __init__(
        self,
        machine: FSM,
        runtime: Runtime,
        *,
        gossip: GossipSource,
        pool_for: Callable[[str], ConnectionPool],
        hold: float,
        acls_enabled: bool,
    ) -> None:
        """``hold``: seconds that a request waits for a leader to be elected."""
        self._machine = machine
        self._runtime = runtime
        self._gossip = gossip
        self._pool_for = pool_for
        self._hold = hold
        self._acls_enabled = acls_enabled
        self._clients: dict[str, RemoteServers] = {}

    def get(self, datacenter: str) -> RemoteServers | None:
        """The servers of ``datacenter``; ``None`` if none is known to be alive."""
        if not self._servers(datacenter):
            return None
        if datacenter not in self._clients:
            self._clients[datacenter] = RemoteServers(
                self._runtime,
                lambda: self._servers(datacenter),
                callers=self._pool_for(datacenter),
                hold=self._hold,
                insists=False,  # there may be other datacenters to fail over to
                judged=self._acls_enabled,
                forwarded_token=self.outbound_token,
                may_be_rebuilt=True,
            )
        return self._clients[datacenter]

    def _servers(self, datacenter: str) -> Sequence[ServerInfo]:
        gossip = self._gossip()
        return gossip.wan_servers(datacenter) if gossip else ()

    def outbound_token(self, secret: str) -> str:
        """The token to send to other datacenters: anonymous in place of a local token.

        Source: observed of Consul 1.8.7.
        """
        found = self._machine.state.tokens.by("secret", secret_digest(secret))
        return "" if any(token.local for token in found) else secret

    async def close(self) -> None:
        """Close all connections."""
        for client in self._clients.values():
            await client.close()
