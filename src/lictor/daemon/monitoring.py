"""Wires what the alert rules watch: the doctor's findings, expiries, backups and the disk."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from lictor.registry.agent.expiries import Expiries
from lictor.registry.config import AgentConfig
from lictor.registry.doctor.metrics import FINDINGS, DoctorMetrics
from lictor.registry.http.api.operator.doctor import leader_facts, own_facts
from lictor.registry.http.routing.request import ServerContext
from lictor.registry.rpc.tls import Security
from lictor.registry.telemetry.agent_metrics import AgentMetrics
from lictor.registry.telemetry.snapshot_metrics import SnapshotMetrics
from lictor.runtime.tasks import TaskSet, cancel_and_wait

if TYPE_CHECKING:
    from lictor.registry.server.server import Server


class Monitoring:
    """Registers these metrics of one agent, and does the work behind them that has to wait."""

    def __init__(
        self, config: AgentConfig, context: ServerContext, security: Security, server: Server | None
    ) -> None:
        """``server`` is ``None`` on a client agent."""
        runtime = context.runtime
        self._raft = server.raft if server is not None else None
        self._names = context.config.metrics
        self._tasks = TaskSet()
        self._due = asyncio.Event()
        self._expiries = Expiries(context.server, runtime.clock, security, context.tokens)
        self._doctor = DoctorMetrics(
            runtime.clock,
            context.workers,
            leader_term=self._leader_term,
            own_facts=partial(own_facts, context),
            datacenter_facts=partial(leader_facts, context),
        )
        data_dir = Path(config.data_dir) if config.data_dir and not config.dev else None
        context.metrics.register(self._doctor)
        context.metrics.register(AgentMetrics(runtime, self._expiries, data_dir))
        if server is not None and server.leader.scheduler is not None:
            context.metrics.register(SnapshotMetrics(server.leader.scheduler))
        context.scrape_listeners.append(self.note_scrape)

    def start(self) -> None:
        """Start the background tasks."""
        self._tasks.start(self._expiries.run())
        self._tasks.start(self._run_when_due())

    async def close(self) -> None:
        """Stop them."""
        await cancel_and_wait(*self._tasks)

    def note_scrape(self) -> None:
        """Prometheus or a sink is about to get the metrics."""
        if self._names.rules.keep(FINDINGS) and self._doctor.note_scrape():
            self._due.set()

    async def _run_when_due(self) -> None:
        while True:
            await self._due.wait()
            await self._doctor.run()
            await self._expiries.check()
            self._due.clear()  # last, as scrapes during a run must not start another

    def _leader_term(self) -> int:
        return self._raft.term if self._raft is not None and self._raft.is_leader else 0
