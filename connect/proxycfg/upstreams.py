"""Builds the upstreams of a snapshot, with their clusters and endpoints. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.chain import Chain, Node, Target
from lictor.connect.discovery.hosts import HOST_NAME

from . import agent_responses as api
from . import external, mesh_gateways
from .settings import block, number, seconds, text
from .snapshot import (
    HTTP,
    RANDOM,
    ROUND_ROBIN,
    TCP,
    Cluster,
    Ejection,
    Endpoint,
    Locality,
    Upstream,
)
from .spec import QUERY, UpstreamSpec, locality_of
from .watches import (
    TERMINATING,
    AgentResponses,
    addresses_question,
    chain_question,
    instances_questions,
)

VIRTUAL_TAGS: Final = ("consul-virtual", "virtual")
"""The tagged addresses that are virtual IPs: the cluster's, and one that was registered."""


@dataclass(frozen=True, slots=True)
class Caller:
    """What the proxy's upstreams need to know about the proxy."""

    trust_domain: str
    datacenter: str
    locality: Locality
    mesh_gateway: str


def upstream_of(spec: UpstreamSpec, responses: AgentResponses, caller: Caller) -> Upstream:
    """The upstream that ``spec`` defines, with the chain and the endpoints in ``responses``."""
    limits = block(spec.config, "limits")
    shared = Upstream(
        name=spec.name,
        bind=spec.bind,
        kind=spec.kind,
        datacenter=spec.datacenter,
        protocol=text(spec.config, "protocol", TCP).lower(),
        ejection=_ejection(spec.config),
        max_connections=int(number(limits, "max_connections", 0)),
        max_pending_requests=int(number(limits, "max_pending_requests", 0)),
        max_concurrent_requests=int(number(limits, "max_concurrent_requests", 0)),
        config=dict(spec.config),
        implicit=spec.implicit,
    )
    if spec.kind == QUERY:
        return _query_upstream(shared, spec, responses, caller)
    if spec.external is not None:
        whole = _chain_upstream(shared, spec, responses, caller)
        return external.narrowed(
            whole, spec.external, datacenter=caller.datacenter, trust_domain=caller.trust_domain
        )
    if responses.transparent and responses.is_local(spec):
        instances = responses.instances(addresses_question(spec.name, caller.datacenter))
        chain = responses.chains.get(chain_question(spec.name, spec.datacenter))
        shared = _with_addresses(shared, chain, instances, caller)
    return _chain_upstream(shared, spec, responses, caller)


def _with_addresses(
    upstream: Upstream, chain: Chain | None, instances: tuple[api.ServiceEntry, ...], caller: Caller
) -> Upstream:
    """``upstream`` with the addresses at which a transparent proxy's application dials it."""
    virtual = {
        tagged.address
        for each in instances
        for tag, tagged in (each.service.tagged_addresses or {}).items()
        if tag in VIRTUAL_TAGS and tagged.address
    }
    if chain is not None:
        virtual.update(chain.auto_virtual_ips, chain.manual_virtual_ips)
    direct = (
        msgspec.structs.replace(each, checks=None)  # the caller chose it, whatever its health
        for each in instances
        if (proxy := each.service.proxy)
        and proxy.transparent_proxy
        and proxy.transparent_proxy.dialed_directly
    )
    return msgspec.structs.replace(
        upstream,
        virtual_addresses=tuple(sorted(virtual)),
        dialed_directly=endpoints_of(direct, caller.trust_domain, caller.datacenter),
    )


def _query_upstream(
    shared: Upstream, spec: UpstreamSpec, responses: AgentResponses, caller: Caller
) -> Upstream:
    found = responses.query_result(spec.name)
    nodes = (found.nodes or ()) if found else ()
    datacenter = spec.datacenter or caller.datacenter
    cluster = Cluster(
        name=spec.name,
        sni=f"{spec.name}.default.{datacenter}.query.{caller.trust_domain}",
        endpoints=endpoints_of(nodes, caller.trust_domain, found.datacenter if found else ""),
        connect_timeout=number(spec.config, "connect_timeout_ms", 5000) / 1000,
    )
    return msgspec.structs.replace(
        shared, balance=RANDOM, clusters={spec.name: cluster}, order=(spec.name,)
    )


def _chain_upstream(
    shared: Upstream, spec: UpstreamSpec, responses: AgentResponses, caller: Caller
) -> Upstream:
    chain = responses.chains.get(chain_question(spec.name, spec.datacenter))
    if chain is None:
        return shared
    own_timeout = number(spec.config, "connect_timeout_ms", 0) / 1000
    timeouts = {
        name: own_timeout or seconds(node.resolver.connect_timeout)
        for node in chain.nodes.values()
        if node.resolver is not None
        for name in node.resolver.targets
    }
    clusters = {}
    for name, question in instances_questions(chain, transparent=responses.transparent).items():
        target = chain.targets[name]
        instances = responses.instances(question)
        reached = (caller.trust_domain, target.datacenter, target.service, target.sni)
        endpoints, mode = endpoints_of(instances, *reached), _mesh_gateway(spec, target, caller)
        via = caller.datacenter if mode == "local" else target.datacenter
        gateways = responses.mesh_gateways(via) if mode else None
        if gateways is not None and endpoints:  # without a healthy instance, it fails over
            addressed = mesh_gateways.addressed(gateways, wan=mode == "remote")
            endpoints = endpoints_of(addressed, *reached)
        clusters[name] = Cluster(
            name=name,
            sni=target.sni,
            endpoints=_prioritized(endpoints, target, caller.locality),
            connect_timeout=timeouts.get(name, 5.0),
            identity=ServiceIdentity(caller.trust_domain, target.datacenter, target.service).uri,
            mesh_gateway=mode,
            bypasses_gateway=bool(mode) and gateways is None,
        )
    end = _default_resolver(chain)
    assert end.resolver is not None
    # over HTTP, each resolver of a router or splitter has its own policy
    protocol = text(spec.config, "protocol", chain.protocol).lower()
    applies = protocol != HTTP or chain.nodes[chain.start_node] is end
    policy = end.load_balancer.policy if end.load_balancer and applies else ""
    return msgspec.structs.replace(
        shared,
        protocol=protocol,
        balance=text(spec.config, "balance", policy or ROUND_ROBIN),
        clusters=clusters,
        order=end.resolver.targets,
        chain=chain,
    )


def _default_resolver(chain: Chain) -> Node:
    """Where a connection goes whose requests are not read: the last route's heaviest split."""
    node = chain.nodes[chain.start_node]
    if node.routes:
        node = chain.nodes[node.routes[-1].next_node]
    if node.splits:
        node = chain.nodes[max(node.splits, key=lambda split: split.weight).next_node]
    return node


def _mesh_gateway(spec: UpstreamSpec, target: Target, caller: Caller) -> str:
    if target.datacenter == caller.datacenter or target.external:
        return ""
    mode = spec.mesh_gateway or target.mesh_gateway.mode or caller.mesh_gateway
    return mode if mode in {"local", "remote"} else ""


def _prioritized(
    endpoints: tuple[Endpoint, ...], target: Target, own: Locality
) -> tuple[Endpoint, ...]:
    """``endpoints`` with their priority for a caller in ``own``, if the target asks for it."""
    prioritize = target.prioritize_by_locality
    if prioritize is None or prioritize.mode != "failover" or own == Locality():
        return endpoints
    return tuple(
        msgspec.structs.replace(
            each,
            priority=0 if each.locality == own else 1 if each.locality.region == own.region else 2,
        )
        for each in endpoints
    )


def endpoints_of(
    instances: Iterable[api.ServiceEntry],
    trust_domain: str,
    datacenter: str,
    service: str = "",
    sni: str = "",
) -> tuple[Endpoint, ...]:
    """Endpoints for the non-critical ``instances``.

    ``service`` is their expected identity, and ``sni`` the name to ask a gateway for.
    """
    found = []
    for each in instances:
        statuses = {check.status for check in each.checks or ()}
        weights = each.service.weights
        weight = weights.passing if statuses <= {"passing"} else weights.warning
        if "critical" in statuses or weight < 1:
            continue
        proxy = each.service.proxy
        whom = service or (proxy and proxy.destination_service_name) or each.service.service
        is_gateway = each.service.kind in {TERMINATING, mesh_gateways.KIND}
        where = datacenter if is_gateway else each.node.datacenter or datacenter
        identity = ServiceIdentity(trust_domain, where, whom)
        found.append(
            Endpoint(
                host=each.service.address or each.node.address,
                port=each.service.port,
                identity=identity.uri,
                node=each.node.node,
                service_id=each.service.id,
                weight=weight,
                locality=locality_of(each.service.locality or each.node.locality),
                sni=sni if is_gateway and HOST_NAME.fullmatch(sni) else "",
            )
        )
    return tuple(sorted(found, key=lambda endpoint: (endpoint.key, endpoint.service_id)))


def _ejection(config: Mapping[str, Any]) -> Ejection:
    entry = block(config, "passive_health_check")
    usual = Ejection()
    return Ejection(
        max_failures=int(number(entry, "max_failures", usual.max_failures)),
        interval=seconds(entry.get("interval"), usual.interval),
        enforcing=int(number(entry, "enforcing_consecutive_5xx", usual.enforcing)),
        base_time=seconds(entry.get("base_ejection_time"), usual.base_time),
        max_percent=int(number(entry, "max_ejection_percent", usual.max_percent)),
    )
