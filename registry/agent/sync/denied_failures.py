"""Gets a failing check into the catalog although the tokens of its service are gone.

The agent token may make a check worse, but never better. Where it is denied too, the check is named
in a gossip tag (``model/failed_checks.py``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

import structlog

from lictor.registry.agent.local_state import LocalState
from lictor.registry.backend.interface import Registry
from lictor.registry.errors import InvalidRequest, Refused
from lictor.registry.model import failed_checks
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.catalog import RegisterEntity
from lictor.registry.model.records import CRITICAL, PASSING, HealthCheck
from lictor.runtime.interfaces import Clock

log = structlog.get_logger("agent")

HOLD: Final = 5.0
"""Seconds for which a value of the tag stays at least, so that it reaches the leader."""


class DeniedFailures:
    """The failing checks whose sync was denied. ``registry`` acts with the agent token."""

    def __init__(self, local: LocalState, registry: Registry, clock: Clock) -> None:
        self._local = local
        self._registry = registry
        self._clock = clock
        self._waiting: dict[str, None] = {}
        self._advertised: list[str] = []
        self._wake = asyncio.Event()

    async def denied(self, command: RegisterEntity) -> None:
        """Write the failures in ``command``. Raises RegistryError if no write is accepted."""
        for check_id in (each.check_id for each in command.checks):
            if (check := self._failing(check_id)) is None:
                continue
            try:
                only = RegisterEntity(command.node, None, (check,), skip_node_update=True)
                await self._registry.write(only, SERVER)
            except Refused, InvalidRequest:
                if check.status == CRITICAL and check_id not in self._advertised:
                    self._waiting[check_id] = None
                    self._wake.set()
            else:
                log.info("failing check synced with the agent token", check=check_id)

    async def run(
        self,
        advertise: Callable[[str], None],
        resync: Callable[[], None],
        free_bytes: Callable[[], int],
    ) -> None:
        """Keep the tag current, until cancelled. More checks than it holds take turns.

        ``resync`` follows a recovery, which the leader may have overwritten because of the tag.
        ``free_bytes`` is the space that the other tags leave.
        """
        while True:
            if not (self._advertised or self._waiting):
                await self._wake.wait()
            self._wake.clear()
            before, still = self._advertised, self._critical(self._advertised)
            waiting = self._critical(self._waiting)
            capacity = failed_checks.capacity(free_bytes())
            self._advertised = [*waiting, *still][:capacity]
            self._waiting = dict.fromkeys(waiting[capacity:])
            if self._advertised != before:
                advertise(failed_checks.encode(self._advertised))
            await self._clock.sleep(HOLD)
            if still != before:
                resync()

    def _critical(self, check_ids: Iterable[str]) -> list[str]:
        found = filter(None, map(self._failing, check_ids))
        return [each.check_id for each in found if each.status == CRITICAL]

    def _failing(self, check_id: str) -> HealthCheck | None:
        """Not one that is critical only until its first run: nobody could make it pass again."""
        check = self._local.checks.get(check_id)
        if check is None or check.record.status == PASSING:
            return None
        return check.record if self._local.has_result(check) else None
