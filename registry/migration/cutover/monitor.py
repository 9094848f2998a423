"""Watches Consul for a bounded time after the switch, and then erases the credentials."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from functools import partial
from typing import Final

import structlog

from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.errors import RegistryError
from lictor.registry.limits.budget import offloaded
from lictor.registry.migration import archives
from lictor.registry.migration.context import Context
from lictor.registry.model.commands.migration import SetMigrationAccess, UpdateCutover
from lictor.registry.model.migration.record import ConsulAccess
from lictor.registry.state.commands.sessions import MAX_LOCK_DELAY

from . import lock_delays, readiness, snapshot
from .late_writes import late_writes

log = structlog.get_logger("migration")

WATCH_TIME: Final = 3600.0
POLL_INTERVAL: Final = 2.0
"""Seconds between two looks at Consul's members, and at the index of its keys and sessions."""
SCAN_INTERVAL: Final = 60.0
"""Seconds between two scans of a snapshot while that index stands still."""
DELAY_INTERVAL: Final = 0.5
MAX_FINDINGS: Final = 100


class Monitor:
    """The leader's work in the phase ``finished``. Consul may be shut down at any time."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._clock = context.runtime.clock
        self._scanned_index = context.migration.cutover.baseline.index
        self._next_scan = self._clock.now() + SCAN_INTERVAL

    async def run(self) -> None:
        """Return when the migration has ended."""
        context = self._context
        if self._scanned_index:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._end_lock_delays())
                await self._watch()
            await context.write(UpdateCutover(context.id, is_last=True))
        await context.write(SetMigrationAccess(context.id, ConsulAccess()))

    def _age(self) -> float:
        """Seconds since the switch, under whichever leader that was."""
        now = max(self._clock.wall(), self._context.state.time / NANOSECONDS)
        return now - self._context.migration.phase_since / NANOSECONDS

    async def _end_lock_delays(self) -> None:
        """End each delay when Consul does. Without Consul it lasts as long as a delay can."""
        context = self._context
        while self._age() < MAX_LOCK_DELAY / NANOSECONDS:
            delayed = context.migration.cutover.delayed
            try:
                running = await lock_delays.running(context.consul, delayed)
                if ended := tuple(key for key in delayed if key not in running):
                    await context.write(UpdateCutover(context.id, ended_delays=ended))
            except RegistryError as error:
                log.debug("lock delays of consul not read", error=str(error))
            await self._clock.sleep(DELAY_INTERVAL)

    async def _watch(self) -> None:
        context = self._context
        while self._age() < WATCH_TIME:
            began, findings = self._clock.now(), context.migration.cutover.findings
            try:
                if len(findings) < MAX_FINDINGS:
                    await self._look()
                    context.note_synced("cutover")
            except RegistryError as error:
                log.debug("consul not checked for late writes", error=str(error))
            context.report("cutover", *context.migration.cutover.findings)
            await self._clock.sleep(max(POLL_INTERVAL, 4 * (self._clock.now() - began)))

    async def _look(self) -> None:
        context = self._context
        hosts = readiness.live_clients(await readiness.read_members(context.consul))
        await self._record(f"the host {name} ran a Consul agent after the switch" for name in hosts)
        index = await snapshot.last_write(context.consul, context.id)
        if index > self._scanned_index or self._clock.now() >= self._next_scan:
            age, archive = self._age(), await archives.fetch(context.consul)
            scan = partial(late_writes, context.migration.cutover, archive, age=age)
            await self._record(await context.runtime.offload(partial(offloaded, scan)))
            self._scanned_index, self._next_scan = index, self._clock.now() + SCAN_INTERVAL

    async def _record(self, findings: Iterable[str]) -> None:
        known = set(self._context.migration.cutover.findings)
        new = tuple(each for each in findings if each not in known)[: MAX_FINDINGS - len(known)]
        if new:
            await self._context.write(UpdateCutover(self._context.id, findings=new))
