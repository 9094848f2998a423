"""What this package needs of the running agent."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from lictor.daemon.rpc_port import RPCPort
from lictor.registry.agent.acl.tokens import AgentTokens
from lictor.registry.backend.primary_view import PrimaryView
from lictor.registry.client.client import RemoteServers
from lictor.registry.cluster.cluster import Cluster
from lictor.registry.config import AgentConfig
from lictor.registry.model.server_tags import ServerInfo

if TYPE_CHECKING:
    from lictor.registry.server.server import Server


class AgentParts(Protocol):
    """The parts of an agent that use its credentials."""

    config: AgentConfig
    port: RPCPort
    server: Server | RemoteServers
    tokens: AgentTokens | None
    primary: PrimaryView
    cluster: Cluster | None
    """``None`` until gossip starts."""

    def servers(self) -> list[ServerInfo]:
        """The live servers, according to gossip."""
