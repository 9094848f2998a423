"""Clusters (CDS): static ones, and those of an upstream's targets and failovers."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, cast

import msgspec

from lictor.connect import keepalive
from lictor.connect.discovery.chain import Node, heaviest
from lictor.connect.discovery.compiler import is_valid_sni
from lictor.connect.discovery.hosts import is_ip
from lictor.connect.discovery.traffic_entries import LoadBalancer
from lictor.connect.firewall.sources import MESH_SEGMENT_SIZE
from lictor.connect.proxycfg.neighbors import is_routed
from lictor.connect.proxycfg.snapshot import Address, Cluster, Ejection, Endpoint, Upstream
from lictor.connect.xds.resource import (
    CLUSTER,
    JSON,
    Built,
    Definition,
    Part,
    Unsupported,
    version_of,
)

from . import retry_budget, tls
from .base import (
    ADS,
    HTTP2,
    HTTP_PROTOCOLS,
    MAX_UINT32,
    BadSetting,
    address,
    duration,
    extension,
    parse_json,
    typed,
)
from .context import Context
from .endpoints import assignment, endpoints_resource, with_ip

POLICIES: Final = {
    "round_robin": "ROUND_ROBIN",
    "random": "RANDOM",
    "least_request": "LEAST_REQUEST",
    "peak_ewma": "LEAST_REQUEST",
    "ring_hash": "RING_HASH",
    "maglev": "MAGLEV",
}
FAILOVER_PREFIX: Final = "failover~"
OTHER_PORTS: Final = "other-ports"
"""The ``part`` of an upstream that leads to the address and port that the application dialed."""
MAX_EJECTION_TIME: Final = 300.0
RETRY_BUDGET: Final[JSON] = {"budget_percent": {"value": 20}, "min_retry_concurrency": 10}
KEEPALIVE: Final[JSON] = {
    "upstream_connection_options": {
        "tcp_keepalive": {
            "keepalive_time": keepalive.IDLE,
            "keepalive_interval": keepalive.INTERVAL,
            "keepalive_probes": keepalive.PROBES,
        }
    }
}
MARKED_CALLS: Final[JSON] = {
    "upstream_bind_config": {
        "socket_options": [{"level": 6, "name": 2, "int_value": MESH_SEGMENT_SIZE}]
    }
}
"""The numbers are Linux's ``IPPROTO_TCP`` and ``TCP_MAXSEG``."""
HTTP_OPTIONS: Final[JSON] = {"idle_timeout": "60s", "max_response_headers_kb": 64}
"""An idle connection is closed before the sidecar at its other end would close it."""


def upstream_id(upstream: Upstream) -> str:
    """The name of an upstream in listeners and routes. Source: Consul's form."""
    if upstream.external is not None:
        return f"destination:{upstream.name}:{upstream.external.host}"
    name = upstream.name if upstream.kind == "service" else f"{upstream.kind}:{upstream.name}"
    return f"{name}?dc={upstream.datacenter}" if upstream.datacenter else name


def shares_clusters(upstream: Upstream) -> bool:
    """Whether ``upstream`` is a part that uses the clusters of the whole upstream."""
    return bool(upstream.part) and is_routed(upstream)


def cluster_name(upstream: Upstream, target: str) -> str:
    """The name of a target's cluster: its SNI, as in Consul.

    A target of another service gets a prefix, since that service may be an upstream too, with
    other settings. A part's own cluster is named for the part.
    """
    if upstream.part and not shares_clusters(upstream):
        return f"{upstream_id(upstream)}@{upstream.part}"
    return _target_name(upstream, target)


def _target_name(upstream: Upstream, target: str) -> str:
    sni = upstream.clusters[target].label or upstream.clusters[target].sni
    found = upstream.chain.targets[target] if upstream.chain else None
    if found and not found.external and found.service == upstream_id(upstream):
        return sni
    return sni if found is None and not upstream.datacenter else f"{upstream_id(upstream)}~{sni}"


def resolver_cluster(upstream: Upstream, node: Node | None = None) -> str:
    """The cluster that serves a resolver node; by default the upstream's default one."""
    if upstream.chain is None:
        return cluster_name(upstream, upstream.order[0])
    node = node or upstream.chain.nodes[upstream.chain.start_node]
    while node.resolver is None:
        following = node.routes[-1].next_node if node.routes else heaviest(node.splits)
        node = upstream.chain.nodes[following]
    name = cluster_name(upstream, node.resolver.target)
    return FAILOVER_PREFIX + name if len(node.resolver.targets) > 1 else name


def protocol_options(protocol: str, **members: object) -> JSON:
    """The members of a cluster that make it speak ``protocol``, with these further options."""
    if protocol not in HTTP_PROTOCOLS:
        return {}
    version: JSON = {"http_protocol_options": {"enable_trailers": True}}
    if protocol in HTTP2:
        version = {"http2_protocol_options": {}}
    message = "upstreams.http.v3.HttpProtocolOptions"
    options = (
        typed(message, explicit_http_config=version, common_http_protocol_options=HTTP_OPTIONS)
        | members
    )
    return {"typed_extension_protocol_options": {f"envoy.extensions.{message}": options}}


def static_cluster(
    name: str, endpoint: Address, *, connect_timeout: float = 5.0, protocol: str = ""
) -> JSON:
    """A plaintext cluster with one endpoint."""
    where = address(endpoint)
    by_dns = "socket_address" in where and not is_ip(where["socket_address"]["address"])
    return {
        "name": name,
        "connect_timeout": duration(connect_timeout or 5.0),
        "load_assignment": {
            "cluster_name": name,
            "endpoints": [{"lb_endpoints": [{"endpoint": {"address": where}}]}],
        },
        "circuit_breakers": circuit_breakers(),
        **(KEEPALIVE if "socket_address" in where else {}),
        **(_dns() if by_dns else {"type": "STATIC"}),
        **protocol_options(protocol),
        **_bound_to(endpoint.source),
    }


def _bound_to(source: str) -> JSON:
    bound = {"source_address": {"address": source, "port_value": 0}}
    return {"upstream_bind_config": bound} if source else {}


def _dns() -> JSON:
    return {"type": "STRICT_DNS", "dns_lookup_family": "V4_PREFERRED"}


def eds_cluster(name: str, connect_timeout: float) -> JSON:
    """A plaintext cluster whose endpoints come by EDS under the same name."""
    return {
        "name": name,
        "type": "EDS",
        "eds_cluster_config": {"eds_config": ADS},
        "connect_timeout": duration(connect_timeout or 5.0),
        # only ejections make an endpoint unhealthy; if all are ejected, all are used
        "common_lb_config": {"healthy_panic_threshold": {"value": 1}},
        **KEEPALIVE,
    }


def original_destination(name: str) -> JSON:
    """A plaintext cluster that dials the address from which a connection was redirected."""
    return {
        "name": name,
        "type": "ORIGINAL_DST",
        "lb_policy": "CLUSTER_PROVIDED",
        "circuit_breakers": circuit_breakers(),
        **KEEPALIVE,
    }


def aggregate_cluster(name: str, members: list[str]) -> JSON:
    """A cluster that uses the first of ``members`` that has a usable endpoint."""
    return {
        "name": name,
        "lb_policy": "CLUSTER_PROVIDED",
        "circuit_breakers": circuit_breakers(),
        "cluster_type": extension(
            "envoy.clusters.aggregate", "clusters.aggregate.v3.ClusterConfig", clusters=members
        ),
    }


def load_balancing(policy: str, balancer: LoadBalancer | None) -> JSON:
    """The members of a cluster for a resolver's ``balancer``, or else for ``policy``."""
    policy = POLICIES.get((balancer and balancer.policy) or policy, "ROUND_ROBIN")
    members: JSON = {"lb_policy": policy}
    if balancer and policy == "RING_HASH" and (ring_hash := balancer.ring_hash_config):
        members["ring_hash_lb_config"] = {
            # Envoy's default of 1024 must not exceed the maximum
            "minimum_ring_size": ring_hash.minimum_ring_size
            or min(ring_hash.maximum_ring_size or 1024, 1024),
            "maximum_ring_size": ring_hash.maximum_ring_size or None,
        }
    if balancer and policy == "LEAST_REQUEST" and (least_request := balancer.least_request_config):
        members["least_request_lb_config"] = {"choice_count": max(least_request.choice_count, 2)}
    return members


def outlier_detection(ejection: Ejection) -> JSON | None:
    """Ejection after consecutive failures, and no other kind."""
    if not ejection.max_failures:
        return None
    base_time = ejection.base_time if ejection.base_time > 0 else Ejection().base_time
    return {
        "consecutive_5xx": min(ejection.max_failures, MAX_UINT32),
        "enforcing_consecutive_5xx": min(ejection.enforcing, 100),
        "enforcing_success_rate": 0,
        "interval": duration(ejection.interval if ejection.interval > 0 else min(base_time, 10.0)),
        "base_ejection_time": duration(base_time),
        "max_ejection_time": duration(max(base_time, MAX_EJECTION_TIME)),
        "max_ejection_percent": min(ejection.max_percent, 100),
        "always_eject_one_host": ejection.max_percent > 0,
    }


def circuit_breakers(
    connections: int = 0, pending: int = 0, requests: int = 0, *, budget: bool = True
) -> JSON:
    """The limits of a cluster. 0 is unlimited, not Envoy's 1024. ``budget`` limits retries."""
    limits = {
        "max_connections": connections,
        "max_pending_requests": pending,
        "max_requests": requests,
    }
    threshold = {name: min(value or MAX_UINT32, MAX_UINT32) for name, value in limits.items()}
    retries = {"retry_budget": RETRY_BUDGET} if budget else {"max_retries": MAX_UINT32}
    return {"thresholds": [{**threshold, **retries}]}


def _limits_active_retries(upstream: Upstream) -> bool:
    """Whether no route asks for retries. Those have their own budgets; Envoy's is for a cluster."""
    return not upstream.has_retry_filter and not any(
        each.retry_on or each.retry_on_status_codes or each.retry_on_connect_failure
        for each in retry_budget.destinations(upstream)
    )


def aggregate_retries(upstream: Upstream) -> JSON:
    """The members of an aggregate cluster that routes name: retries are counted in it."""
    members = {"circuit_breakers": circuit_breakers(budget=_limits_active_retries(upstream))}
    if upstream.has_retry_filter:
        members |= protocol_options(upstream.protocol, http_filters=retry_budget.FILTERS)
    return members


@dataclass(frozen=True, slots=True)
class _Discovered:
    """What a cluster needs to know of its endpoints."""

    identities: tuple[str, ...]
    by_name: tuple[Endpoint, ...]
    """All of them, if one has a host name: EDS can only carry IP addresses."""
    is_marked: bool
    """Whether one needs marked calls. Envoy sets a socket's options for a whole cluster."""

    @classmethod
    def of(cls, cluster: Cluster) -> _Discovered:
        identities = {cluster.identity} if cluster.identity else None
        identities = identities or {each.identity for each in cluster.endpoints}
        named = len(with_ip(cluster.endpoints)) < len(cluster.endpoints)
        is_marked = any(endpoint.is_marked for endpoint in cluster.endpoints)
        return cls(tuple(sorted(identities)), cluster.endpoints if named else (), is_marked)


def upstream_parts(context: Context, upstream: Upstream) -> Iterator[Part]:
    """The parts for the clusters and endpoints of ``upstream``."""
    discovered = {target: _Discovered.of(each) for target, each in upstream.clusters.items()}
    arguments = (context, upstream.without_endpoints(), discovered)
    key = f"clusters {upstream_id(upstream)} {upstream.part}".rstrip()
    yield Part(key, _upstream_clusters, arguments)
    for target, cluster in upstream.clusters.items():
        if not discovered[target].by_name and upstream.part != OTHER_PORTS:
            name = cluster_name(upstream, target)
            yield Part(f"endpoints {name}", endpoints_resource, (name, cluster.endpoints))


def upstreams_in(parts: Iterable[Part]) -> Iterator[tuple[Context, Upstream]]:
    """Each upstream whose :func:`upstream_parts` are among ``parts``."""
    for part in parts:
        if part.build is _upstream_clusters:
            yield cast("tuple[Context, Upstream]", part.arguments[:2])


def resolvers(upstream: Upstream) -> list[Node]:
    """The resolver nodes of the upstream's chain."""
    nodes = upstream.chain.nodes.values() if upstream.chain else ()
    return [node for node in nodes if node.resolver is not None]


def failover_clusters(upstream: Upstream) -> Iterator[Definition]:
    """An aggregate cluster for each resolver with failover targets."""
    for node in resolvers(upstream):
        if node.resolver and len(node.resolver.targets) > 1:
            members = [cluster_name(upstream, each) for each in node.resolver.targets]
            name = resolver_cluster(upstream, node)
            yield Definition(
                CLUSTER, aggregate_cluster(name, members) | aggregate_retries(upstream)
            )


def balancer_of(upstream: Upstream, target: str) -> LoadBalancer | None:
    """The load balancer of the resolver for ``target``, or of one that fails over to it."""
    nodes = [(node.resolver, node.load_balancer) for node in resolvers(upstream) if node.resolver]
    own = [balancer for resolver, balancer in nodes if resolver.target == target]
    others = [balancer for resolver, balancer in nodes if target in resolver.targets]
    return next(iter(own + others), None)


def _upstream_clusters(
    context: Context, upstream: Upstream, discovered: dict[str, _Discovered]
) -> Built:
    for target, cluster in upstream.clusters.items():
        name, found = cluster_name(upstream, target), discovered[target]
        config = eds_cluster(name, cluster.connect_timeout)
        if found.by_name:
            config |= _dns() | {"eds_cluster_config": None}
            config["load_assignment"] = assignment(name, found.by_name)
        config |= load_balancing(upstream.balance, balancer_of(upstream, target))
        config |= MARKED_CALLS if found.is_marked else {}
        if upstream.part == OTHER_PORTS:
            config = original_destination(name) | {"connect_timeout": config["connect_timeout"]}
        elif upstream.part and upstream.chain:  # calls to the declared port count for the service
            config["alt_stat_name"] = _target_name(upstream, target)
        age = cluster.max_connection_age
        common = HTTP_OPTIONS | ({"max_connection_duration": duration(age)} if age else {})
        filters = {"http_filters": retry_budget.FILTERS} if upstream.has_retry_filter else {}
        config |= protocol_options(
            upstream.protocol, common_http_protocol_options=common, **filters
        )
        if upstream.protocol in HTTP_PROTOCOLS and context.client.has_lictor_bootstrap:
            config["metadata"] = _pool_version(context)
        config["outlier_detection"] = outlier_detection(upstream.ejection)
        config["circuit_breakers"] = circuit_breakers(
            upstream.max_connections,
            upstream.max_pending_requests,
            upstream.max_concurrent_requests,
            budget=_limits_active_retries(upstream),
        )
        try:
            config = _overridden(upstream, config)
        except BadSetting as error:
            yield Unsupported(f"upstream {upstream_id(upstream)}: {error}")
        sni = cluster.sni if is_valid_sni(cluster.sni) else ""  # else Envoy rejects the update
        if sni != cluster.sni:
            yield Unsupported(f"upstream {upstream_id(upstream)}: its name does not fit in an SNI")
        config["transport_socket"] = tls.upstream_socket(
            context, sni=sni, identities=found.identities, protocol=upstream.protocol
        )
        yield Definition(CLUSTER, config)
    yield from failover_clusters(upstream)


def _pool_version(context: Context) -> JSON:
    """Cluster metadata that changes with the mesh-wide settings that drain the callees' listeners.

    An idle connection gets no notice of a drain, whose end would cut its next request. Envoy closes
    the idle connections of a cluster that changes, and lets its requests finish.
    """
    settings = (context.tracing, context.access_logs, context.mesh.tls, context.mesh.http)
    version = version_of(msgspec.json.encode(settings, order="sorted"))
    if context.connection_epoch:
        version += f".{context.connection_epoch}"
    return {"filter_metadata": {"lictor": {"pool_version": version}}}


def _overridden(upstream: Upstream, config: JSON) -> JSON:
    """``config``, or the upstream's ``envoy_cluster_json``. Raises BadSetting."""
    if not (given := upstream.config.get("envoy_cluster_json")):
        return config
    if len(upstream.clusters) > 1 or (upstream.chain and not upstream.chain.is_default):
        raise BadSetting("envoy_cluster_json is ignored, since config entries route the service")
    own = parse_json("envoy_cluster_json", given)
    own.pop("transportSocket", None)  # the mesh's TLS is not optional
    return own | {"name": config["name"]}
