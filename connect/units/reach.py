"""What one unit can call, which of its calls need the proxy, and which must wait. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping
from hashlib import sha256
from typing import Final, NamedTuple

from lictor.connect.discovery.hosts import canonical_host, is_ip
from lictor.connect.proxy.policy.transparent import VIRTUAL_NETWORK
from lictor.connect.proxycfg.neighbors import Neighbors, ProxyFrontend, is_routed
from lictor.connect.proxycfg.snapshot import (
    JOIN_TIMEOUT,
    PATIENT_TIMEOUT,
    Address,
    LocalPeer,
    Neighbor,
    Snapshot,
    Upstream,
)
from lictor.connect.records import Backend

from .model import PROXY_PORTS, SIDECAR_PORT, Frontend, Table, Unit
from .rules import Redirected

SETTLE_TIME: Final = 2.0
"""Seconds in which the catalog lists a new container and its protocol, if the servers are up."""


class Peer(NamedTuple):
    """A container of this node, as its callers wait for it."""

    age: float
    """Seconds since the proxy has learned of this start of the container."""
    unit: Unit | None = None
    """``None`` while the parent has not opened it to the proxy."""
    protocol: str = ""
    """The protocol with which its data plane takes calls; empty while that takes none."""


def neighbors_of(unit: Unit, table: Table) -> Neighbors:
    """The addresses at which ``unit`` calls others of the mesh, in its own networks."""
    services: dict[str, tuple[Address, ...]] = defaultdict(tuple)
    sidecars: dict[str, Address] = {}
    for place in sorted(table.places, key=lambda place: ":" in place.address):
        if place.port and place.network in unit.networks and not place.is_hidden:
            services[place.service] += (Address(host=place.address, port=place.port),)
            if place.proxy_id:
                sidecars.setdefault(place.proxy_id, Address(host=place.address, port=SIDECAR_PORT))
    containers: dict[str, tuple[Neighbor, ...]] = defaultdict(tuple)
    for member in table.members:
        shared = (address for network, address in member.addresses if network in unit.networks)
        if hosts := tuple(sorted(shared, key=lambda address: ":" in address)):
            services.setdefault(member.service, ())
            port = SIDECAR_PORT if member.proxy_id == unit.proxy_id else member.routed_port
            sidecars.setdefault(member.proxy_id, Address(host=hosts[0], port=port))
            neighbor = Neighbor(
                proxy_id=member.proxy_id,
                hosts=hosts,
                port=member.port,
                is_balanced=member.is_balanced,
                other_ports=member.other_ports,
                public=(*member.public, SIDECAR_PORT),
            )
            containers[member.service] += (neighbor,)
    marked = {it.proxy_id: it.routed_port for it in table.members if it.routed_port in it.public}
    frontends: dict[str, tuple[ProxyFrontend, ...]] = defaultdict(tuple)
    for frontend in table.frontends:
        frontends[frontend.service] += (_for_proxy(frontend, unit.proxy_id, marked),)
    return Neighbors(dict(services), sidecars, dict(containers), dict(frontends), marked=(*marked,))


def _for_proxy(frontend: Frontend, own_proxy_id: str, marked: Mapping[str, int]) -> ProxyFrontend:
    """A port of a Kubernetes Service, as the pod of ``own_proxy_id`` calls it.

    Within its own pod, a proxy can call only its public listener. ``marked`` has the declared ports
    that are public, by proxy ID. The table lists the proxy's port for them, which needs no mark.
    """
    listed = [
        backend._replace(port=marked.get(backend.proxy_id, SIDECAR_PORT))
        if backend.port == SIDECAR_PORT
        else backend
        for backend in (*frontend.backends, *(backend for _, backend in frontend.others))
    ]
    backends = [backend for backend in listed if backend.proxy_id != own_proxy_id]
    own_pod = [backend for backend in listed if backend.proxy_id == own_proxy_id]
    if frontend.is_declared:
        backends += [backend._replace(port=SIDECAR_PORT) for backend in own_pod]
    elif own_pod and not backends:  # the node sends the call back through the pod's interface
        backends = [Backend(own_proxy_id, frontend.hosts[0], frontend.port)]

    def lot(backend: Backend) -> bytes:
        return sha256(f"{own_proxy_id} {backend.proxy_id}".encode()).digest()

    if frontend.is_sticky:
        backends.sort(key=lot, reverse=True)
    addresses = tuple(Address(host=host, port=frontend.port) for host in frontend.hosts)
    services = {backend.proxy_id: service for service, backend in frontend.others}
    is_declared = frontend.is_declared and not services  # routes belong to one service
    return ProxyFrontend(addresses, tuple(backends), is_declared, services, frontend.is_sticky)


def local_peers(neighbors: Neighbors, peers: Mapping[str, Peer]) -> dict[str, LocalPeer]:
    """The neighbors that the built-in proxy serves, by proxy ID. ``peers`` has the same keys."""
    found = {}
    for containers in neighbors.containers.values():
        for container in containers:
            unit = peers[container.proxy_id].unit if container.proxy_id in peers else None
            if unit is not None and not unit.needs_envoy:
                # as plain TCP, the declared port would get the headers that only a proxy may set
                closed = {*unit.closed, *PROXY_PORTS, container.port} - {0}
                found[container.proxy_id] = LocalPeer(
                    hosts=container.hosts, closed=(*sorted(closed),)
                )
    return found


def awaited_hosts(
    snapshot: Snapshot, neighbors: Neighbors, peers: Mapping[str, Peer]
) -> tuple[str, ...]:
    """The addresses of new containers whose calls ``snapshot`` could not carry yet."""
    upstreams = {upstream.name: upstream for upstream in snapshot.upstreams if not upstream.part}
    hosts: list[str] = []
    for service, containers in neighbors.containers.items():
        upstream = upstreams.get(service)
        starting = [each for each in containers if _is_starting(each, upstream, peers)]
        hosts += (host for container in starting for host in container.hosts)
        if upstream is not None and len(starting) == len(containers):
            hosts += () if _has_endpoints(upstream) else upstream.virtual_addresses
    return tuple(sorted(hosts))


def _is_starting(container: Neighbor, upstream: Upstream | None, peers: Mapping[str, Peer]) -> bool:
    age, unit, protocol = peers[container.proxy_id]
    if age >= JOIN_TIMEOUT:
        return False
    if upstream is None or container not in upstream.containers or unit is None or not protocol:
        return True
    if not container.port:  # its calls need no instance in the catalog
        return False
    if age >= PATIENT_TIMEOUT and is_routed(upstream):  # it may lead to no instance on purpose
        return False
    if age >= SETTLE_TIME:
        return not _has_endpoints(upstream)
    # the catalog can still list instances of containers that are gone
    listed = (endpoint for cluster in upstream.clusters.values() for endpoint in cluster.endpoints)
    has_running = any(endpoint.service_id in peers for endpoint in listed)
    return not (has_running and upstream.protocol == protocol == unit.protocol)


def _has_endpoints(upstream: Upstream) -> bool:
    return any(cluster.endpoints for cluster in upstream.clusters.values())


def redirected_for(
    snapshot: Snapshot, *, add: tuple[str, ...], omit: tuple[str, ...]
) -> Redirected:
    """The destinations that the proxy of ``snapshot`` routes or refuses, with these changes.

    A call to any other destination meets the network as it does without the mesh.
    """
    if snapshot.mesh.transparent_proxy.mesh_destinations_only:
        return Redirected()
    hosts = {host for upstream in snapshot.upstreams for host in hosts_of(upstream)} | {*add}
    addresses = {
        canonical_host(host) for host in hosts - {*omit} if is_ip(host) and "%" not in host
    }
    external = (upstream.external for upstream in snapshot.upstreams if upstream.external)
    named_ports = {address.port for address in external if not is_ip(address.host)}
    # a replica answers for a container that is gone, but only at the declared port
    places = {
        (canonical_host(address.host), address.port)
        for upstream in snapshot.upstreams
        if upstream.containers or _has_endpoints(upstream)
        for address in upstream.neighbor_addresses
        if address.host not in hosts and address.host not in omit
    }
    networks = str(VIRTUAL_NETWORK), *sorted(addresses)
    return Redirected(networks, tuple(sorted(named_ports)), tuple(sorted(places)))


def hosts_of(upstream: Upstream) -> Iterator[str]:
    """The hosts that mean ``upstream`` at any port, and that of its ``Destination``."""
    yield from upstream.virtual_addresses
    yield from (endpoint.host for endpoint in upstream.dialed_directly)
    yield from (host for container in upstream.containers for host in container.hosts)
    if upstream.external is not None:
        yield upstream.external.host
