"""Builds the workers' configuration snapshot from agent responses. Pure.

A proxy is defined by its registration or by command-line flags; both become a :class:`ProxySpec`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

import msgspec

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.chain import Chain, Target
from lictor.connect.discovery.config_entries import AccessLogs, MeshSettings, TransparentProxy

from . import agent_responses as api
from .agent_api import AgentFailure, Question
from .settings import block, merged, number, of_proxy, of_upstream, seconds, text
from .snapshot import (
    RANDOM,
    ROUND_ROBIN,
    TCP,
    Address,
    Bounds,
    Cluster,
    Ejection,
    Endpoint,
    Leaf,
    Locality,
    Policy,
    Public,
    Rule,
    Snapshot,
    Upstream,
)

LOOPBACK: Final = "127.0.0.1"
ANY_ADDRESS: Final = "0.0.0.0"  # noqa: S104 - the default of Consul's proxies: others dial it
QUERY: Final = "prepared_query"
QUERY_INTERVAL: Final = 10.0
"""Seconds between executions of a prepared query, which cannot block."""
QUERY_LIMIT: Final = "200"


@dataclass(frozen=True, slots=True)
class UpstreamSpec:
    """The definition of an upstream."""

    name: str
    bind: Address
    kind: str = "service"
    datacenter: str = ""
    config: Mapping[str, Any] = field(default_factory=dict)
    mesh_gateway: str = ""


@dataclass(frozen=True, slots=True)
class ProxySpec:
    """The definition of a proxy."""

    proxy_id: str
    service: str
    public: Address | None = None
    app: Address | None = None
    upstreams: tuple[UpstreamSpec, ...] = ()
    config: Mapping[str, Any] = field(default_factory=dict)
    settings: api.ProxySettings = field(default_factory=api.ProxySettings)
    locality: Locality = field(default_factory=Locality)


@dataclass(slots=True)
class AgentResponses:
    """The latest response to each watch. Owned by the config watcher."""

    spec: ProxySpec | None = None
    roots: api.CARoots | None = None
    leaf: api.LeafCert | None = None
    rules: tuple[api.IntentionEntry, ...] | None = None
    rules_index: int = 0
    default_allow: bool | None = None
    service_defaults: api.ServiceDefaultsEntry | None = None
    proxy_defaults: api.ProxyDefaultsEntry | None = None
    mesh: MeshSettings | None = None
    chains: dict[Question, Chain] = field(default_factory=dict)
    instances: dict[Question, tuple[api.ServiceEntry, ...]] = field(default_factory=dict)
    queries: dict[Question, api.QueryResult] = field(default_factory=dict)

    def forget(self, question: Question) -> None:
        """Drop the response of a cancelled watch."""
        for answers in (self.chains, self.instances, self.queries):
            answers.pop(question, None)


# -- watches ---------------------------------------------------------------------------------------


def chain_question(service: str, datacenter: str = "") -> Question:
    """The watch for the discovery chain of ``service``."""
    query = (("compile-dc", datacenter),) if datacenter else ()
    return Question(f"/v1/discovery-chain/{service}", query)


def query_question(name: str) -> Question:
    """The watch for the result of a prepared query."""
    query = (("connect", "true"), ("limit", QUERY_LIMIT))
    return Question(f"/v1/query/{name}/execute", query, every=QUERY_INTERVAL)


def instances_questions(chain: Chain) -> dict[str, Question]:
    """The watches for the instances of each target in ``chain``, by target id."""
    found = {}
    for name, target in chain.targets.items():
        query = [("dc", target.datacenter)]
        if target.subset.filter:
            query.append(("filter", target.subset.filter))
        if target.subset.only_passing:
            query.append(("passing", "1"))
        found[name] = Question(f"/v1/health/connect/{target.service}", tuple(query))
    return found


# -- the registration ------------------------------------------------------------------------------


def spec_of(registration: api.AgentService) -> ProxySpec:
    """The proxy that ``registration`` defines.

    Raises:
        AgentFailure: it is not a connect-proxy.
    """
    proxy = registration.proxy
    if proxy is None or registration.kind != "connect-proxy":
        raise AgentFailure(f"service {registration.id} is not a connect-proxy")
    config = proxy.config or {}
    app = Address(
        host=text(config, "local_service_address", proxy.local_service_address or LOOPBACK),
        port=proxy.local_service_port,
    )
    if ":" in app.host and not app.port:  # Consul's legacy form: host:port
        host, _, port = app.host.rpartition(":")
        app = Address(host=host, port=int(port) if port.isdecimal() else 0)
    public = Address(
        host=text(config, "bind_address", ANY_ADDRESS),
        port=int(number(config, "bind_port", registration.port)),
    )
    return ProxySpec(
        proxy_id=registration.id,
        service=proxy.destination_service_name,
        public=public if app.port and public.port else None,
        app=app,
        upstreams=tuple(_spec(each) for each in proxy.upstreams or ()),
        config=config,
        settings=proxy,
        locality=_locality(registration.locality or registration.node_locality),
    )


def _locality(given: api.InstanceLocality | None) -> Locality:
    return Locality(region=given.region, zone=given.zone) if given else Locality()


def _spec(entry: api.AgentUpstream) -> UpstreamSpec:
    return UpstreamSpec(
        name=entry.destination_name,
        bind=Address(host=entry.local_bind_address or LOOPBACK, port=entry.local_bind_port),
        kind=entry.destination_type or "service",
        datacenter=entry.datacenter,
        config=entry.config or {},
        mesh_gateway=entry.mesh_gateway.mode,
    )


# -- the snapshot ----------------------------------------------------------------------------------


def assemble(
    responses: AgentResponses, *, version: int, closed: str, bounds: Bounds
) -> Snapshot | None:
    """Build the snapshot; ``None`` while a required response is missing.

    The defaults and the mesh entry are required, since they can restrict access. An upstream
    without a response yet has no endpoints.
    """
    spec, roots, leaf = responses.spec, responses.roots, responses.leaf
    if spec is None or roots is None or leaf is None:
        return None
    if responses.rules is None or responses.default_allow is None:
        return None
    service, proxies, mesh = responses.service_defaults, responses.proxy_defaults, responses.mesh
    if service is None or proxies is None or mesh is None:
        return None
    spec = _with_defaults(spec, service, proxies)
    own = responses.chains.get(chain_question(spec.service))
    datacenter = leaf.service_uri.partition("/dc/")[2].partition("/")[0]
    caller = _Caller(roots.trust_domain, datacenter, spec.locality, spec.settings.mesh_gateway.mode)
    return Snapshot(
        version=version,
        proxy_id=spec.proxy_id,
        service=spec.service,
        datacenter=datacenter,
        trust_domain=roots.trust_domain,
        # without cross-signed intermediates: peers present those in their chains
        roots_pem=tuple(root.root_cert for root in roots.roots or ()),
        leaf=Leaf(
            uri=leaf.service_uri,
            serial=leaf.serial_number,
            cert_pem=leaf.cert_pem,
            key_pem=leaf.private_key_pem,
            valid_after=leaf.valid_after,
            valid_before=leaf.valid_before,
        ),
        policy=Policy(
            rules=tuple(_rule(each) for each in responses.rules),
            default_allow=responses.default_allow,
            index=responses.rules_index,
            closed=closed,
        ),
        public=_public(spec, own, service),
        upstreams=tuple(_upstream(each, responses, caller) for each in spec.upstreams),
        bounds=bounds,
        locality=spec.locality,
        config=dict(spec.config),
        extensions=spec.settings.envoy_extensions or (),
        mesh=mesh,
        mode=spec.settings.mode,
        transparent_proxy=spec.settings.transparent_proxy or TransparentProxy(),
        mutual_tls_mode=spec.settings.mutual_tls_mode,
        expose=spec.settings.expose,
        access_logs=spec.settings.access_logs or AccessLogs(),
        max_request_headers_kb=int(number(spec.config, "max_request_headers_kb", 0)),
    )


@dataclass(frozen=True, slots=True)
class _Caller:
    """What the proxy's upstreams need to know about the proxy."""

    trust_domain: str
    datacenter: str
    locality: Locality
    mesh_gateway: str


def _with_defaults(
    spec: ProxySpec, service: api.ServiceDefaultsEntry, proxies: api.ProxyDefaultsEntry
) -> ProxySpec:
    """``spec`` merged with the ``service-defaults`` and ``proxy-defaults`` entries."""
    upstreams = []
    for each in spec.upstreams:
        config = each.config if each.kind == QUERY else of_upstream(each.name, each.config, service)
        central = text(block(config, "mesh_gateway"), "mode", "")
        gateway = each.mesh_gateway or spec.settings.mesh_gateway.mode or central
        upstreams.append(replace(each, config=config, mesh_gateway=gateway))
    return replace(
        spec,
        config=of_proxy(spec.config, service, proxies),
        upstreams=tuple(upstreams),
        settings=merged(spec.settings, service, proxies),
    )


def _rule(entry: api.IntentionEntry) -> Rule:
    return Rule(
        source=entry.source_name,
        destination=entry.destination_name,
        action=entry.action,
        permissions=entry.permissions,
        id=entry.id,
        source_ns=entry.source_ns,
        destination_ns=entry.destination_ns,
    )


def _public(spec: ProxySpec, own: Chain | None, service: api.ServiceDefaultsEntry) -> Public | None:
    if spec.public is None or spec.app is None:
        return None
    config = spec.config
    idle = number(config, "local_idle_timeout_ms", -1)
    return Public(
        bind=spec.public,
        app=spec.app,
        protocol=text(config, "protocol", own.protocol if own else TCP).lower(),
        connect_timeout=number(config, "local_connect_timeout_ms", 5000) / 1000,
        request_timeout=number(config, "local_request_timeout_ms", 15_000) / 1000,
        max_connections=int(number(config, "max_inbound_connections", 0)),
        idle_timeout=None if idle < 0 else idle / 1000,
        rate_limits=service.rate_limits.instance_level,
    )


def _upstream(spec: UpstreamSpec, responses: AgentResponses, caller: _Caller) -> Upstream:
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
    )
    if spec.kind == QUERY:
        return _query_upstream(shared, spec, responses, caller)
    return _chain_upstream(shared, spec, responses, caller)


def _query_upstream(
    shared: Upstream, spec: UpstreamSpec, responses: AgentResponses, caller: _Caller
) -> Upstream:
    found = responses.queries.get(query_question(spec.name))
    nodes = (found.nodes or ()) if found else ()
    datacenter = spec.datacenter or caller.datacenter
    cluster = Cluster(
        name=spec.name,
        sni=f"{spec.name}.default.{datacenter}.query.{caller.trust_domain}",
        endpoints=_endpoints(nodes, caller.trust_domain, found.datacenter if found else ""),
        connect_timeout=number(spec.config, "connect_timeout_ms", 5000) / 1000,
    )
    return msgspec.structs.replace(
        shared, balance=RANDOM, clusters={spec.name: cluster}, order=(spec.name,)
    )


def _chain_upstream(
    shared: Upstream, spec: UpstreamSpec, responses: AgentResponses, caller: _Caller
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
    for name, question in instances_questions(chain).items():
        target = chain.targets[name]
        instances = responses.instances.get(question, ())
        endpoints = _endpoints(instances, caller.trust_domain, target.datacenter, target.service)
        clusters[name] = Cluster(
            name=name,
            sni=target.sni,
            endpoints=_prioritized(endpoints, target, caller.locality),
            connect_timeout=timeouts.get(name, 5.0),
            identity=ServiceIdentity(caller.trust_domain, target.datacenter, target.service).uri,
            mesh_gateway=_mesh_gateway(spec, target, caller),
        )
    start = chain.nodes[chain.start_node]
    policy = start.load_balancer.policy if start.load_balancer else ""
    return msgspec.structs.replace(
        shared,
        protocol=text(spec.config, "protocol", chain.protocol).lower(),
        balance=text(spec.config, "balance", policy or ROUND_ROBIN),
        clusters=clusters,
        order=start.resolver.targets if start.resolver else (),
        chain=chain,
    )


def _mesh_gateway(spec: UpstreamSpec, target: Target, caller: _Caller) -> str:
    if target.datacenter == caller.datacenter or target.external:
        return ""
    mode = spec.mesh_gateway or target.mesh_gateway.mode or caller.mesh_gateway
    return mode if mode in {"local", "remote"} else ""


def _prioritized(
    endpoints: tuple[Endpoint, ...], target: Target, own: Locality
) -> tuple[Endpoint, ...]:
    """``endpoints`` with their priority for a caller in ``own``, if the target asks for it."""
    wanted = target.prioritize_by_locality
    if wanted is None or wanted.mode != "failover" or own == Locality():
        return endpoints
    return tuple(
        msgspec.structs.replace(
            each,
            priority=0 if each.locality == own else 1 if each.locality.region == own.region else 2,
        )
        for each in endpoints
    )


def _endpoints(
    instances: Iterable[api.ServiceEntry], trust_domain: str, datacenter: str, service: str = ""
) -> tuple[Endpoint, ...]:
    """Endpoints for the non-critical ``instances``; ``service`` is their expected identity."""
    found = []
    for each in instances:
        statuses = {check.status for check in each.checks or ()}
        weights = each.service.weights
        weight = weights.passing if statuses <= {"passing"} else weights.warning
        if "critical" in statuses or weight < 1:
            continue
        proxy = each.service.proxy
        whom = service or (proxy and proxy.destination_service_name) or each.service.service
        identity = ServiceIdentity(trust_domain, each.node.datacenter or datacenter, whom)
        found.append(
            Endpoint(
                host=each.service.address or each.node.address,
                port=each.service.port,
                identity=identity.uri,
                node=each.node.node,
                service_id=each.service.id,
                weight=weight,
                locality=_locality(each.service.locality or each.node.locality),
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
