"""Periodically sends the agent's network coordinate to the servers."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Final

import structlog

from lictor.registry.backend.interface import CoordinateSink
from lictor.registry.errors import PermissionDenied, RegistryError
from lictor.registry.membership.coordinates import Coordinate
from lictor.registry.model.records import NodeCoordinate
from lictor.runtime.interfaces import Clock

log = structlog.get_logger("agent")

MIN_INTERVAL: Final = 15.0
"""Seconds between updates in a small cluster, plus up to 100% jitter."""

TARGET_RATE: Final = 64.0
"""Target rate of updates per second, over all agents. Source: Consul."""


def interval(members: int, *, shortest: float = MIN_INTERVAL, rate: float = TARGET_RATE) -> float:
    """Seconds between updates in a cluster of ``members``, before jitter."""
    return max(shortest, members / rate)


async def send_coordinates(
    name: str,
    own: Callable[[], tuple[Coordinate, int]],
    servers: CoordinateSink,
    clock: Clock,
    rng: Random,
    *,
    shortest: float = MIN_INTERVAL,
    rate: float = TARGET_RATE,
) -> None:
    """Send updates until cancelled; ``own`` returns the coordinate and the cluster size."""
    while True:
        _, members = own()
        pause = interval(members, shortest=shortest, rate=rate)
        await clock.sleep(pause + rng.uniform(0, pause))
        coordinate, _ = own()
        try:
            await servers.update_coordinate(NodeCoordinate(node=name, coord=coordinate))
        except PermissionDenied as error:
            log.warning("coordinate update blocked by ACLs", error=str(error))
        except RegistryError as error:
            log.warning("coordinate update failed", error=str(error))
