"""Transparent proxying: where a redirected connection goes, by its original destination. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from ipaddress import IPv4Network, ip_address
from typing import Final, NamedTuple

from msgspec.structs import replace

from lictor.connect.discovery.hosts import canonical_host, is_ip
from lictor.connect.proxycfg.snapshot import (
    HTTP,
    HTTP2,
    PATIENT_TIMEOUT,
    TCP,
    Address,
    Cluster,
    Endpoint,
    Neighbor,
    Upstream,
)

VIRTUAL_NETWORK: Final = IPv4Network("240.0.0.0/4")
NOT_REDIRECTED: Final = "the connection was not redirected to this port"


class Destination(NamedTuple):
    """An upstream, possibly one instance of it; passthrough if no field is set."""

    upstream: str = ""
    instance: Endpoint | None = None
    refusal: str = ""
    is_other_port: bool = False
    """Whether ``instance`` is a container at a port other than the declared one."""


class Requested(NamedTuple):
    """The host that a connection asks for: by ``Host`` if ``http``, else by SNI."""

    host: str = ""
    http: bool = False


class Destinations:
    """The addresses of ``upstreams``, which are keyed by the names that results have."""

    def __init__(self, upstreams: Mapping[str, Upstream], *, mesh_only: bool) -> None:
        self._mesh_only = mesh_only
        self._virtual = {
            canonical_host(address): name
            for name, upstream in upstreams.items()
            for address in upstream.virtual_addresses
        }
        self._direct: dict[str, set[Destination]] = {}
        self._by_address: dict[Address, str] = {}
        self._containers: dict[str, tuple[str, Neighbor, str]] = {}
        """The upstream, the container and its identity, by address."""
        self._named: dict[int, dict[Requested, str]] = {}
        """The external destinations with a host name, by port."""
        for name, upstream in upstreams.items():
            self._by_address |= dict.fromkeys(upstream.neighbor_addresses, name)
            for one in upstream.containers:
                self._containers |= dict.fromkeys(one.hosts, (name, one, upstream.identity))
            for each in upstream.dialed_directly:
                self._direct.setdefault(canonical_host(each.host), set()).add(
                    Destination(name, each)
                )
            if (outside := upstream.external) is None:
                continue
            if is_ip(outside.host):
                self._by_address.setdefault(outside, name)
            elif upstream.protocol not in HTTP2:
                requested = Requested(outside.host, http=upstream.protocol == HTTP)
                self._named.setdefault(outside.port, {}).setdefault(requested, name)

    def has(self, original: Address) -> bool:
        """Whether an upstream has the address ``original``, or its host."""
        hosts = (self._virtual, self._containers, self._direct)
        return original in self._by_address or any(original.host in each for each in hosts)

    def outside(self, original: Address) -> Destination:
        """The destination of a connection to an address that Lictor has not given out."""
        if self._mesh_only:
            return Destination(refusal=f"{original} is outside the mesh (MeshDestinationsOnly)")
        return Destination()

    def of(
        self, original: Address | None, requested: Requested | None = None
    ) -> Destination | None:
        """The destination of a connection to ``original``, which is ``None`` if not redirected.

        Returns ``None`` if that depends on ``requested``, and it is not given.
        """
        if original is None:
            return Destination(refusal=NOT_REDIRECTED)
        if name := self._by_address.get(original) or self._virtual.get(original.host):
            return Destination(name)
        if instance := self._instance_at(original):
            return instance
        if ip_address(original.host) in VIRTUAL_NETWORK:
            return Destination(refusal=f"no upstream has the virtual address {original.host}")
        if named := self._named.get(original.port):
            if requested is None:
                return None
            if name := named.get(requested):
                return Destination(name)
        return self.outside(original)

    def _instance_at(self, original: Address) -> Destination | None:
        if original.host in self._containers:
            name, container, identity = self._containers[original.host]
            if original.port not in container.public:
                host, port, proxy_id = original.host, original.port, container.proxy_id
                at = Endpoint(host=host, port=port, identity=identity, service_id=proxy_id)
                return Destination(name, at, is_other_port=True)
        instances = self._direct.get(original.host, ())
        if len(instances) > 1:  # the port does not tell: the catalog has only the sidecars'
            return Destination(refusal=f"several instances have the address {original.host}")
        return next(iter(instances), None)


def only(upstream: Upstream, instance: Endpoint) -> Upstream:
    """``upstream`` reduced to ``instance``: no routing, balancing or failover applies."""
    timeout = next((each.connect_timeout for each in upstream.clusters.values()), 5.0)
    timeout = PATIENT_TIMEOUT if upstream.containers else timeout
    cluster = Cluster(name=upstream.name, sni="", endpoints=(instance,), connect_timeout=timeout)
    return replace(
        upstream, protocol=TCP, chain=None, clusters={cluster.name: cluster}, order=(cluster.name,)
    )
