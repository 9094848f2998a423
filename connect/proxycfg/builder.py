"""Builds the workers' configuration snapshot from agent responses. Pure.

A proxy is defined by its registration or by command-line flags; both become a :class:`ProxySpec`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

import msgspec

from lictor.connect.ca.spiffe import ServiceIdentity
from lictor.connect.discovery.chain import Chain, Node, Target
from lictor.connect.discovery.config_entries import (
    AccessLogs,
    InstanceRateLimits,
    MeshSettings,
    TransparentProxy,
)
from lictor.connect.discovery.hosts import HOST_NAME
from lictor.connect.discovery.traffic_entries import Subset
from lictor.connect.intentions.jwt_config import JWTProvider

from . import agent_responses as api
from . import external, mesh_gateways
from .agent_api import AgentFailure, Question
from .settings import block, merged, number, of_proxy, of_upstream, seconds, text
from .snapshot import (
    HTTP,
    PERMISSIVE,
    RANDOM,
    ROUND_ROBIN,
    TCP,
    TRANSPARENT,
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
MERGED: Final = ("merge-central-config", "true")
TERMINATING: Final = "terminating-gateway"
VIRTUAL_TAGS: Final = ("consul-virtual", "virtual")
"""The tagged addresses that are virtual IPs: the cluster's, and one that was registered."""


@dataclass(frozen=True, slots=True)
class UpstreamSpec:
    """The definition of an upstream."""

    name: str
    bind: Address
    kind: str = "service"
    datacenter: str = ""
    config: Mapping[str, Any] = field(default_factory=dict)
    mesh_gateway: str = ""
    implicit: bool = False
    external: Address | None = None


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
    gateway_names: dict[Question, tuple[str, ...]] = field(default_factory=dict)
    """Of the mesh gateways in a datacenter."""
    jwt_providers: dict[Question, JWTProvider | None] = field(default_factory=dict)
    """``None`` for one that does not exist."""
    key_sets: Mapping[str, str] = field(default_factory=dict)
    callable_services: tuple[api.TopologyUpstream, ...] = ()
    """The services that intentions let a transparent proxy call."""
    destinations: dict[Question, list[Address]] = field(default_factory=dict)
    """The external addresses of those of them that have no instance."""
    exposed_checks: api.ExposedChecks = field(default_factory=api.ExposedChecks)

    @property
    def settings(self) -> api.ProxySettings:
        """The proxy's settings, merged with the defaults that are known."""
        own = self.spec.settings if self.spec else api.ProxySettings()
        return merged(own, *filter(None, (self.service_defaults, self.proxy_defaults)))

    @property
    def datacenter(self) -> str:
        """The proxy's datacenter; empty until its leaf is known."""
        return self.leaf.service_uri.partition("/dc/")[2].partition("/")[0] if self.leaf else ""

    @property
    def transparent(self) -> bool:
        """Whether the proxy is transparent."""
        return self.settings.mode == TRANSPARENT

    @property
    def upstreams(self) -> tuple[UpstreamSpec, ...]:
        """The upstreams of the registration, followed by the implicit ones."""
        declared = self.spec.upstreams if self.spec else ()
        if not self.transparent:
            return declared
        names = {each.name.lower() for each in declared if self.is_local(each)}
        implicit = []
        for service in self.callable_services:
            spec = UpstreamSpec(service.name, Address(host="", port=0), implicit=True)
            outside = self.destinations.get(defaults_question(service.name), ())
            if outside and not service.instance_count:
                implicit += [replace(spec, external=address) for address in outside]
            elif service.name.lower() not in names:
                implicit.append(spec)
        return (*declared, *implicit)

    def is_local(self, upstream: UpstreamSpec) -> bool:
        """Whether ``upstream`` is a service of the proxy's datacenter."""
        return upstream.kind != QUERY and upstream.datacenter in {"", self.datacenter}

    def forget(self, question: Question) -> None:
        """Drop the response of a cancelled watch."""
        for answers in (self.chains, self.instances, self.queries, self.jwt_providers):
            answers.pop(question, None)
        self.gateway_names.pop(question, None)
        self.destinations.pop(question, None)

    def mesh_gateways(self, datacenter: str) -> list[api.ServiceEntry] | None:
        """The instances of the mesh gateways in ``datacenter``; ``None`` if it has none."""
        names = self.gateway_names.get(mesh_gateways.names_question(datacenter))
        if names == ():
            return None
        questions = (mesh_gateways.instances_question(name, datacenter) for name in names or ())
        return [each for question in questions for each in self.instances.get(question, ())]


# -- watches ---------------------------------------------------------------------------------------


def chain_question(service: str, datacenter: str = "") -> Question:
    """The watch for the discovery chain of ``service``."""
    query = (("compile-dc", datacenter),) if datacenter else ()
    return Question(f"/v1/discovery-chain/{service}", (*query, ("durations", "text")))


def defaults_question(service: str) -> Question:
    """The watch for the ``service-defaults`` of ``service``."""
    return Question(f"/v1/config/service-defaults/{service}", optional=True)


def query_question(name: str) -> Question:
    """The watch for the result of a prepared query."""
    query = (("connect", "true"), ("limit", QUERY_LIMIT))
    return Question(f"/v1/query/{name}/execute", query, every=QUERY_INTERVAL)


def addresses_question(service: str, datacenter: str) -> Question:
    """A transparent proxy's watch for all instances of ``service``, which have its addresses."""
    return Question(f"/v1/health/connect/{service}", (("dc", datacenter), MERGED))


def instances_questions(chain: Chain, *, transparent: bool = False) -> dict[str, Question]:
    """The watches for the instances of each target in ``chain``, by target id.

    For a ``transparent`` proxy, that of a plain service equals :func:`addresses_question`.
    """
    return {
        name: connect_question(each.service, each.datacenter, each.subset, merged=transparent)
        for name, each in chain.targets.items()
    }


def connect_question(
    service: str, datacenter: str, subset: Subset, *, merged: bool = False
) -> Question:
    """The watch for the mesh endpoints of a subset. A terminating gateway filters for itself."""
    if subset.filter:
        either = f'({subset.filter}) or Service.Kind == "{TERMINATING}"'
        subset = msgspec.structs.replace(subset, filter=either)
    query = (("dc", datacenter), *([MERGED] if merged else []), *subset_query(subset))
    return Question(f"/v1/health/connect/{service}", query)


def subset_query(subset: Subset) -> tuple[tuple[str, str], ...]:
    """The parameters of a health query that select ``subset``."""
    given = (("filter", subset.filter), ("passing", "1" if subset.only_passing else ""))
    return tuple(each for each in given if each[1])


def gateway_datacenters(snapshot: Snapshot) -> set[str]:
    """The datacenters whose mesh gateways the upstreams of ``snapshot`` go through."""
    return {
        snapshot.datacenter if each.mesh_gateway == "local" else one.chain.targets[name].datacenter
        for one in snapshot.upstreams
        for name, each in one.clusters.items()
        if each.mesh_gateway and one.chain
    }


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
    if proxy.local_service_socket_path:
        app = Address(host="", port=0, path=proxy.local_service_socket_path)
    elif ":" in app.host and not app.port:  # Consul's legacy form: host:port
        host, _, port = app.host.rpartition(":")
        app = Address(host=host.strip("[]"), port=int(port) if port.isdecimal() else 0)
    public = Address(
        host=text(config, "bind_address", ANY_ADDRESS),
        port=int(number(config, "bind_port", registration.port)),
        dual_stack=not text(config, "bind_address", ""),
    )
    if not public.port:
        public = Address(host="", port=0, path=registration.socket_path)
    return ProxySpec(
        proxy_id=registration.id,
        service=proxy.destination_service_name,
        public=public if (app.port or app.path) and (public.port or public.path) else None,
        app=app,
        upstreams=tuple(_spec(each) for each in proxy.upstreams or ()),
        config=config,
        settings=proxy,
        locality=_locality(registration.locality or registration.node_locality),
    )


def _locality(given: api.InstanceLocality | None) -> Locality:
    return Locality(region=given.region, zone=given.zone) if given else Locality()


def _spec(entry: api.AgentUpstream) -> UpstreamSpec:
    bind = Address(host=entry.local_bind_address or LOOPBACK, port=entry.local_bind_port)
    if path := entry.local_bind_socket_path:
        bind = Address(host="", port=0, path=path, mode=entry.local_bind_socket_mode)
    return UpstreamSpec(
        name=entry.destination_name,
        bind=bind,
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
    spec = _with_defaults(replace(spec, upstreams=responses.upstreams), service, proxies)
    own = responses.chains.get(chain_question(spec.service))
    # known without the chain, or a new proxy would accept HTTP as TCP, past its rate limits
    usual = own.protocol if own else text(proxies.config or {}, "protocol", TCP)
    datacenter = responses.datacenter
    mutual_tls, expose = spec.settings.mutual_tls_mode, spec.settings.expose
    if mutual_tls == PERMISSIVE and not mesh.allow_enabling_permissive_mutual_tls:
        mutual_tls = "strict"
    checks, limits = responses.exposed_checks, service.rate_limits.instance_level
    caller = Caller(roots.trust_domain, datacenter, spec.locality, spec.settings.mesh_gateway.mode)
    return Snapshot(
        version=version,
        proxy_id=spec.proxy_id,
        service=spec.service,
        datacenter=datacenter,
        trust_domain=roots.trust_domain,
        # without cross-signed intermediates: peers present those in their chains
        roots_pem=tuple(root.root_cert for root in roots.roots or ()),
        leaf=leaf_of(leaf),
        policy=Policy(
            rules=tuple(_rule(each) for each in responses.rules),
            default_allow=responses.default_allow,
            index=responses.rules_index,
            closed=closed,
            jwt_providers=tuple(filter(None, responses.jwt_providers.values())),
            key_sets=dict(responses.key_sets),
        ),
        public=_public(spec, service.protocol or usual, service),
        upstreams=tuple(upstream_of(each, responses, caller) for each in spec.upstreams),
        bounds=bounds,
        locality=spec.locality,
        config=dict(spec.config),
        extensions=spec.settings.envoy_extensions or (),
        mesh=mesh,
        mode=spec.settings.mode,
        transparent_proxy=spec.settings.transparent_proxy or TransparentProxy(),
        mutual_tls_mode=mutual_tls,
        expose=msgspec.structs.replace(expose, paths=expose.paths + checks.paths),
        agent_address=checks.agent_address,
        access_logs=spec.settings.access_logs or AccessLogs(),
        max_request_headers_kb=int(number(spec.config, "max_request_headers_kb", 0)),
        native_rate_limits=InstanceRateLimits() if spec.public else limits,
    )


def leaf_of(leaf: api.LeafCert) -> Leaf:
    """``leaf`` as a snapshot has it."""
    return Leaf(
        uri=leaf.service_uri,
        serial=leaf.serial_number,
        cert_pem=leaf.cert_pem,
        key_pem=leaf.private_key_pem,
        valid_after=leaf.valid_after,
        valid_before=leaf.valid_before,
    )


@dataclass(frozen=True, slots=True)
class Caller:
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
        jwt=entry.jwt,
    )


def _public(spec: ProxySpec, protocol: str, service: api.ServiceDefaultsEntry) -> Public | None:
    if spec.public is None or spec.app is None:
        return None
    config = spec.config
    idle = number(config, "local_idle_timeout_ms", -1)
    return Public(
        bind=spec.public,
        app=spec.app,
        protocol=text(config, "protocol", protocol).lower(),
        connect_timeout=number(config, "local_connect_timeout_ms", 5000) / 1000,
        request_timeout=number(config, "local_request_timeout_ms", 15_000) / 1000,
        max_connections=int(number(config, "max_inbound_connections", 0)),
        idle_timeout=None if idle < 0 else idle / 1000,
        rate_limits=service.rate_limits.instance_level,
    )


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
        instances = responses.instances.get(addresses_question(spec.name, caller.datacenter), ())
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
    found = responses.queries.get(query_question(spec.name))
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
        instances = responses.instances.get(question, ())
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
                locality=_locality(each.service.locality or each.node.locality),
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
