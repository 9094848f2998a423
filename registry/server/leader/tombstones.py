"""The leader has old tombstones reaped when they outnumber the live records of their table."""

from __future__ import annotations

from collections import deque
from typing import Final, override

import structlog

from lictor.registry.errors import RegistryError
from lictor.registry.model.commands.cluster import ReapTombstones
from lictor.registry.state.store import State

from .routine import StateRoutine

log = structlog.get_logger("leader")

INTERVAL: Final = 30.0
"""Seconds between two checks."""

MIN_AGE: Final = 60.0
"""Seconds that a tombstone stays. A secondary datacenter that lags more may need a full copy."""

ALLOWED_PER_TABLE: Final = 1_024
ALLOWED_PER_RECORD: Final = 4
"""Tombstones and empty index entries that are not worth a log entry."""

ALLOWED_BYTES: Final = 1 << 20
"""Of deleted names, beyond a small part of the table. They count against the quota."""

TOMBSTONES_PER_COMMAND: Final = 4_096
"""A consistent read waits for the command that is being applied, so each must be short."""


def overgrown_tables(state: State, reaped_through: dict[str, int]) -> tuple[str, ...]:
    """The tables with too many tombstones that have changed since they were last reaped."""
    return tuple(
        table.name
        for table in state.tables
        if table.index > reaped_through.get(table.name, 0)
        and (
            table.count_departed() > ALLOWED_PER_TABLE + ALLOWED_PER_RECORD * len(table.rows)
            or table.tombstone_bytes > ALLOWED_BYTES + table.size_bytes // 16
        )
    )


def reaping_steps(state: State, tables: tuple[str, ...], through: int) -> list[ReapTombstones]:
    """The commands that reap ``tables`` up to the index ``through``, oldest tombstones first."""
    return [
        *(
            ReapTombstones((table.name,), cut)
            for table in state.tables
            if table.name in tables
            for cut in sorted(table.tombstone_cuts(TOMBSTONES_PER_COMMAND))
            if cut < through
        ),
        ReapTombstones(tables, through),
    ]


class TombstoneReaper(StateRoutine):
    """Proposes :class:`ReapTombstones`."""

    name = "tombstones"

    @override
    async def _run(self) -> None:
        indexes: deque[int] = deque()
        reaped_through: dict[str, int] = {}
        while True:
            indexes.append(self._machine.state.index)
            await self._clock.sleep(INTERVAL)
            if len(indexes) * INTERVAL < MIN_AGE:
                continue
            through = indexes.popleft()
            if tables := overgrown_tables(self._machine.state, reaped_through):
                try:
                    for step in reaping_steps(self._machine.state, tables, through):
                        await self._submit(step)
                except RegistryError as error:
                    log.debug("tombstones not reaped", error=str(error))
                else:
                    reaped_through.update(dict.fromkeys(tables, through))
