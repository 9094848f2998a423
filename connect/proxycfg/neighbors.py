"""The containers that a transparent proxy's application calls by their own addresses. Pure.

The catalog cannot tell these: a container has an address in each of its networks, and the networks
of two hosts have the same addresses.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Set
from typing import Final

from msgspec import Struct, field, json
from msgspec.structs import replace

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.records import Backend

from .agent_api import AgentFailure
from .snapshot import (
    PATIENT_TIMEOUT,
    TCP,
    Address,
    Cluster,
    Ejection,
    Endpoint,
    Neighbor,
    Upstream,
)

NEIGHBORS: Final = "lictor_neighbors_json"
IS_POD: Final = "lictor_pod"
SHARES_PORTS: Final = "lictor_shares_ports"
OWN_ADDRESSES: Final = "lictor_container_addresses"
"""The keys in the ``Config`` of a container's or a pod's proxy registration. The built-in proxy
gets its neighbors directly, which spares the catalog those writes."""


class ProxyFrontend(Struct, frozen=True):
    """A port of a Kubernetes Service, as one proxy reaches it. Kubernetes chooses its pods."""

    addresses: tuple[Address, ...]
    backends: tuple[Backend, ...]
    is_declared: bool
    services: dict[str, str] = field(default_factory=dict)
    """The service of each backend that belongs to another one, by proxy ID."""
    is_sticky: bool = False
    """Whether all calls go to the first of the backends that is not on a failed node."""


class Neighbors(Struct, frozen=True):
    """What one proxy can reach in its own networks."""

    services: dict[str, tuple[Address, ...]] = field(default_factory=dict)
    """The addresses with a declared port, also of containers that are gone.

    Each service is an upstream even if intentions deny it, so that a denied call is seen.
    """
    sidecars: dict[str, Address] = field(default_factory=dict)
    """By proxy ID."""
    containers: dict[str, tuple[Neighbor, ...]] = field(default_factory=dict)
    """The running containers, by service."""
    frontends: dict[str, tuple[ProxyFrontend, ...]] = field(default_factory=dict)
    """By the service of their pods."""
    followed: tuple[str, ...] | None = None
    """For a pod: the further services that it calls. ``None`` stands for all that it may call."""
    marked: tuple[str, ...] = ()
    """The proxy IDs of the pods whose declared port is public, so that calls to it need a mark."""

    @classmethod
    def parse(cls, text: str) -> Neighbors:
        """The value of :data:`NEIGHBORS`. Raises AgentFailure."""
        try:
            return json.decode(text, type=cls)
        except ValueError as error:
            raise AgentFailure(f"{NEIGHBORS} is invalid: {error}") from error

    def without_backends(self, proxy_ids: Set[str]) -> Neighbors:
        """A copy in which no Service leads to the pods of ``proxy_ids``."""
        if not proxy_ids:
            return self

        def narrowed(frontend: ProxyFrontend) -> ProxyFrontend:
            backends = (each for each in frontend.backends if each.proxy_id not in proxy_ids)
            return replace(frontend, backends=tuple(backends))

        frontends = {name: tuple(map(narrowed, each)) for name, each in self.frontends.items()}
        return replace(self, frontends=frontends)

    def applied(
        self, upstream: Upstream, caller: ServiceIdentity, caller_id: str, lost: Container[str] = ()
    ) -> Iterator[Upstream]:
        """``upstream`` with these addresses, and its parts.

        ``lost`` has the IDs of the proxies on failed nodes. The other arguments name the caller.
        """
        for part in self._parts(upstream, caller, caller_id, lost):
            yield _with_marks(part, {*self.marked}) if self.marked else part

    def _parts(
        self, upstream: Upstream, caller: ServiceIdentity, caller_id: str, lost: Container[str]
    ) -> Iterator[Upstream]:
        if not self.services:
            yield upstream
            return
        identity = ServiceIdentity(caller.trust_domain, caller.datacenter, upstream.name).uri
        if self.followed is not None and upstream.name in self.services and not upstream.clusters:
            upstream = _without_catalog(upstream, caller, identity)
        clusters = {name: self._near(each) for name, each in upstream.clusters.items()}
        upstream = replace(upstream, clusters=clusters)
        containers = self.containers.get(upstream.name, ()) if clusters else ()
        frontends = self.frontends.get(upstream.name, ()) if clusters else ()
        if (declared := [each for each in frontends if each.is_declared]) and is_routed(upstream):
            ready = {it: None for each in declared for it in _ready(each, upstream, caller, lost)}
            upstream = _following_kubernetes(upstream, tuple(ready), containers)
        parts = [
            _part_for(each, host, upstream, is_alone=len(containers) == 1)
            for each in containers
            if each.port and not each.is_balanced
            for host in each.hosts
        ]
        taken = {at for each in parts for at in each.neighbor_addresses}
        addresses = tuple(at for at in self.services.get(upstream.name, ()) if at not in taken)
        yield replace(
            upstream,
            neighbor_addresses=addresses,
            containers=containers,
            identity=identity if containers else "",
        )
        yield from parts
        for frontend in frontends:
            yield _part_behind(frontend, upstream, caller, lost)
        others = [each for each in containers if each.proxy_id != caller_id]
        for port in sorted({port for each in others for port in each.other_ports}):
            yield _part_at(port, others, upstream, identity)

    def _near(self, cluster: Cluster) -> Cluster:
        endpoints = (
            replace(each, host=at.host, port=at.port)
            if (at := self.sidecars.get(each.service_id))
            else each
            for each in cluster.endpoints
        )
        return replace(cluster, endpoints=tuple(sorted(endpoints, key=lambda each: each.key)))


def is_routed(upstream: Upstream) -> bool:
    """Whether config entries choose among the instances. Timeouts alone do not."""
    if (chain := upstream.chain) is None:
        return False
    node, (target, *others) = chain.nodes[chain.start_node], chain.targets.values()
    is_whole = (target.service, target.service_subset, target.datacenter) == (
        chain.service_name,
        "",
        chain.datacenter,
    )
    return bool(others or node.resolver is None or node.load_balancer or not is_whole)


def _with_marks(upstream: Upstream, proxy_ids: Container[str]) -> Upstream:
    def marked(cluster: Cluster) -> Cluster:
        endpoints = (replace(it, is_marked=it.service_id in proxy_ids) for it in cluster.endpoints)
        return replace(cluster, endpoints=tuple(endpoints))

    clusters = {name: marked(cluster) for name, cluster in upstream.clusters.items()}
    return replace(upstream, clusters=clusters)


def _without_catalog(upstream: Upstream, caller: ServiceIdentity, identity: str) -> Upstream:
    """While the servers are down, a pod still reaches the pods that Kubernetes lists."""
    sni = f"{upstream.name}.default.{caller.datacenter}.internal.{caller.trust_domain}"
    cluster = Cluster(name=upstream.name, sni=sni, identity=identity)
    return replace(upstream, protocol=TCP, clusters={cluster.name: cluster}, order=(cluster.name,))


def _part_for(container: Neighbor, host: str, whole: Upstream, *, is_alone: bool) -> Upstream:
    """The calls to the declared port at ``host``. Only routes and health lead elsewhere."""
    addresses = (Address(host=host, port=container.port),)
    part = replace(_as_part(whole, host), neighbor_addresses=addresses)
    if is_routed(whole):
        return part
    ((name, cluster),) = whole.clusters.items()
    endpoints = tuple(
        replace(each, host=host, priority=0)  # the call stays in the network that it was made in
        if each.service_id == container.proxy_id
        else replace(each, priority=1 + each.priority)
        for each in cluster.endpoints
        if each.service_id == container.proxy_id or not each.is_critical
    )
    timeout = cluster.connect_timeout
    if is_alone and whole.chain and whole.chain.is_default:
        timeout = max(timeout, PATIENT_TIMEOUT)
    cluster = replace(cluster, endpoints=endpoints, connect_timeout=timeout)
    return replace(part, clusters={name: cluster}, ejection=Ejection(max_failures=0))


def _part_at(port: int, containers: list[Neighbor], whole: Upstream, identity: str) -> Upstream:
    """The calls to an exposed ``port`` of the virtual address, which are balanced as plain TCP."""
    listed = [each for cluster in whole.clusters.values() for each in cluster.endpoints]
    healthy = {each.service_id for each in listed if not each.is_critical}
    serving = [each for each in containers if port in each.other_ports]
    endpoints = tuple(
        Endpoint(host=each.hosts[0], port=port, identity=identity, service_id=each.proxy_id)
        for each in [each for each in serving if each.proxy_id in healthy] or serving
    )
    addresses = tuple(Address(host=host, port=port) for host in whole.virtual_addresses)
    part = replace(_as_part(whole, f"port-{port}"), neighbor_addresses=addresses)
    return _as_tcp(part, endpoints, identity)


def _ready(
    frontend: ProxyFrontend, whole: Upstream, caller: ServiceIdentity, lost: Container[str]
) -> Iterator[Endpoint]:
    for proxy_id, host, port in frontend.backends:
        service = frontend.services.get(proxy_id, whole.name)
        identity = ServiceIdentity(caller.trust_domain, caller.datacenter, service).uri
        priority = int(proxy_id in lost)
        yield Endpoint(
            host=host, port=port, identity=identity, service_id=proxy_id, priority=priority
        )


def _part_behind(
    frontend: ProxyFrontend, whole: Upstream, caller: ServiceIdentity, lost: Container[str]
) -> Upstream:
    """The calls to a Service's port. Routes apply only if it leads to the declared port."""
    part = replace(
        _as_part(whole, str(frontend.addresses[0])), neighbor_addresses=frontend.addresses
    )
    endpoints = tuple(_ready(frontend, whole, caller, lost))
    if frontend.is_sticky and endpoints:
        endpoints = (min(endpoints, key=lambda endpoint: endpoint.priority),)
    if not frontend.is_declared:
        identity = ServiceIdentity(caller.trust_domain, caller.datacenter, whole.name).uri
        return _as_tcp(part, endpoints, "" if frontend.services else identity)
    if is_routed(whole):
        return part
    clusters = {
        name: replace(cluster, endpoints=endpoints) for name, cluster in whole.clusters.items()
    }
    return replace(part, clusters=clusters, ejection=Ejection(max_failures=0))


def _following_kubernetes(
    whole: Upstream, ready: tuple[Endpoint, ...], pods: Iterable[Neighbor]
) -> Upstream:
    """The routed ``whole``, without the ``pods`` that are not ``ready``: the catalog lags."""
    unready = {pod.proxy_id for pod in pods} - {endpoint.service_id for endpoint in ready}

    def narrowed(cluster: Cluster) -> Cluster:
        usable = tuple(each for each in cluster.endpoints if each.service_id not in unready)
        last_resort = tuple(replace(each, is_critical=True) for each in cluster.endpoints)
        return replace(cluster, endpoints=usable or last_resort)

    clusters = {name: narrowed(cluster) for name, cluster in whole.clusters.items()}
    for name in tuple(_abandoned_versions(replace(whole, clusters=clusters))) if ready else ():
        clusters[name] = replace(clusters[name], endpoints=ready)
    return replace(whole, clusters=clusters)


def _abandoned_versions(whole: Upstream) -> Iterator[str]:
    """The clusters of the service's own subsets that have no ready pod, and no failover with one.

    A Deployment replaces its pods, whatever version was chosen for the calls that no route takes.
    """
    assert whole.chain is not None
    chain = whole.chain
    last = chain.nodes[chain.start_node]
    last = chain.nodes[last.routes[-1].next_node] if last.routes else last
    ends = [chain.nodes[split.next_node] for split in last.splits or ()] or [last]
    for resolver in (node.resolver for node in ends if node.resolver):
        target = chain.targets[resolver.target]
        is_own = (target.service, target.datacenter) == (whole.name, chain.datacenter)
        listed = (each for name in resolver.targets for each in whole.clusters[name].endpoints)
        if is_own and target.service_subset and all(each.is_critical for each in listed):
            yield resolver.target


def _as_tcp(part: Upstream, endpoints: tuple[Endpoint, ...], identity: str) -> Upstream:
    sni = part.clusters[part.order[0]].sni
    cluster = Cluster(name=part.name, sni=sni, endpoints=endpoints, identity=identity)
    return replace(
        part, protocol=TCP, chain=None, clusters={part.name: cluster}, order=(part.name,)
    )


def _as_part(whole: Upstream, part: str) -> Upstream:
    bind = Address(host="", port=0)
    return replace(
        whole, part=part, bind=bind, implicit=True, virtual_addresses=(), dialed_directly=()
    )
