"""One container in the proxy's main process: its instance, its resolver and its data plane."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, closing
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import structlog

from lictor.connect.proxy.io.supply import Kind, SocketSupply
from lictor.connect.proxy.policy.rbac import RBACFilter
from lictor.connect.proxycfg.neighbors import Neighbors
from lictor.connect.proxycfg.shared_agent import ProxyAgent, SharedAgent
from lictor.connect.proxycfg.snapshot import Snapshot
from lictor.connect.sidecar.node_proxy_tokens import ServiceToken
from lictor.connect.sidecar.node_proxy_workers import WorkerPool
from lictor.connect.units import link
from lictor.connect.units.model import Table
from lictor.connect.units.reach import Peer, neighbors_of
from lictor.connect.units.rules import Redirected
from lictor.run.agent import AgentLink
from lictor.runtime.http_client import CONNECTOR_OPTIONS
from lictor.runtime.interfaces import Runtime

from .data_planes import BuiltinPlane, DataPlane, EnvoyPlane, Surroundings
from .instance import ContainerInstance
from .resolver import Resolver
from .unit_network import SuppliedNetwork

RESTART_DELAY: Final = 1.0
"""Seconds until a container is served again after an error."""
GONE: Final = "The container is gone."

log = structlog.get_logger("proxy")


class Shared(NamedTuple):
    """What all containers of the process use."""

    runtime: Runtime
    agent: AgentLink
    watches: SharedAgent
    pool: WorkerPool
    send: Callable[[link.Message], None]
    on_change: Callable[[ContainerService], None]
    """Asks for a call of that service's ``refresh``."""


class ContainerService:
    """Serves one start of a container. It owns ``sockets``, which came with ``opened``."""

    MAY_FORWARD = False
    """See :class:`Resolver`."""

    def __init__(
        self, shared: Shared, opened: link.Opened, sockets: Sequence[socket.socket]
    ) -> None:
        self._shared, self._opened, self._sockets = shared, opened, sockets
        channel, self._dns, *self._listeners = sockets
        self._udp_log = self._listeners.pop(0) if opened.has_udp_log else None
        self._supply = SocketSupply(channel)
        self.process, self.unit = opened.process, opened.unit
        self.began = shared.runtime.clock.now()
        self.stopping = asyncio.Event()
        self.has_left = asyncio.Event()
        """Set once its registration is gone, so that a successor can have the same ID."""
        self.plane: DataPlane | None = None
        self.obstacle = ""
        """Why it has no data plane yet, if that is worth reporting."""
        self._agent = shared.agent
        """The agent, with the token of the container's service."""
        self._tasks = asyncio.TaskGroup()
        self._instance: ContainerInstance | None = None
        self._neighbors = Neighbors()
        self._failure = ""
        self._redirected: Redirected | None = None
        self._earlier: tuple[link.EarlierCall, ...] = ()
        self._callers: Mapping[str, str] = {}
        self._decided: dict[bytes, bool] = {}
        """Whether each earlier call was allowed by the last policy."""

    @property
    def protocol(self) -> str:
        """The protocol with which it takes calls; empty while it takes none."""
        return self.plane.protocol if self.plane else ""

    def follow(self, served: link.Served, table: Table, callers: Mapping[str, str]) -> None:
        """Take the node's state. ``callers`` has the service of each container's address."""
        self.unit, self._earlier, self._callers = served.unit, served.earlier, callers
        self._neighbors = neighbors_of(served.unit, table)
        self._failure = table.failures.get(served.unit.container, GONE)

    def refresh(self, peers: Mapping[str, Peer]) -> None:
        """Pass on to the instance, the data plane and the parent what has changed."""
        if self._instance is not None:
            self._instance.follow(self.unit, self._failure)
        if self.plane is None:
            return
        redirected = self.plane.refresh(self._neighbors, peers)
        if redirected is not None and redirected != self._redirected:
            self._redirected = redirected
            self._shared.send(link.Redirect(self.process, *redirected))
        if self._earlier and (snapshot := self.plane.feed.snapshot) is not None:
            self._decide_earlier(snapshot, self.plane)

    def _decide_earlier(self, snapshot: Snapshot, plane: DataPlane) -> None:
        """Apply the intentions to the calls that began before the proxy, and so go around it."""
        rbac, denied = RBACFilter(snapshot.policy, snapshot.service), set()
        for call in (call for call in self._earlier if self._decided.get(call.id, True)):
            source = self._callers.get(call.caller, "")
            is_declared = call.port == self.unit.port and not self.unit.is_undeclared
            admission = rbac.admit(source, 0 if is_declared else call.port)
            if source and call.id not in self._decided and plane.flows is not None:
                now = int(self._shared.runtime.clock.wall())
                allowed, rule = admission.allowed, admission.reason
                plane.flows.note(source, snapshot.service, now=now, allowed=allowed, rule=rule)
            self._decided[call.id] = bool(source) and admission.allowed
            if not self._decided[call.id]:
                denied.add(call.id)
        if denied:
            self._shared.send(link.Cut(self.process, frozenset(denied)))

    async def run(self, predecessor: asyncio.Event | None) -> None:
        """Serve until ``stopping`` is set. The registration waits for ``predecessor``."""
        structlog.contextvars.bind_contextvars(container=self.unit.title, service=self.unit.name)
        clock = self._shared.runtime.clock
        try:
            while not self.stopping.is_set():
                try:
                    await self._serve(predecessor)
                except Exception:  # the other containers go on
                    log.exception("container not served")
                    await clock.wait(self.stopping, until=clock.now() + RESTART_DELAY)
        finally:
            self._supply.close()
            for each in self._sockets:
                each.close()
            if predecessor is not None:
                await predecessor.wait()
            self.has_left.set()

    async def _serve(self, predecessor: asyncio.Event | None) -> None:
        shared, name_server = self._shared, self._opened.name_server
        network = SuppliedNetwork(self._supply, name_server)
        CONNECTOR_OPTIONS.set(network.connector_options())  # for JWT keys and spans
        runtime = replace(shared.runtime, network=network)
        resolver = Resolver(
            self._agent,
            runtime.clock,
            self._snapshot,
            may_forward=self.MAY_FORWARD,
            new_socket=partial(self._supply.udp, name_server),
        )
        with closing(self._supply.take(Kind.DIAGNOSTICS)) as diagnostics:
            instance = self._instance = ContainerInstance(
                self._agent, runtime, self.unit, diagnostics
            )
            instance.on_listening = partial(shared.on_change, self)
            instance.follow(self.unit, self._failure)
            try:
                async with asyncio.TaskGroup() as tasks:
                    self._tasks = tasks
                    resolving = tasks.create_task(resolver.serve(self._dns, (name_server, 53)))
                    keeping = tasks.create_task(self._keep(instance, runtime, predecessor))
                    await self.stopping.wait()
                    resolving.cancel()
                    keeping.cancel()
            finally:
                self.plane = self._instance = None

    async def _keep(
        self, instance: ContainerInstance, runtime: Runtime, predecessor: asyncio.Event | None
    ) -> None:
        """Keep the instance registered until cancelled. The data plane outlasts that, to drain."""
        if predecessor is not None:
            await predecessor.wait()
        token = ServiceToken("", "", self._agent.http.credential)
        on_change = partial(self._shared.on_change, self)
        around = Surroundings(ProxyAgent(self._shared.watches, token), runtime, instance, on_change)
        try:
            async with AsyncExitStack() as registration:
                await self._register(instance, registration)
                self.plane = self._new_plane(around)
                self.plane.feed.set_neighbors(self._neighbors)
                self._tasks.create_task(self.plane.serve(self.stopping))
                self._shared.on_change(self)
                await instance.run(self._udp_log)
        finally:
            if self.stopping.is_set():
                self.has_left.set()

    async def _register(self, instance: ContainerInstance, held: AsyncExitStack) -> None:
        instance.is_carried = lambda: bool(self.protocol)
        if self.unit.needs_envoy:  # its first configuration must have them
            instance.set_neighbors(self._neighbors)
        await instance.register(held)

    def _new_plane(self, around: Surroundings) -> DataPlane:
        if self.unit.needs_envoy:
            return EnvoyPlane(around)
        sockets = [self._supply.channel, *self._listeners]
        return BuiltinPlane(around, self._shared.pool, self._opened.name_server.encode(), sockets)

    def _snapshot(self) -> Snapshot | None:
        return self.plane.feed.snapshot if self.plane else None
