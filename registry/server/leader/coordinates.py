"""Batches network coordinate updates on the leader.

Agents send them all the time and do not wait for the write. Each period writes at most
``max_batches`` log entries of up to ``batch_size`` coordinates.

Source: Consul's coordinate endpoint.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

import structlog

from lictor.registry.errors import Refused, RegistryError
from lictor.registry.membership.coordinates import DIMENSIONS
from lictor.registry.model.commands.catalog import UpdateCoordinates
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.records import NodeCoordinate
from lictor.runtime.interfaces import Clock

from .routine import LeaderRoutine

log = structlog.get_logger("leader")


class CoordinateLimits:
    """Batch limits; ``period`` is in seconds."""

    def __init__(self, *, period: float = 5.0, batch_size: int = 128, max_batches: int = 5) -> None:
        self.period = period
        self.batch_size = batch_size
        self.max_batches = max_batches


DEFAULT_LIMITS: Final = CoordinateLimits()


class CoordinateUpdates:
    """The latest pending coordinate of each node, in order of first arrival.

    Updates beyond one period's capacity are dropped; agents send them again.
    """

    def __init__(self, limits: CoordinateLimits = DEFAULT_LIMITS) -> None:
        self._limits = limits
        self._pending: dict[tuple[str, str], NodeCoordinate] = {}
        self.dropped = 0
        """Number of updates dropped."""

    def __len__(self) -> int:
        return len(self._pending)

    def note(self, coordinate: NodeCoordinate) -> None:
        """Queue ``coordinate`` until :meth:`take`.

        Raises:
            Refused: the coordinate is invalid or incompatible.
        """
        if len(coordinate.coord.vec) != DIMENSIONS:
            raise Refused("Coord has another number of dimensions than this cluster uses")
        if not coordinate.coord.is_valid():
            raise Refused("Coord has a number that is not finite")
        key = (coordinate.node.lower(), coordinate.segment)
        capacity = self._limits.batch_size * self._limits.max_batches
        if key not in self._pending and len(self._pending) >= capacity:
            self.dropped += 1
            return
        self._pending[key] = coordinate

    def take(self) -> list[UpdateCoordinates]:
        """Empty the queue into commands."""
        coordinates = list(self._pending.values())
        self._pending.clear()
        size = self._limits.batch_size
        return [
            UpdateCoordinates(tuple(coordinates[start : start + size]))
            for start in range(0, len(coordinates), size)
        ]


class CoordinateBatcher:
    """Writes the queued coordinates once per period; idle while there are none."""

    def __init__(
        self,
        clock: Clock,
        submit: Callable[[AnyCommand], Awaitable[object]],
        limits: CoordinateLimits = DEFAULT_LIMITS,
    ) -> None:
        self._clock = clock
        self._submit = submit
        self._limits = limits
        self._updates = CoordinateUpdates(limits)
        self._pending_event = asyncio.Event()
        self._routine = LeaderRoutine("coordinates")

    def note(self, coordinate: NodeCoordinate) -> None:
        """See :meth:`CoordinateUpdates.note`."""
        self._updates.note(coordinate)
        self._pending_event.set()

    def lead(self) -> None:
        """Start the routine."""
        self._routine.begin(self._write_coordinates)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`. Agents resend what was not written."""
        self._updates.take()
        return self._routine.end()

    async def _write_coordinates(self) -> None:
        while True:
            await self._clock.wait(self._pending_event, until=None)
            await self._clock.sleep(self._limits.period)
            self._pending_event.clear()
            for command in self._updates.take():
                try:
                    await self._submit(command)
                except RegistryError as error:
                    log.warning("coordinates not written", error=str(error))
