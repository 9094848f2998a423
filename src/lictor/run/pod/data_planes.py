"""The two data planes of a pod. Each has only the services that the pod calls."""

from __future__ import annotations

import socket
from collections.abc import Callable, Mapping, Sequence
from typing import Final, override

from msgspec.structs import replace

from lictor.connect.proxycfg.neighbors import Neighbors
from lictor.connect.proxycfg.snapshot import Address, Snapshot
from lictor.connect.proxycfg.watcher import ConfigWatcher
from lictor.connect.sidecar.node_proxy_workers import WorkerPool
from lictor.connect.units.directory import Directory
from lictor.connect.units.reach import Peer, local_peers
from lictor.connect.units.rules import Redirected
from lictor.run.container.data_planes import (
    ENVOY_UPDATE_TIME,
    BuiltinPlane,
    EnvoyPlane,
    Surroundings,
)

LOAD_TIMEOUT: Final = 1.0
"""Seconds that a first call waits for its service's routes. Without servers, it has none."""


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
        container = replace(
            snapshot.container,
            listening=self._around.instance.listening,
            local_peers=local_peers(neighbors, peers),
            follows_calls=True,
        )
        upstreams = tuple(each for each in snapshot.upstreams if each.name in self._ready)
        return replace(snapshot, container=container, upstreams=upstreams)


class PodEnvoyPlane(EnvoyPlane):
    """Envoy cannot hold a call. So the kernel drops a call's first packet until Envoy is ready."""

    def __init__(
        self, around: Surroundings, name_server: str, directory: Callable[[], Directory]
    ) -> None:
        super().__init__(around)
        self._name_server, self._directory = name_server, directory
        self._loading = Loading(self.feed)
        self.has_successor = False
        """Whether another proxy now says in the registration what Envoy follows."""

    @override
    def refresh(self, neighbors: Neighbors, peers: Mapping[str, Peer]) -> Redirected | None:
        """See :class:`~lictor.run.container.data_planes.DataPlane`."""
        if not self.has_successor:
            self._around.instance.set_neighbors(neighbors)
        now, directory = self._around.runtime.clock.now(), self._directory()
        ready = self._loading.follow(neighbors, now=now)
        if (snapshot := self.feed.snapshot) is None or not self.feed.loaded_version:
            return None
        due = now + ENVOY_UPDATE_TIME
        self._known_at = {host: self._known_at.get(host, due) for host in directory.hosts_of(ready)}
        known = {host for host, at in self._known_at.items() if now >= at}
        is_learning = bool(self._loading.until) or len(known) < len(self._known_at)
        self._is_waiting = is_learning or not self.protocol
        redirected = redirection(directory, self._name_server, snapshot)
        if not snapshot.mesh.transparent_proxy.mesh_destinations_only:
            redirected = redirected._replace(networks=tuple(sorted(known)))
        return redirected._replace(held=tuple(sorted(directory.hosts - known)))
