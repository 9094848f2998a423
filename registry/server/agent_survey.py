"""Collects the health of every agent at the leader."""

from __future__ import annotations

import asyncio
from typing import Final, cast

from msgspec.structs import replace

from lictor.registry.errors import RegistryError
from lictor.registry.model.operator import AgentReport, Agents, ListAgents, ListPeers, Peer, Peers
from lictor.registry.rpc.codec import result_of
from lictor.registry.rpc.pool import ConnectionPool
from lictor.registry.rpc.protocol import AuthenticatedCall, Operate, Returned
from lictor.registry.rpc.timeouts import within
from lictor.runtime.interfaces import Clock

from .gossip import Gossip

TIMEOUT: Final = 2.0
"""Seconds that a server has to answer."""


async def survey_agents(
    gossip: Gossip, pool: ConnectionPool, clock: Clock, secret: str | None
) -> Agents:
    """The client agents' reports, and what each server tells the token ``secret`` now."""
    clients = cast(Agents, await gossip.operate(ListAgents()))
    peers = cast(Peers, await gossip.operate(ListPeers()))
    own = ListAgents(local=True)

    async def ask(peer: Peer) -> tuple[AgentReport, ...]:
        if peer.leader:
            return cast(Agents, await gossip.operate(own)).agents
        call = Operate(own) if secret is None else AuthenticatedCall(secret, Operate(own))
        try:
            outcome = await within(clock, TIMEOUT, pool.call(peer.address, call), peer=peer.node)
        except (OSError, RegistryError) as error:
            is_older = "older release" in str(error)
            return (AgentReport(node=peer.node, state="older" if is_older else "unreachable"),)
        if not isinstance(outcome, Returned):
            return (AgentReport(node=peer.node, state="unreachable"),)
        return cast(Agents, result_of(outcome, Agents)).agents

    servers = await asyncio.gather(*map(ask, sorted(peers.servers, key=lambda each: each.node)))
    return replace(clients, agents=(*(one for each in servers for one in each), *clients.agents))
