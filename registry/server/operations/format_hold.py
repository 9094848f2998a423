"""The operator requests that read, hold and raise the cluster's format."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, Final

import structlog
from msgspec.structs import replace

from lictor.raft.errors import NotLeader
from lictor.registry.backend.membership import MembershipView
from lictor.registry.errors import InvalidRequest, Overloaded, RegistryError
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.cluster import SetFormat
from lictor.registry.model.format_hold import FormatStatus
from lictor.registry.model.format_version import FORMAT_VERSION
from lictor.registry.model.operator.cluster import ChangeFormat, ReadFormat
from lictor.registry.server.format_gate import supported_format
from lictor.registry.server.leader.routine import LeaderRoutine
from lictor.registry.server.replica import Replica
from lictor.registry.snapshots.service import Snapshots
from lictor.registry.state.commands.format_hold import held_format, recorded_format
from lictor.registry.state.permissions.check import requires
from lictor.runtime.interfaces import Clock

from .declarations import Sender, operation

log = structlog.get_logger("leader")

INTERVAL: Final = 2.0
"""Seconds between two checks whether the last server was upgraded."""
GOSSIP_INTERVAL: Final = 0.05
"""Seconds between two checks whether gossip has started."""


class FormatEndpoint:
    """Changes the format on request. As a leader routine, it records one that rose by itself."""

    def __init__(
        self, replica: Replica, snapshots: Snapshots, clock: Clock, membership: MembershipView
    ) -> None:
        self._membership = membership
        self._replica = replica
        self._snapshots = snapshots
        self._clock = clock
        self._changing = asyncio.Lock()
        self._routine = LeaderRoutine("format")

    @operation(acl=requires("operator", access="read"), at="leader")
    async def read(self, _request: ReadFormat, _: Sender) -> FormatStatus:
        """The format, and whether it is held."""
        await self._replica.confirm()
        return self._status()

    @operation(acl=requires("operator"), at="leader")
    async def change(self, request: ChangeFormat, sender: Sender) -> FormatStatus:
        """Hold the present format, or raise it to that of the servers."""
        if request.hold is None and not request.release:
            raise InvalidRequest("the request must set Hold or Release")
        origin = replace(request.origin, accessor=sender.accessor or "")
        async with self._changing:
            await self._replica.confirm()
            if self._snapshots.is_restoring:  # it was checked against the present format
                raise Overloaded("a snapshot is being restored; try again afterwards")
            status = self._status()
            holds = status.hold if request.hold is None else request.hold
            if (request.release and holds) or (status.hold and not holds):
                await self._replica.write(SetFormat(FORMAT_VERSION, hold=holds), origin)
            elif holds and not status.hold:
                await self._replica.write(SetFormat(status.format, hold=True), origin)
        return self._status()

    def lead(self) -> None:
        """Start the routine."""
        self._routine.begin(self._record_rise)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop the routine."""
        return self._routine.end()

    def _status(self) -> FormatStatus:
        state, older = self._replica.machine.state, self._replica.older_servers()
        held, supported = held_format(state), supported_format(older)
        return FormatStatus(
            format=held or max(supported, recorded_format(state)),
            supported=supported,
            hold=bool(held),
            older_servers=tuple(sorted(older)),
        )

    async def _record_rise(self) -> None:
        """Without the record, an older server could start and silently drop newer fields."""
        while not self._membership.servers():  # before gossip starts, no server seems older
            await self._clock.sleep(GOSSIP_INTERVAL)
        while recorded_format(self._replica.machine.state) < FORMAT_VERSION:
            async with self._changing:
                status = self._status()
                if not status.hold and not status.older_servers:
                    try:
                        await self._replica.write(SetFormat(FORMAT_VERSION, hold=False), SERVER)
                    except (RegistryError, NotLeader) as error:
                        log.debug("format not recorded", error=str(error))
            await self._clock.sleep(INTERVAL)
