"""Enables the changes to the state machine that every server must have first."""

from __future__ import annotations

from typing import Final

import structlog
from typing_extensions import override

from lictor.registry.errors import RegistryError
from lictor.registry.model.commands.mesh import EnableEntryVirtualIPs
from lictor.registry.state.commands.mesh import virtual_ips

from .routine import StateRoutine

log = structlog.get_logger("leader")

INTERVAL: Final = 2.0
"""Seconds between two checks. A restore can bring back a state without the feature."""


class FeatureRoutine(StateRoutine):
    """Enables a feature when the cluster first needs it. An older server delays that."""

    name = "features"

    @override
    async def _run(self) -> None:
        while True:
            if virtual_ips.needs_enabling(self._machine.state):
                try:
                    await self._submit(EnableEntryVirtualIPs())
                except RegistryError as error:
                    log.debug("feature not enabled", error=str(error))
            await self._clock.sleep(INTERVAL)
