"""The leader ends each maintenance when its time is up."""

from __future__ import annotations

import asyncio
from typing import Final, override

import structlog

from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.errors import RegistryError
from lictor.registry.model.commands.maintenance import ExpireMaintenance
from lictor.registry.model.maintenance.record import Target
from lictor.registry.state.table import Topic

from .routine import StateRoutine

log = structlog.get_logger("leader")

RETRY: Final = 1.0
MAX_SLEEP: Final = 60.0
"""Seconds within which a jump of the wall clock is noticed."""


class MaintenanceExpiry(StateRoutine):
    """Proposes :class:`ExpireMaintenance`."""

    name = "maintenance"

    @override
    async def _run(self) -> None:
        changed = asyncio.Event()

        def applied(topics: set[Topic]) -> None:
            if not topics or ("maintenance",) in topics:
                changed.set()

        self._machine.listen(applied)
        try:
            while True:
                changed.clear()
                await self._step(changed)
        finally:
            self._machine.unlisten(applied)

    async def _step(self, changed: asyncio.Event) -> None:
        """End the record that is due first, or wait for its time."""
        state, clock = self._machine.state, self._clock
        if not state.maintenance.ranking:
            await changed.wait()
            return
        due, key = state.maintenance.ranking[0]
        remaining = (due - max(state.time, int(clock.wall() * NANOSECONDS))) / NANOSECONDS
        if remaining > 0:
            await clock.wait(changed, until=clock.now() + min(remaining + 0.001, MAX_SLEEP))
        elif not await self._expire(state.maintenance.rows[key].target):
            await clock.wait(changed, until=clock.now() + RETRY)

    async def _expire(self, target: Target) -> bool:
        name = "/".join(target.key)
        try:
            await self._submit(ExpireMaintenance(target))
        except RegistryError as error:
            log.warning("maintenance not ended", target=name, error=str(error))
            return False
        if has_ended := target.key not in self._machine.state.maintenance.rows:
            log.info("maintenance expired", target=name)
        return has_ended
