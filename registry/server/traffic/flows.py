"""Aggregates mesh flow reports on the leader and writes the sums.

Proxies report all the time and do not wait for the write. Each period writes at most one log entry
of ``BATCH`` rows. The rest waits for the next; what exceeds the buffer is counted and dropped.

See docs/decisions/0013-where-flows-are-kept.md.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final

import structlog
from msgspec.structs import replace

from lictor.connect.discovery.compiler import protocol_of
from lictor.connect.intentions.flows import (
    DEFAULT_BOUNDS,
    PROTOCOLS,
    TCP,
    Flow,
    Flows,
    Malformed,
    checked,
)
from lictor.connect.traffic.telemetry import ProxyReport
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.mesh import RecordFlows
from lictor.registry.server.leader.routine import LeaderRoutine
from lictor.registry.state.mesh_config import ViewEntries
from lictor.registry.state.view import View
from lictor.runtime.interfaces import Clock

from .permitted_calls import PermittedCalls

log = structlog.get_logger("leader")

BATCH: Final = 512
"""Rows per log entry."""

SWEEP: Final = 3600.0
"""Maximum seconds between two checks for expired flows while none are reported."""


class Retention:
    """Flow retention. ``max_age`` and ``period``, the least time between writes, are in seconds."""

    def __init__(
        self, *, max_age: float = 2_592_000.0, max_count: int = 10_000, period: float = 10.0
    ) -> None:
        self.max_age = max_age
        self.max_count = max_count
        """Rows; 0 stores none."""
        self.period = period


DEFAULT_RETENTION: Final = Retention()


class FlowBatcher:
    """Sums reported flows and writes them; idle while there are none."""

    def __init__(
        self,
        machine: FSM,
        clock: Clock,
        submit: Callable[[AnyCommand], Awaitable[object]],
        retention: Retention = DEFAULT_RETENTION,
    ) -> None:
        self._machine = machine
        self._clock = clock
        self._submit = submit
        self._retention = retention
        self._flows = Flows()
        self._pending_event = asyncio.Event()
        self._routine = LeaderRoutine("flows")

    def note(self, flows: Sequence[Flow]) -> None:
        """Queue ``flows``.

        Raises:
            Refused: one of them is invalid; none is queued.
        """
        now = int(self._clock.wall())
        try:
            taken = [checked(flow, now=now) for flow in flows]
        except Malformed as error:
            raise Refused(str(error)) from error
        if not self._retention.max_count:
            return
        for flow in taken:
            self._flows.add(flow)
        if taken:
            self._pending_event.set()

    def note_open(self, report: ProxyReport, calls: PermittedCalls) -> None:
        """Mark the flows as seen now in which the valid ``report`` has something open.

        Envoy lists only its outbound connections, so the caller's report counts too.
        """
        state, now = self._machine.state, int(self._clock.wall())
        found = {
            (it.source, it.destination, it.protocol == TCP)
            for it in report.edges
            if it.open and not it.requests and it.direction == "inbound"
        } | {
            (report.service, it.service, it.protocol == TCP)
            for it in report.routes or ()
            if it.open and not it.requests and it.datacenter in {"", calls.datacenter}
        }
        for source, destination, is_tcp in sorted(found) if self.max_count else ():
            if not (destination and calls.admits(source, destination)):
                continue
            protocol = protocol_of(ViewEntries(View(state)), destination)
            flow = Flow(
                source=source,
                destination=destination,
                protocol=TCP if is_tcp or protocol not in PROTOCOLS else protocol,
                allowed=True,
                count=0,
                first_seen=now,
                last_seen=now,
            )
            self._flows.add(replace(flow, rule=state.flows.rows.get(flow.key, flow).rule))
            self._pending_event.set()

    @property
    def max_count(self) -> int:
        """The most flows that are stored."""
        return self._retention.max_count

    def lead(self) -> None:
        """Start the routine."""
        self._routine.begin(self._write_flows)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`. Unwritten flows, one period's at most, are lost."""
        self._flows.drain()
        return self._routine.end()

    async def _write_flows(self) -> None:
        sweep = min(SWEEP, self._retention.max_age / 10)
        while True:
            await self._clock.wait(self._pending_event, until=self._clock.now() + sweep)
            self._pending_event.clear()
            flows = self._flows.drain(BATCH)
            command = RecordFlows(
                flows,
                kept=self._retention.max_count,
                oldest=int(self._clock.wall() - self._retention.max_age),
                patterns=DEFAULT_BOUNDS.patterns,
            )
            if flows or self._has_surplus(command):
                await self._write(command)
            if len(self._flows):
                self._pending_event.set()
            if self._flows.dropped:
                log.warning("flows dropped", count=self._flows.dropped)
                self._flows.dropped = 0
            await self._clock.sleep(self._retention.period)

    async def _write(self, command: RecordFlows) -> None:
        try:
            await self._submit(command)
        except RegistryError as error:
            log.warning("flows not written", error=str(error))
            for flow in command.flows:
                self._flows.add(flow)

    def _has_surplus(self, command: RecordFlows) -> bool:
        table = self._machine.state.flows
        return len(table.rows) > command.kept or bool(table.ranked_below(command.oldest))
