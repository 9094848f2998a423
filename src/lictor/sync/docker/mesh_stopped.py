"""The stopped containers that would be units, and when to list them again. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Final

from .mesh_plan import Plan

MIN_PAUSE: Final = 5.0
"""Seconds between two lists."""
PAUSE_FACTOR: Final = 10
"""A list delays the containers that start, so a slow one gets a pause this many times as long."""


class Stopped:
    """The service of each stopped container of the mesh."""

    def __init__(self) -> None:
        self._running: Mapping[str, str] = {}
        self.services: Mapping[str, str] = {}
        """The service of each stopped container, by container ID."""
        self.is_outdated = True
        self.next_list = -inf
        """The earliest time for another list."""

    def follow(self, plan: Plan) -> None:
        """Count a unit that has ended as stopped at once, since it leaves the catalog at once."""
        self.is_outdated |= not self._running.keys() <= plan.containers.keys()
        known = {**self.services, **self._running}
        self.services = {id_: name for id_, name in known.items() if id_ not in plan.containers}
        self._running = {id_: unit.name for id_, unit in plan.units.items() if unit.name}

    def pause(self, *, began: float, now: float) -> None:
        """Delay the next list after the one that ``began`` then, even if that has failed."""
        self.next_list = now + max(MIN_PAUSE, PAUSE_FACTOR * (now - began))
