"""The two data planes of a pod. Each has only the services that the pod calls."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Final, override

from msgspec.structs import replace

from lictor.client.errors import AgentError
from lictor.connect.proxycfg.neighbors import Neighbors
from lictor.connect.proxycfg.snapshot import PATIENT_TIMEOUT, Address, Snapshot
from lictor.connect.proxycfg.watcher import ConfigWatcher
from lictor.connect.sidecar.node_proxy_workers import WorkerPool
from lictor.connect.units.directory import Directory
from lictor.connect.units.reach import Peer, hosts_of
from lictor.connect.units.rules import Redirected
from lictor.run.container.data_planes import BuiltinPlane, EnvoyPlane, Surroundings

from .envoy_admin import EnvoyAdmin

LOAD_TIMEOUT: Final = 1.0
"""Seconds that a first call waits for its service's routes. Without servers, it has none."""
CONFIRM_INTERVAL: Final = 0.1
"""Seconds between two questions to an Envoy that is learning a new address."""


class Loading:
    """The services of a pod whose routes and instances ``feed`` has yet to read."""

    def __init__(self, feed: ConfigWatcher) -> None:
        self._feed = feed
        self._known: set[str] = set()
        self.until: dict[str, float] = {}
        """When each of them stops waiting."""

    def follow(self, neighbors: Neighbors, *, now: float) -> set[str]:
        """Have the feed follow ``neighbors``; return the services that are ready for calls."""
        self._feed.set_neighbors(neighbors)
        services = {*neighbors.services, *(neighbors.followed or ())}
        self.until |= dict.fromkeys(services - self._known, now + LOAD_TIMEOUT)
        waiting = () if self._feed.is_loaded else self.until.items()
        self._known, self.until = services, {name: at for name, at in waiting if now < at}
        return services - self.until.keys()


def redirection(directory: Directory, name_server: str, snapshot: Snapshot) -> Redirected:
    """All calls that may belong to the mesh. Others do not depend on the proxy."""
    name_servers = directory.table.name_servers.get(name_server, ())
    if snapshot.mesh.transparent_proxy.mesh_destinations_only:
        return Redirected(name_servers=name_servers)
    return Redirected(directory.networks, directory.ports, name_servers=name_servers)


class PodBuiltinPlane(BuiltinPlane):
    """The workers hold the first call to an address, and ask ``on_call`` for its services."""

    def __init__(
        self,
        around: Surroundings,
        pool: WorkerPool,
        name_server: str,
        sockets: Sequence[socket.socket],
        directory: Callable[[], Directory],
        on_call: Callable[[Address], set[str]],
    ) -> None:
        super().__init__(around, pool, name_server.encode(), sockets)
        self._name_server, self._directory, self._on_call = name_server, directory, on_call
        self._loading = Loading(self.feed)
        self._ready: set[str] = set()
        self._held: dict[Address, set[str]] = {}
        """The services of each address whose calls wait."""
        self.supervisor.on_lookup = self._look_up

    @property
    @override
    def is_settled(self) -> bool:
        """See :class:`~lictor.run.container.data_planes.DataPlane`."""
        return self._published is not None and not (self._loading.until or self._held)

    def _look_up(self, address: Address) -> None:
        if services := self._on_call(address):
            self._held[address] = services
            self._around.on_change()
        else:
            self.supervisor.locate(address, is_outside=True)

    @override
    def refresh(self, neighbors: Neighbors, peers: Mapping[str, Peer]) -> Redirected | None:
        """See :class:`~lictor.run.container.data_planes.DataPlane`."""
        ready = self._loading.follow(neighbors, now=self._clock.now())
        self._has_changed, self._ready = self._has_changed or ready != self._ready, ready
        super().refresh(neighbors, peers)
        if self._published is None:
            return None
        for address, services in tuple(self._held.items()):
            if services.isdisjoint(self._loading.until):
                del self._held[address]
                self.supervisor.locate(address, is_outside=False)
        return redirection(self._directory(), self._name_server, self._published)

    @override
    def _for_workers(
        self, snapshot: Snapshot, neighbors: Neighbors, peers: Mapping[str, Peer]
    ) -> Snapshot:
        assert snapshot.container is not None
        container = replace(snapshot.container, follows_calls=True)
        upstreams = tuple(each for each in snapshot.upstreams if each.name in self._ready)
        return replace(snapshot, container=container, upstreams=upstreams)


class PodEnvoyPlane(EnvoyPlane):
    """Envoy cannot hold a call. So the kernel drops a call's first packet until Envoy is ready."""

    def __init__(
        self,
        around: Surroundings,
        name_server: str,
        directory: Callable[[], Directory],
        admin: EnvoyAdmin,
    ) -> None:
        super().__init__(around)
        self._name_server, self._directory, self.admin = name_server, directory, admin
        self._loading = Loading(self.feed)
        self._unconfirmed: set[str] = set()
        """The hosts that Envoy may not have a rule for, so that it would send plain text there."""
        self._has_unconfirmed = asyncio.Event()
        self._has_started = self._is_in_charge = False
        self.has_successor = False
        """Whether another proxy now says in the registration what Envoy follows."""

    @property
    @override
    def protocol(self) -> str:
        """The listeners in the pod's network may be those of a former proxy's Envoy."""
        return super().protocol if self._is_in_charge else ""

    @override
    async def serve(self, stopping: asyncio.Event) -> None:
        """Also ask Envoy what it has applied."""
        async with asyncio.TaskGroup() as tasks:
            confirming = tasks.create_task(self._confirm())
            await super().serve(stopping)
            confirming.cancel()

    async def _confirm(self) -> None:
        clock = self._around.runtime.clock
        while await self._has_unconfirmed.wait():
            await clock.sleep(CONFIRM_INTERVAL)
            with suppress(AgentError):  # Envoy is starting
                listener = await self.admin.outbound_listener()
                self._has_started |= bool(listener)
                routed = (host for host in self._unconfirmed if f'"{host}"'.encode() in listener)
                self._known_at |= dict.fromkeys(routed, -inf)
                self._around.on_change()

    @override
    def refresh(self, neighbors: Neighbors, peers: Mapping[str, Peer]) -> Redirected | None:
        """See :class:`~lictor.run.container.data_planes.DataPlane`."""
        if not self.has_successor:
            self._around.instance.set_neighbors(neighbors)
        now, directory = self._around.runtime.clock.now(), self._directory()
        ready = self._loading.follow(neighbors, now=now)
        if (snapshot := self.feed.snapshot) is None or not self.feed.loaded_version:
            return None
        known = self._known_hosts(directory.hosts_of(ready), snapshot, now)
        self._is_waiting = not (self.protocol and self.feed.is_loaded)
        self._is_in_charge |= self._has_started and not (self._unconfirmed or self._loading.until)
        if not self._is_in_charge:  # a former proxy's Envoy may be carrying the calls
            return None
        redirected = redirection(directory, self._name_server, snapshot)
        if not snapshot.mesh.transparent_proxy.mesh_destinations_only:
            redirected = redirected._replace(networks=tuple(sorted(known)))
        return redirected._replace(held=tuple(sorted(directory.hosts - known)))

    def _known_hosts(self, hosts: set[str], snapshot: Snapshot, now: float) -> set[str]:
        """The ``hosts`` that Envoy has a rule for, or will get none for, as if it may not call."""
        routed = {host for upstream in snapshot.upstreams for host in hosts_of(upstream)}
        routed |= {at.host for each in snapshot.upstreams for at in each.neighbor_addresses}
        self._known_at = {
            host: self._known_at.get(host, now + PATIENT_TIMEOUT) for host in hosts & routed
        }
        self._unconfirmed = {host for host, at in self._known_at.items() if now < at}
        if self._unconfirmed or not self._has_started:
            self._has_unconfirmed.set()
        else:
            self._has_unconfirmed.clear()
        unrouted = hosts - routed if self.feed.is_loaded else set()
        return unrouted | (self._known_at.keys() - self._unconfirmed)
