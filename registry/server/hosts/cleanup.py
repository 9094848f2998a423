"""The leader removes the hosts of groups that are gone, and invitations that expired long ago."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, override

import structlog

from lictor.registry.backend.membership import MembershipView
from lictor.registry.errors import RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.hosts.absence import AbsenceCounter
from lictor.registry.membership.events import MemberStatus
from lictor.registry.model.commands.hosts import DeleteInvitations, RecordAbsences, RemoveHost
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.hosts import DORMANT, Host
from lictor.registry.model.server_tags import RAFT_ID
from lictor.registry.server.leader.routine import StateRoutine
from lictor.registry.state.commands.hosts.lookup import trust_of
from lictor.runtime.interfaces import Clock

log = structlog.get_logger("leader")

INTERVAL: Final = 60.0
KEEP_EXPIRED: Final = 7 * 86_400
"""Seconds for which a late host is told that its invitation has expired, or was used."""
MAX_PER_ROUND: Final = 256


class HostCleanup(StateRoutine):
    """Each datacenter watches its own hosts; the primary also deletes the invitations."""

    name = "host-cleanup"

    def __init__(
        self,
        machine: FSM,
        clock: Clock,
        submit: Callable[[AnyCommand], Awaitable[object]],
        *,
        datacenter: str,
        membership: MembershipView,
    ) -> None:
        super().__init__(machine, clock, submit)
        self._datacenter = datacenter
        self._membership = membership
        self._changed = asyncio.Event()

    def wake(self) -> None:
        """Look again whether the cluster manages its hosts."""
        self._changed.set()

    @override
    async def _run(self) -> None:
        counter = AbsenceCounter()
        while True:
            await self._clock.sleep(INTERVAL)
            await self._until_managed()
            try:
                await self._delete_invitations()
                await self._remove_absent(counter)
            except RegistryError as error:
                log.warning("hosts not cleaned up", error=str(error))

    async def _until_managed(self) -> None:
        while trust_of(self._machine.state) is None:
            if DORMANT in self._machine.state.host_trust.rows:
                log.warning(
                    "the restored hosts are neither checked nor renewed",
                    remedy="run `lictor init -finish` for the primary datacenter's servers",
                )
            self._changed.clear()
            await self._changed.wait()

    async def _delete_invitations(self) -> None:
        state = self._machine.state
        old = state.invitations.ranked_below(self._clock.wall() - KEEP_EXPIRED)
        if old and "hosts" not in state.cursors.rows:
            await self._submit(DeleteInvitations(tuple(map(str, old[:MAX_PER_ROUND]))))

    async def _remove_absent(self, counter: AbsenceCounter) -> None:
        hosts = [
            (host, self._saved_absence(host))
            for host in self._machine.state.hosts.rows.values()
            if host.remove_after and not host.server and host.datacenter == self._datacenter
        ]
        alive, left = self._clients(MemberStatus.ALIVE), self._clients(MemberStatus.LEFT)
        found = counter.count(hosts, alive=alive, left=left, now=self._clock.now())
        if found.to_save:
            await self._submit(RecordAbsences(self._datacenter, found.to_save))
        for host in found.to_remove[:MAX_PER_ROUND]:
            is_back = host.name in self._clients(MemberStatus.ALIVE)
            if not is_back and await self._submit(
                RemoveHost(host.datacenter, host.name, host.key_id)
            ):
                log.info("absent host removed", host=host.name)

    def _saved_absence(self, host: Host) -> int:
        status = self._machine.state.host_statuses.rows.get(host.name.lower())
        return 0 if status is None else status.absent_for

    def _clients(self, status: MemberStatus) -> set[str]:
        members = self._membership.lan_members()
        return {it.name.lower() for it in members if it.status is status and RAFT_ID not in it.tags}
