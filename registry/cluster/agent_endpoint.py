"""The operator requests about agents' health: client agents report it, and servers are asked."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, cast

from msgspec.structs import replace

from lictor.registry.acl.agent_health import visible_report
from lictor.registry.acl.authorizer import Authorizer
from lictor.registry.errors import RegistryError
from lictor.registry.limits.budget import metered
from lictor.registry.model.agent_health import AgentHealth
from lictor.registry.model.operator.agents import AgentReport, Agents, ListAgents, ReportAgent
from lictor.registry.model.operator.cluster import Peer
from lictor.registry.rpc.codec import result_of
from lictor.registry.rpc.pool import ConnectionPool
from lictor.registry.rpc.protocol import AuthenticatedCall, Operate, Returned
from lictor.registry.rpc.timeouts import within
from lictor.registry.server.operations.declarations import Sender, operation, public
from lictor.registry.state.permissions.check import PermissionCheck
from lictor.runtime.interfaces import Clock

from .agent_reports import AgentReports
from .autopilot_loop import AutopilotLoop

TIMEOUT: Final = 2.0
"""Seconds that a server has to answer."""


def _may_report(acl: PermissionCheck, request: ReportAgent) -> None:
    """Require write on the node, except to say that this was denied."""
    if not request.is_empty:
        acl.require_node(request.node)


def _visible_agents(authorizer: Authorizer, result: Agents) -> Agents:
    reports = (visible_report(authorizer, each) for each in metered(result.agents))
    return Agents(tuple(filter(None, reports)))


class AgentEndpoint:
    """Collects the health of every agent at the leader."""

    def __init__(
        self,
        clock: Clock,
        pool: ConnectionPool,
        *,
        node: str,
        health: Callable[[], AgentHealth],
        clients: AgentReports,
        peers: Callable[[], list[Peer]],
        autopilot: AutopilotLoop,
        releases: Callable[[], dict[str, str]],
    ) -> None:
        """``node`` and ``health`` are this server's own."""
        self._clock = clock
        self._pool = pool
        self._node = node
        self._health = health
        self._clients = clients
        self._peers = peers
        self._autopilot = autopilot
        self._releases = releases

    @operation(acl=_may_report, at="leader")
    async def report_agent(self, request: ReportAgent, _: Sender) -> bool:
        """Store a client agent's report."""
        self._clients.add(request)
        return True

    @operation(
        acl=public, at=lambda request: "any" if request.local else "leader", filters=_visible_agents
    )
    async def list_agents(self, request: ListAgents, sender: Sender) -> Agents:
        """What each server shows the sender's token now, and the client agents' reports."""
        if request.local:
            return Agents((self._own_report(),))
        clients = tuple(self._clients.listed(leading_for=self._autopilot.leading_for))
        peers = sorted(self._peers(), key=lambda each: each.node)
        servers = await asyncio.gather(*(self._ask(peer, sender.secret) for peer in peers))
        reports = *(self._with_offset(one) for each in servers for one in each), *clients
        releases = self._releases()
        return Agents(tuple(replace(it, release=releases.get(it.node, "")) for it in reports))

    def _with_offset(self, report: AgentReport) -> AgentReport:
        if report.node == self._node:
            return replace(report, is_leader=True, clock_offset=0.0)
        return replace(report, clock_offset=self._autopilot.clock_offset(report.node))

    def _own_report(self) -> AgentReport:
        return AgentReport(node=self._node, state="reported", health=self._health())

    async def _ask(self, peer: Peer, secret: str | None) -> tuple[AgentReport, ...]:
        if peer.leader:
            return (self._own_report(),)
        own = Operate(ListAgents(local=True))
        call = own if secret is None else AuthenticatedCall(secret, own)
        try:
            outcome = await within(
                self._clock, TIMEOUT, self._pool.call(peer.address, call), peer=peer.node
            )
        except OSError, RegistryError:
            return (AgentReport(node=peer.node, state="unreachable"),)
        if not isinstance(outcome, Returned):
            return (AgentReport(node=peer.node, state="unreachable"),)
        return cast(Agents, result_of(outcome, Agents)).agents
