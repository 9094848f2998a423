"""Stores what a host had when its agent stopped, and deletes that once all of it is back."""

from __future__ import annotations

from typing import Final

import structlog

from lictor.error_codes import ErrorCode
from lictor.raft.errors import RaftError
from lictor.registry.errors import RegistryError
from lictor.registry.migration.context import Context
from lictor.registry.model.commands.migration import ClearHostBaseline, RecordHostBaseline

from .swaps import regressions

log = structlog.get_logger("migration")

INTERVAL: Final = 2.0
STABLE_TIME: Final = 60.0
"""Seconds for which all must be back. Later changes of the host do not count against its swap."""


class Baselines:
    """The hosts' baselines during one leader's term."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._clock = context.runtime.clock
        self._complete_since: dict[str, float] = {}

    async def record(self, name: str, instances: dict[str, str]) -> None:
        """Store a baseline. A format hold prevents that, but must not stop the mirror."""
        self._complete_since.pop(name, None)
        try:
            await self._context.write(RecordHostBaseline(self._context.id, name, instances))
        except RegistryError as error:
            if error.code is not ErrorCode.UPGRADE_INCOMPLETE:
                raise
            log.warning("swap will not be checked", node=name, error=str(error))

    async def expire(self) -> None:
        """Delete the baselines of complete swaps, until cancelled."""
        while True:
            await self._clock.sleep(INTERVAL)
            now = self._clock.now()
            since = {name: self._complete_since.get(name, now) for name in self._complete()}
            self._complete_since = since
            for name in list(since):
                if now - since.get(name, now) >= STABLE_TIME:  # `record` can remove it meanwhile
                    try:
                        await self._context.write(ClearHostBaseline(name))
                    except (RegistryError, RaftError) as error:  # the next round repeats it
                        log.warning("baseline not deleted", node=name, error=str(error))

    async def clear(self) -> None:
        """Delete all baselines, at the end of the migration."""
        for each in list(self._context.state.host_baselines.rows.values()):
            await self._context.write(ClearHostBaseline(each.node))

    def _complete(self) -> list[str]:
        state = self._context.state
        baselines = state.host_baselines.rows.values()
        return [each.node for each in baselines if not any(regressions(state, each))]
