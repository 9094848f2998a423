"""The two data planes of a container, as the proxy's main process configures and observes them."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from typing import Final, NamedTuple, Protocol, override

from msgspec.structs import replace

from lictor.connect.intentions.flows import Flows
from lictor.connect.proxycfg.agent_api import Agent
from lictor.connect.proxycfg.neighbors import Neighbors
from lictor.connect.proxycfg.snapshot import TCP, Snapshot
from lictor.connect.proxycfg.watcher import ConfigWatcher
from lictor.connect.sidecar.access_log import AccessLogger
from lictor.connect.sidecar.node_proxy_workers import ServiceWorkers, WorkerPool
from lictor.connect.sidecar.options import Plan
from lictor.connect.sidecar.proxy import Proxy
from lictor.connect.units.reach import Peer, awaited_hosts, local_peers, redirected_for
from lictor.connect.units.rules import Redirected
from lictor.runtime.interfaces import Runtime

from .agent_log import ContainerFailures
from .instance import ContainerInstance

DRAIN_TIMEOUT: Final = 5.0
"""Seconds for the callers of a container that has ended to read what it has sent."""
MAX_RESTART_DELAY: Final = 1.0
"""Seconds until a worker that has died is replaced."""
ENVOY_UPDATE_TIME: Final = 0.5
"""Seconds in which Envoy gets a neighbor that its registration has got."""


class Surroundings(NamedTuple):
    """What a container's data plane gets from the process that runs it."""

    agent: Agent
    runtime: Runtime
    instance: ContainerInstance
    on_change: Callable[[], None]
    """Asks for a call of :meth:`DataPlane.refresh`."""


class DataPlane(Protocol):
    """Carries the calls of one container."""

    feed: ConfigWatcher

    @property
    def protocol(self) -> str:
        """The protocol with which it takes calls; empty while it takes none."""

    @property
    def is_settled(self) -> bool:
        """Whether :meth:`refresh` depends only on the configuration, and not on the time."""

    @property
    def flows(self) -> Flows | None:
        """The flows that it reports next, if it reports any."""

    async def serve(self, stopping: asyncio.Event) -> None:
        """Serve until ``stopping`` is set, and then drain."""

    def refresh(self, neighbors: Neighbors, peers: Mapping[str, Peer]) -> Redirected | None:
        """Follow the node's containers; return the calls that it is ready for, if that is known."""


class BuiltinPlane(Proxy):
    """A container's part of the workers in ``pool``, which get ``message`` and ``sockets``."""

    def __init__(
        self,
        around: Surroundings,
        pool: WorkerPool,
        message: bytes,
        sockets: Sequence[socket.socket],
    ) -> None:
        self._around = around
        self._workers = ServiceWorkers(pool)
        self._published: Snapshot | None = None
        self._has_changed = False
        self._redirected: Redirected | None = None
        plan = Plan.embedded(
            around.instance.proxy_id, workers=pool.active, drain_timeout=DRAIN_TIMEOUT
        )
        start = self._workers.starter(message, [each.fileno() for each in sockets])
        logger = AccessLogger(around.runtime.clock, "")
        on_status = ContainerFailures().log
        super().__init__(around.agent, around.runtime, plan, start, logger, on_status=on_status)
        self.supervisor.on_configured = around.on_change
        self.supervisor.max_backoff = MAX_RESTART_DELAY

    @property
    def protocol(self) -> str:
        """See :class:`DataPlane`."""
        if self._published is None or not self.supervisor.configured:
            return ""
        return self._published.public.protocol if self._published.public else TCP

    @property
    def is_settled(self) -> bool:
        """See :class:`DataPlane`."""
        container = self._published.container if self._published else None
        return container is not None and not container.awaited

    @property
    def flows(self) -> Flows:
        """See :class:`DataPlane`."""
        return self.supervisor.flows

    async def serve(self, stopping: asyncio.Event) -> None:
        """See :class:`DataPlane`."""
        with closing(self._workers):
            await self.run(stopping)

    @override
    def _on_snapshot(self, snapshot: Snapshot) -> None:
        """No listener needs a claim, since no other proxy is in the container's network."""
        self._has_changed = True
        self._around.on_change()

    def refresh(self, neighbors: Neighbors, peers: Mapping[str, Peer]) -> Redirected | None:
        """Publish the snapshot with what only this node knows. The first must be whole."""
        self.feed.set_neighbors(neighbors)
        snapshot, before = self.feed.snapshot, self._published
        if snapshot is None or snapshot.container is None or not self.feed.loaded_version:
            return None
        listening, local = self._around.instance.listening, local_peers(neighbors, peers)
        own = replace(snapshot.container, listening=listening, local_peers=local)
        snapshot = self._for_workers(replace(snapshot, container=own), neighbors, peers)
        container = snapshot.container
        assert container is not None
        if before is None or self._has_changed or container != before.container:
            self._published = replace(snapshot, version=before.version + 1 if before else 1)
            self._has_changed = False
            self._redirected = redirected_for(snapshot, add=container.awaited, omit=())
            self._publish(self._published)
            return None
        versions = {each.version for each in self.supervisor.configured.values()}
        return self._redirected if versions == {before.version} else None

    def _for_workers(
        self, snapshot: Snapshot, neighbors: Neighbors, peers: Mapping[str, Peer]
    ) -> Snapshot:
        assert snapshot.container is not None
        awaited = awaited_hosts(snapshot, neighbors, peers)
        return replace(snapshot, container=replace(snapshot.container, awaited=awaited))


class EnvoyPlane:
    """What this process knows of a container's Envoy, which the privileged parent runs."""

    flows = None

    def __init__(self, around: Surroundings) -> None:
        self._around, runtime = around, around.runtime
        self._known_at: dict[str, float] = {}
        """The time from which Envoy knows each neighbor's address."""
        self._is_waiting = True
        self.feed = ConfigWatcher(
            around.agent,
            runtime.clock,
            runtime.rng,
            around.instance.proxy_id,
            lambda _: around.on_change(),
            built_in=False,
        )

    @property
    def protocol(self) -> str:
        """See :class:`DataPlane`."""
        if (snapshot := self.feed.snapshot) is None or not self._around.instance.has_listeners():
            return ""
        return snapshot.public.protocol if snapshot.public else TCP

    @property
    def is_settled(self) -> bool:
        """See :class:`DataPlane`."""
        return not self._is_waiting

    async def serve(self, stopping: asyncio.Event) -> None:
        """Watch what Envoy is configured from."""
        async with asyncio.TaskGroup() as tasks:
            watching = tasks.create_task(self.feed.run())
            await stopping.wait()
            watching.cancel()

    def refresh(self, neighbors: Neighbors, peers: Mapping[str, Peer]) -> Redirected | None:
        """Envoy cannot hold a call. The kernel retries one that is not redirected yet."""
        self._around.instance.set_neighbors(neighbors)
        if (snapshot := self.feed.snapshot) is None or not self.feed.loaded_version:
            return None
        now, awaited = self._around.runtime.clock.now(), awaited_hosts(snapshot, neighbors, peers)
        containers = (each for upstream in snapshot.upstreams for each in upstream.containers)
        hosts = {host for container in containers for host in container.hosts} - {*awaited}
        self._known_at = {host: self._known_at.get(host, now + ENVOY_UPDATE_TIME) for host in hosts}
        omitted = (*awaited, *(host for host, at in self._known_at.items() if now < at))
        self._is_waiting = bool(omitted) or not self.protocol
        return redirected_for(snapshot, add=(), omit=omitted)
