"""Records the IDs that the cluster had before this server's recoveries with ``peers.json``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, override

import structlog

from lictor.registry.errors import RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.cluster import RecordSeeds
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.snapshots.former_ids import FormerIDs, former_ids, seed_names
from lictor.registry.state.store import ONLY
from lictor.runtime.interfaces import Clock

from .routine import StateRoutine

log = structlog.get_logger("leader")

RETRY: Final = 2.0
"""Seconds between attempts, which fail while the format of another server is unknown."""


class FormerIDRecorder(StateRoutine):
    """The leader routine. It writes nothing in a cluster that was never recovered."""

    name = "former cluster IDs"

    def __init__(
        self,
        machine: FSM,
        clock: Clock,
        submit: Callable[[AnyCommand], Awaitable[object]],
        recovered_from: Callable[[], FormerIDs],
    ) -> None:
        super().__init__(machine, clock, submit)
        self._recovered_from = recovered_from

    @override
    async def _run(self) -> None:
        while missing := self._missing():
            try:
                await self._submit(RecordSeeds(seed_names(missing)))
            except RegistryError as error:
                log.debug("former cluster ids not recorded yet", error=str(error))
                await self._clock.sleep(RETRY)
            else:
                return

    def _missing(self) -> FormerIDs:
        recorded = former_ids(self._machine.state.seeds.rows.get(ONLY))
        return {
            cluster_id: until_ms
            for cluster_id, until_ms in self._recovered_from().items()
            if recorded.get(cluster_id, -1) < until_ms
        }
