"""One pod in the proxy's main process. It has its own token, and follows only what it calls."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing
from typing import Final, override

import structlog

from lictor.client.errors import AgentError, ClientError, Refused
from lictor.connect.firewall.connections import (
    CLOSING,
    CONNECTED,
    CONNECTING,
    tcp_sockets,
)
from lictor.connect.proxycfg.neighbors import Neighbors
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.units import link
from lictor.connect.units.directory import Called, Directory
from lictor.connect.units.model import USER, Table
from lictor.connect.units.reach import Peer
from lictor.error_codes import ErrorCode
from lictor.run.agent import AgentLink
from lictor.run.container.data_planes import DataPlane, Surroundings
from lictor.run.container.instance import ContainerInstance
from lictor.run.container.service import GONE, ContainerService, Shared
from lictor.run.registration import register_again
from lictor.runtime.backoff import Backoff

from .data_planes import PodBuiltinPlane, PodEnvoyPlane
from .envoy_admin import EnvoyAdmin
from .login import PodLogin

MIN_BACKOFF: Final = 0.1
MAX_BACKOFF: Final = 5.0
"""Seconds between two logins."""
AGENT_WAIT: Final = 1.0
SAMPLE_INTERVAL: Final = 60.0
"""Seconds between two looks at the pod's connections. A closed one stays listed for as long."""
ENVOY_INTERVAL: Final = 0.1
"""Seconds between two looks for the calls that the kernel holds back for an Envoy."""
NO_LOGIN: Final = "the node cannot log in for it"

log = structlog.get_logger("proxy")


class WrongIdentity(Exception):
    """The pod's token is not for the pod's service, as while the chart's ``names`` change."""


class PodService(ContainerService):
    """Serves one sandbox of a pod. ``directory`` gives the present addresses of the mesh.

    It waits for ``has_agent``, since an agent of 0.6.0 would give its Envoy ports that no
    successor can share.
    """

    MAY_FORWARD = True

    def __init__(
        self,
        shared: Shared,
        opened: link.Opened,
        sockets: Sequence[socket.socket],
        directory: Callable[[], Directory],
        has_agent: asyncio.Event,
    ) -> None:
        super().__init__(shared, opened, sockets)
        self._clock, self._directory, self._called = shared.runtime.clock, directory, Called()
        self._has_agent, self._backoff = has_agent, Backoff(MIN_BACKOFF, MAX_BACKOFF)
        self.has_successor = False

    @override
    def follow(self, served: link.Served, table: Table, callers: Mapping[str, str]) -> None:
        """Take the node's state."""
        self.unit, self._failure = served.unit, table.failures.get(served.unit.container, GONE)

    @override
    def refresh(self, peers: Mapping[str, Peer]) -> None:
        """See :meth:`ContainerService.refresh`."""
        self._find_neighbors()
        if isinstance(self.plane, PodEnvoyPlane):
            self.plane.has_successor = self.has_successor
        super().refresh(peers)

    # -- the identity ------------------------------------------------------------------------------

    @override
    async def _serve(self, predecessor: asyncio.Event | None) -> None:
        shared, name = self._shared, self.process.login_file(self.unit.proxy_id)
        login = PodLogin(shared.agent.address.path, shared.runtime, self.unit, name)
        try:
            if await self._log_in(login):
                async with (
                    aclosing(AgentLink(login.address, shared.runtime, max_idle=1)) as self._agent,
                    asyncio.TaskGroup() as tasks,
                ):
                    renewing = tasks.create_task(
                        login.keep_renewed(self._register_again, self._on_renewal)
                    )
                    await super()._serve(predecessor)
                    renewing.cancel()
        except* WrongIdentity:
            await self._pause(f"its login gives no right to be the service {self.unit.name}")
        finally:
            await login.close()

    async def _log_in(self, login: PodLogin) -> bool:
        """Return False if the pod has ended first."""
        while not self.stopping.is_set():
            if not await self._clock.wait(self._has_agent, until=self._clock.now() + AGENT_WAIT):
                self._set_obstacle("the node's agent is down or outdated, or the node has no token")
                continue
            try:
                await login.open()
            except ClientError as error:
                await self._pause(f"{NO_LOGIN}: {error}")
            else:
                return True
        return False

    async def _pause(self, obstacle: str) -> None:
        self._set_obstacle(obstacle)
        await self._clock.wait(self.stopping, until=self._clock.now() + self._backoff.next())

    def _set_obstacle(self, obstacle: str) -> None:
        if obstacle != self.obstacle:
            self.obstacle = obstacle
            self._shared.on_change(self)
            if obstacle:
                log.warning("pod is not served", cause=obstacle)

    def _on_renewal(self, error: Exception | None) -> None:
        if self.plane is not None:  # the sync reports an agent that is down
            self._set_obstacle(f"{NO_LOGIN}: {error}" if isinstance(error, Refused) else "")

    async def _register_again(self) -> None:
        if self._instance is not None and not self.has_successor:
            await register_again(self._agent, self._instance.kept)

    @override
    async def _register(self, instance: ContainerInstance, held: AsyncExitStack) -> None:
        self._note_calls(instance, CONNECTING | CONNECTED | CLOSING)
        if self.unit.needs_envoy:  # whose predecessor follows the same registration
            for host in self._opened.redirected:
                self._note_call(Address(host=host, port=0))
            instance.set_neighbors(self._find_neighbors())

        def on_failure(error: AgentError) -> None:
            if error.code is ErrorCode.PERMISSION_DENIED:
                raise WrongIdentity from error
            self._set_obstacle(f"the node's agent has not registered it: {error}")

        await instance.register(held, on_failure)
        self._set_obstacle("")
        self._backoff.reset()
        held.callback(self._tasks.create_task(self._observe_calls(instance)).cancel)

    # -- the services that it calls ----------------------------------------------------------------

    @override
    def _new_plane(self, around: Surroundings) -> DataPlane:
        name_server = self._opened.name_server
        if self.unit.needs_envoy:
            admin = EnvoyAdmin(self._shared.runtime, self.process)
            return PodEnvoyPlane(around, name_server, self._directory, admin)
        pool, sockets = self._shared.pool, [self._supply.channel, *self._listeners]
        return PodBuiltinPlane(around, pool, name_server, sockets, self._directory, self._note_call)

    def _find_neighbors(self) -> Neighbors:
        directory = self._directory()
        services = self._called.services(directory)
        if self.unit.needs_envoy:  # no rule can hold the calls to a host name
            services = services.union(*map(directory.services_at, directory.ports))
        self._neighbors = directory.neighbors(self.unit, services)
        return self._neighbors

    def _note_call(self, address: Address) -> set[str]:
        now = self._clock.now()
        return self._called.note(self._directory(), address.host, address.port, now=now)

    def _note_calls(self, instance: ContainerInstance, states: int) -> bool:
        """Record the programs' calls in these TCP ``states``; return whether the mesh has any."""
        sockets = [each for each in tcp_sockets(instance.diagnostics, states) if each.user != USER]
        own_ports = {each.port for each in instance.listeners()} if sockets else set()
        calls = {(each.peer_host, each.peer_port) for each in sockets if each.port not in own_ports}
        return any([self._note_call(Address(host=host, port=port)) for host, port in calls])  # noqa: C419

    async def _observe_calls(self, instance: ContainerInstance) -> None:
        """Follow what an Envoy must learn, and stop following what is not called any more."""
        clock, sample_at = self._clock, self._clock.now() + SAMPLE_INTERVAL
        while True:
            await clock.sleep(ENVOY_INTERVAL if self.unit.needs_envoy else SAMPLE_INTERVAL)
            if clock.now() >= sample_at:
                sample_at = clock.now() + SAMPLE_INTERVAL / 2
                self._note_calls(instance, CONNECTING | CONNECTED | CLOSING)
                self._called.expire(now=clock.now())
                self._shared.on_change(self)
            elif self._note_calls(instance, CONNECTING):
                self._shared.on_change(self)
