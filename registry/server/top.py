"""Collects the costliest callers of the servers, for ``lictor operator top``."""

from __future__ import annotations

import asyncio

from lictor.registry.backend.caller_report import costliest
from lictor.registry.errors import RegistryError
from lictor.registry.limits.callers import Callers
from lictor.registry.model.operator.agents import AgentCallers, ReadCallers
from lictor.registry.model.operator.cluster import Peer
from lictor.registry.rpc.codec import raised, result_of
from lictor.registry.rpc.pool import ConnectionPool
from lictor.registry.rpc.protocol import AuthenticatedCall, Failed, Operate, Returned

from .server import Server


async def survey_callers(
    request: ReadCallers,
    peers: list[Peer],
    callers: Callers,
    server: Server,
    *,
    secret: str | None,
) -> list[AgentCallers]:
    """The report of each of ``peers``; only this server's if ``request`` names a node."""
    if request.node:
        return [costliest(callers, request.limit, request.node)]
    raft = server.raft
    own = raft.address_of(raft.node_id)

    async def report(peer: Peer) -> AgentCallers:
        if peer.address == own or (peer.leader and raft.is_leader):
            return costliest(callers, request.limit, peer.node)
        status = await server.status_of(peer.address)
        if status is None or status.raft_id not in raft.configuration.members:
            # another host may have its address now, and must not get the token
            return AgentCallers(node=peer.node, seconds=0.0, callers=(), error="it is unreachable")
        return await costliest_at(server.pool, peer, request.limit, secret)

    return await asyncio.gather(*map(report, sorted(peers, key=lambda each: each.node)))


async def costliest_at(
    pool: ConnectionPool, peer: Peer, limit: int, secret: str | None
) -> AgentCallers:
    """The report of another server, which authorizes ``secret`` itself, or why there is none."""
    call = Operate(ReadCallers(limit, node=peer.node))
    try:
        outcome = await pool.call(
            peer.address, call if secret is None else AuthenticatedCall(secret, call)
        )
        if isinstance(outcome, Returned):
            reports: tuple[AgentCallers] = result_of(outcome, tuple[AgentCallers])
            return reports[0]
        error = str(raised(outcome)) if isinstance(outcome, Failed) else "it is not ready"
    except (OSError, RegistryError) as failure:
        error = str(failure) or "it is unreachable"
    return AgentCallers(node=peer.node, seconds=0.0, callers=(), error=error)
