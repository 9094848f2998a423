"""Builds the upstreams of a snapshot, with their clusters and endpoints. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.chain import Chain, Node, Target, heaviest

from . import cookies, external, mesh_gateways
from .agent_responses import CARoots
from .endpoints import Conversion, CriticalConversion, DirectConversion, virtual_addresses
from .reachability import blocked_targets
from .settings import block, number, seconds, text
from .snapshot import HTTP, RANDOM, ROUND_ROBIN, TCP, Cluster, Ejection, Locality, Upstream
from .spec import QUERY, UpstreamSpec
from .trust_domains import renamed
from .watches import AgentResponses, addresses_question, chain_question


@dataclass(frozen=True, slots=True)
class Caller:
    """What the proxy's upstreams need to know about the proxy."""

    trust_domain: str
    datacenter: str
    locality: Locality
    mesh_gateway: str
    trust_domains: tuple[str, ...]
    """All that are accepted, sorted."""
    first_trust_domain: str

    @classmethod
    def of(cls, roots: CARoots, datacenter: str, locality: Locality, mesh_gateway: str) -> Caller:
        """The proxy in the trust domains of ``roots``."""
        own = roots.trust_domain
        accepted, first = sorted({own, *roots.other_trust_domains}), roots.first_trust_domain or own
        return cls(own, datacenter, locality, mesh_gateway, tuple(accepted), first)


def upstream_of(spec: UpstreamSpec, responses: AgentResponses, caller: Caller) -> Upstream:
    """The upstream that ``spec`` defines, with the chain and the endpoints in ``responses``."""
    upstream = _upstream(spec, responses, caller)
    if caller.trust_domains == (caller.first_trust_domain,):
        return upstream
    # another name for a cluster would change the listener, and Envoy would drain its connections
    clusters = {
        name: msgspec.structs.replace(
            each, label=renamed(each.sni, caller.trust_domains, caller.first_trust_domain)
        )
        for name, each in upstream.clusters.items()
    }
    return msgspec.structs.replace(upstream, clusters=clusters)


def _upstream(spec: UpstreamSpec, responses: AgentResponses, caller: Caller) -> Upstream:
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
        shared = _with_addresses(shared, spec, responses, caller)
    return _chain_upstream(shared, spec, responses, caller)


def _with_addresses(
    upstream: Upstream, spec: UpstreamSpec, responses: AgentResponses, caller: Caller
) -> Upstream:
    """``upstream`` with the addresses at which a transparent proxy's application dials it."""
    question = addresses_question(spec.name, caller.datacenter)
    virtual = set[str]().union(*set(responses.reader.projected(question, virtual_addresses)))
    if (chain := responses.chains.get(chain_question(spec.name, spec.datacenter))) is not None:
        virtual.update(chain.auto_virtual_ips, chain.manual_virtual_ips)
    direct = DirectConversion(caller.trust_domain, caller.datacenter)
    return msgspec.structs.replace(
        upstream,
        virtual_addresses=tuple(sorted(virtual)),
        dialed_directly=direct.watched(responses.reader, question),
    )


def _query_upstream(
    shared: Upstream, spec: UpstreamSpec, responses: AgentResponses, caller: Caller
) -> Upstream:
    found = responses.query_result(spec)
    nodes = (found.nodes or ()) if found else ()
    datacenter = spec.datacenter or caller.datacenter
    where = found.datacenter if found else ""
    convert = Conversion(caller.trust_domain, where, wan=where not in {"", caller.datacenter})
    cluster = Cluster(
        name=spec.name,
        sni=f"{spec.name}.default.{datacenter}.query.{caller.trust_domain}",
        endpoints=convert.of(nodes),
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
    for name, question in responses.targets(chain).items():
        target = chain.targets[name]
        convert = Conversion(
            caller.trust_domain,
            target.datacenter,
            target.service,
            target.sni,
            _near(target, caller),
            wan=target.datacenter != caller.datacenter,
        )
        endpoints = convert.watched(responses.reader, question)
        mode = _mesh_gateway(spec, target, caller)
        via = caller.datacenter if mode == "local" else target.datacenter
        gateways = responses.mesh_gateways(via) if mode else None
        if gateways is not None and endpoints:  # without a healthy instance, it fails over
            first_hop = msgspec.structs.replace(convert, wan=mode == "remote")
            endpoints = first_hop.of(mesh_gateways.among(gateways))
        clusters[name] = Cluster(
            name=name,
            sni=target.sni,
            endpoints=endpoints,
            connect_timeout=timeouts.get(name, 5.0),
            identity=ServiceIdentity(caller.trust_domain, target.datacenter, target.service).uri,
            mesh_gateway=mode,
            bypasses_gateway=bool(mode) and gateways is None,
        )
    if responses.neighbors.containers:
        _add_critical_neighbors(chain, clusters, responses, caller)
    for name in blocked_targets(chain, clusters, responses):
        clusters[name] = msgspec.structs.replace(clusters[name], endpoints=())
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
        chain=cookies.left_to_gateways(chain, clusters, responses),
    )


def _add_critical_neighbors(
    chain: Chain, clusters: dict[str, Cluster], responses: AgentResponses, caller: Caller
) -> None:
    """Health chooses among containers and failover targets, but never cuts off all of them."""
    questions, sidecars = responses.targets(chain), responses.neighbors.sidecars
    for node in chain.nodes.values():
        if node.resolver and not any(clusters[it].endpoints for it in node.resolver.targets):
            name = node.resolver.target
            target = chain.targets[name]
            convert = CriticalConversion(caller.trust_domain, target.datacenter, target.service)
            found = convert.watched(responses.reader, questions[name])
            endpoints = tuple(each for each in found if each.service_id in sidecars)
            clusters[name] = msgspec.structs.replace(clusters[name], endpoints=endpoints)


def _default_resolver(chain: Chain) -> Node:
    """Where a connection goes whose requests are not read: the last route's heaviest split."""
    node = chain.nodes[chain.start_node]
    if node.routes:
        node = chain.nodes[node.routes[-1].next_node]
    if node.splits:
        node = chain.nodes[heaviest(node.splits)]
    return node


def _mesh_gateway(spec: UpstreamSpec, target: Target, caller: Caller) -> str:
    if target.datacenter == caller.datacenter or target.external:
        return ""
    mode = spec.mesh_gateway or target.mesh_gateway.mode or caller.mesh_gateway
    return mode if mode in {"local", "remote"} else ""


def _near(target: Target, caller: Caller) -> Locality:
    """The caller's locality, if the target gives priority to nearer endpoints."""
    prioritize = target.prioritize_by_locality
    return caller.locality if prioritize and prioritize.mode == "failover" else Locality()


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
