"""Enables the changes to the state machine that every server must have first."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Final

import structlog
from typing_extensions import override

from lictor.registry.backend.membership import has_narrow_server
from lictor.registry.errors import Refused, RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.membership.events import Member
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.mesh import EnableEntryVirtualIPs, NarrowWildcards
from lictor.registry.model.format_version import Since
from lictor.registry.model.migration.record import NARROW_WILDCARDS
from lictor.registry.model.server_tags import NARROW_MINOR
from lictor.registry.state.commands.format_hold import recorded_format
from lictor.registry.state.commands.mesh import virtual_ips
from lictor.registry.state.imported_version import imported_minor
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Clock

from .routine import StateRoutine

log = structlog.get_logger("leader")

INTERVAL: Final = 2.0
"""Seconds between two checks. A restore can bring back a state without the feature."""


class FeatureRoutine(StateRoutine):
    """Enables a feature when the cluster first needs it. An older server delays that."""

    name = "features"

    def __init__(
        self,
        machine: FSM,
        clock: Clock,
        submit: Callable[[AnyCommand], Awaitable[object]],
        members: Callable[[], Iterable[Member]],
    ) -> None:
        super().__init__(machine, clock, submit)
        self._members = members

    @override
    async def _run(self) -> None:
        while True:
            if self._must_narrow():
                await self._enable([NarrowWildcards()])
            await self._enable(_due(self._machine.state))
            await self._clock.sleep(INTERVAL)

    async def _enable(self, alternatives: Iterable[AnyCommand]) -> None:
        for command in alternatives:
            try:
                await self._submit(command)
                break
            except RegistryError as error:
                log.debug("feature not enabled", error=str(error))

    def _must_narrow(self) -> bool:
        """Whether wildcards are narrow at a server, or were in Consul, and that is not recorded."""
        state = self._machine.state
        if (
            NARROW_WILDCARDS in state.features.rows
            or recorded_format(state) < Since.RECORDED_WILDCARDS
        ):
            return False
        if state.narrow_wildcards or imported_minor(state) >= NARROW_MINOR:
            return True
        try:
            return has_narrow_server(self._members())
        except Refused:  # gossip has not started
            return False


def _due(state: State) -> list[EnableEntryVirtualIPs]:
    """The commands to try in turn; the second is for a cluster with older servers."""
    if virtual_ips.FOR_ANY_MODE in state.mesh_features.rows:
        return []
    commands = [EnableEntryVirtualIPs(any_mode=True)]
    if not virtual_ips.are_used(state):
        # narrow_wildcards is how the state knows of api_compatibility = "1.22"
        has_later_api = state.narrow_wildcards or imported_minor(state)
        return commands if has_later_api and state.services.entries("connect") else []
    if virtual_ips.FOR_ENTRIES not in state.features.rows:
        commands.append(EnableEntryVirtualIPs())
    return commands
