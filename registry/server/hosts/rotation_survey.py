"""Finds the hosts that have not confirmed a generation, here and in the other datacenters."""

from __future__ import annotations

import asyncio
from collections import defaultdict

from lictor.registry.backend.membership import MembershipView
from lictor.registry.errors import RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.hosts.rotation import survey, waiting_for
from lictor.registry.membership.events import MemberStatus
from lictor.registry.model.operator.hosts import SurveyHosts
from lictor.registry.model.rotation import WaitingFor
from lictor.registry.model.server_tags import HOST_KEY, is_outdated
from lictor.registry.server.datacenters import RemoteDatacenters


class RotationSurvey:
    """One server's surveys."""

    def __init__(
        self, datacenter: str, machine: FSM, membership: MembershipView, others: RemoteDatacenters
    ) -> None:
        self._datacenter = datacenter
        self._machine = machine
        self._membership = membership
        self._others = others

    def here(self, generation: int) -> tuple[WaitingFor, ...]:
        """Those of this datacenter. Raises Refused before gossip starts."""
        state = self._machine.state
        done = {key for key, it in state.host_statuses.rows.items() if it.generation >= generation}
        confirmed = {name: name in done for name in self._recorded()[self._datacenter]}
        running = {
            member.name.lower(): not is_outdated(member.tags)
            for member in self._membership.lan_members()
            if member.status is MemberStatus.ALIVE
            if member.name.lower() in confirmed or HOST_KEY not in member.tags  # else: removed
        }
        return survey(self._datacenter, confirmed, running)

    async def everywhere(self, generation: int, token: str = "") -> tuple[WaitingFor, ...]:
        """Those of all datacenters. The others give names only to a ``token`` that may see them."""
        recorded = self._recorded()
        known = {*recorded, *(area.datacenter for area in self._membership.areas())}
        request = SurveyHosts(generation)
        parts = await asyncio.gather(
            *(
                self._there(it, recorded[it], request, token)
                for it in sorted(known - {self._datacenter})
            )
        )
        return (*self.here(generation), *(each for part in parts for each in part))

    async def _there(
        self, datacenter: str, hosts: list[str], request: SurveyHosts, token: str
    ) -> tuple[WaitingFor, ...]:
        servers = self._others.get(datacenter)
        if not self._machine.state.hosts.count("server", datacenter):
            names = [each.name for each in self._membership.wan_servers(datacenter)]
            if names:
                return (waiting_for(datacenter, "unmanaged", names),)
            return (waiting_for(datacenter, "down", hosts),) if hosts else ()
        unreachable = (waiting_for(datacenter, "unreachable", hosts),)
        if servers is None:
            return unreachable
        try:
            return tuple(await servers.with_token(servers.forwarded_token(token)).operate(request))
        except RegistryError:
            return unreachable

    def _recorded(self) -> dict[str, list[str]]:
        names = defaultdict(list)
        for host in self._machine.state.hosts.rows.values():
            names[host.datacenter].append(host.name.lower())
        return names
