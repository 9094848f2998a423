"""Enables the changes to the state machine that every server must have first."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, override

import structlog

from lictor.registry.errors import RegistryError
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.mesh import EnableEntryVirtualIPs
from lictor.registry.state.commands.mesh import virtual_ips
from lictor.registry.state.store import State

from .routine import StateRoutine

log = structlog.get_logger("leader")

INTERVAL: Final = 2.0
"""Seconds between two checks. A restore can bring back a state without the feature."""


class FeatureRoutine(StateRoutine):
    """Enables a feature when the cluster first needs it. A format hold delays that."""

    name = "features"

    @override
    async def _run(self) -> None:
        while True:
            await self._enable(_due(self._machine.state))
            await self._clock.sleep(INTERVAL)

    async def _enable(self, alternatives: Iterable[AnyCommand]) -> None:
        for command in alternatives:
            try:
                await self._submit(command)
                break
            except RegistryError as error:
                log.debug("feature not enabled", error=str(error))


def _due(state: State) -> list[EnableEntryVirtualIPs]:
    """The commands to try in turn; the second is for a cluster that is held at format 10."""
    if virtual_ips.FOR_ANY_MODE in state.mesh_features.rows:
        return []
    commands = [EnableEntryVirtualIPs(any_mode=True)]
    if not virtual_ips.are_used(state):
        return commands if state.services.entries("connect") else []
    if virtual_ips.FOR_ENTRIES not in state.features.rows:
        commands.append(EnableEntryVirtualIPs())
    return commands
