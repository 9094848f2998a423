"""The resources of a terminating gateway: the inbound side of a sidecar for each linked service."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from dataclasses import replace as with_fields

from msgspec.structs import replace

from lictor.connect.discovery import support
from lictor.connect.discovery.chain import service_sni
from lictor.connect.discovery.config_entries import (
    WILDCARD,
    EnvoyExtension,
    InstanceRateLimits,
    LinkedService,
    TerminatingGateway,
)
from lictor.connect.discovery.traffic_entries import LoadBalancer, ServiceResolver, Subset
from lictor.connect.proxycfg import agent_responses as api
from lictor.connect.proxycfg import external
from lictor.connect.proxycfg.agent_api import Question
from lictor.connect.proxycfg.endpoints import Conversion
from lictor.connect.proxycfg.snapshot import (
    Address,
    Ejection,
    Endpoint,
    Locality,
    Policy,
    Public,
    Snapshot,
)
from lictor.connect.proxycfg.spec import ProxySpec
from lictor.connect.proxycfg.trust_domains import renamed
from lictor.connect.proxycfg.watcher import PROXY_DEFAULTS
from lictor.connect.proxycfg.watches import defaults_question, subset_query
from lictor.connect.xds.resource import JSON, LISTENER, Built, Definition, Part
from lictor.connect.xds.resources import clusters, extensions, tls
from lictor.connect.xds.resources.access_logs import agent_logs
from lictor.connect.xds.resources.authorization import (
    Destination,
    authorization_parts,
    mesh_filter_chain,
    revocation_part,
)
from lictor.connect.xds.resources.base import HTTP_PROTOCOLS, duration
from lictor.connect.xds.resources.context import Context
from lictor.connect.xds.resources.extensions import Filters
from lictor.connect.xds.resources.routes import (
    NO_TIMEOUT,
    connection_hash,
    route_configuration,
    route_match,
    upgrade_configs,
    virtual_host,
)
from lictor.registry.config_entries.problems import MAX_HEADERS_KB

from .affinity import hashed_routes
from .instance import (
    NO_ADDRESS,
    Gateway,
    for_names,
    gateway_of,
    listeners,
    plain_cluster,
    registration,
)
from .linked_tls import file_secrets, tls_members, verifies_each_instance
from .watcher import Inputs


@dataclass(frozen=True, slots=True)
class _Served:
    """A linked service, as its filter chains need it."""

    destination: Destination
    policy: Policy
    added: Filters
    """The filters of the service's own extensions."""
    names: tuple[str, ...]
    """The SNI of each of its targets, which also names the cluster and the routes."""
    domain: str
    """The trust domain in ``names``: the datacenter's first."""
    max_request_headers_kb: int
    """Its own limit; with 0 it has the gateway's."""
    members: JSON
    """Further settings of its TCP proxy."""


def parts(inputs: Inputs) -> list[Part] | None:
    """The parts of the terminating gateway that ``inputs`` describe."""
    if (own := registration(inputs)) is None:
        return None
    entries = inputs.entry("terminating-gateway", own.service, TerminatingGateway)
    links = inputs.read(
        Question(f"/v1/catalog/gateway-services/{own.service}"), tuple[api.GatewayLink, ...]
    )
    gateway = gateway_of(inputs, own)
    if entries is None or links is None or gateway is None:
        return None
    linked = {each.name: each for entry in entries for each in entry.services or ()}
    names = {*linked, *(each.service.name for each in links if WILDCARD in linked)} - {WILDCARD}
    found: list[Part] = []
    served = []
    # Envoy would reject the listener of all services for a wildcard in an SNI, or a repeated one
    usable = {name.lower(): name for name in sorted(names) if WILDCARD not in name}
    for name in sorted(names - set(usable.values())):
        gateway.notes.append(f"linked service {name} is left out: it has no SNI of its own")
    for name in sorted(usable.values()):
        snapshot = inputs.proxy(
            ProxySpec(f"linked {name}", name, public=NO_ADDRESS, app=NO_ADDRESS)
        )
        resolvers = inputs.entry("service-resolver", name, ServiceResolver)
        defaults = inputs.read(defaults_question(name), api.ServiceDefaultsEntry)
        if snapshot is None or snapshot.public is None or resolvers is None or defaults is None:
            continue  # its connections are closed, and the watch that fails is reported
        link, resolver = linked.get(name) or linked[WILDCARD], next(iter(resolvers), None)
        balancer = resolver.load_balancer if resolver else None
        near = _near(inputs, gateway, name, resolver)
        outside = external.addresses(defaults.destination)
        targets = _targets(inputs, snapshot, resolver, outside, near)
        destination = Destination(name, snapshot.public.protocol, leaf=f"leaf.{name}")
        added = _service_filters(gateway, snapshot, defaults.envoy_extensions or ())
        policy = replace(snapshot.policy, index=0, closed=snapshot.policy.closed or added.closed)
        is_http = destination.protocol in HTTP_PROTOCOLS
        served.append(
            _Served(
                destination,
                policy,
                added,
                tuple(targets),
                _first_domain(snapshot),
                min(defaults.max_request_headers_kb, MAX_HEADERS_KB),
                {} if is_http else connection_hash(balancer),
            )
        )
        gateway.notes.extend(_notes(snapshot, snapshot.public, link))
        gateway.notes.extend(support.warnings(support.behind_gateway(name, balancer)))
        found += authorization_parts(
            gateway.context,
            destination,
            policy,
            snapshot.roots_pem,
            gateway.added.http + added.http,
        )
        found.append(Part(f"leaf {name}", tls.leaf_secret, (snapshot.leaf, destination.leaf)))
        found.append(Part(f"files {name}", file_secrets, (link,)))
        members = _cluster_members(snapshot.public.protocol, resolver)
        for sni, endpoints in targets.items():
            secured = members | tls_members(link, snapshot.public.protocol, sni, endpoints)
            found += plain_cluster(
                gateway, sni, endpoints, secured, is_inline=verifies_each_instance(link)
            )
            found.append(Part(f"routes {sni}", _routes, (sni, snapshot.public, link, balancer)))
    policies = ((each.destination, each.policy) for each in served)
    found.append(revocation_part(gateway.context, policies))
    arguments = (gateway.context, served, gateway.binds(), gateway.added)
    return [*found, Part("listener", _listeners, arguments), *gateway.shared_parts()]


def _service_filters(
    gateway: Gateway, snapshot: Snapshot, own: tuple[EnvoyExtension, ...]
) -> Filters:
    """The filters for the extensions of a linked service, of which ``own`` are in its defaults."""
    central = snapshot.extensions[: len(snapshot.extensions) - len(own)]
    built = extensions.build_linked(central, own, gateway.registration.kind)
    assert snapshot.public is not None
    if built.inbound.http_only and snapshot.public.protocol not in HTTP_PROTOCOLS:
        built.inbound.closed = "an ext-authz HttpService cannot authorize TCP, so traffic is denied"
        built.unsupported.append(built.inbound.closed)
    gateway.notes.extend(f"linked service {snapshot.service}: {each}" for each in built.unsupported)
    gateway.extensions.clusters.extend(built.clusters)
    return built.inbound


def _first_domain(snapshot: Snapshot) -> str:
    return snapshot.first_trust_domain or snapshot.trust_domain


def _near(
    inputs: Inputs, gateway: Gateway, service: str, resolver: ServiceResolver | None
) -> Locality:
    """The gateway's locality, if ``service`` gives priority to nearer instances."""
    shared = inputs.read(PROXY_DEFAULTS, api.ProxyDefaultsEntry) or api.ProxyDefaultsEntry()
    given = (resolver and resolver.prioritize_by_locality) or shared.prioritize_by_locality
    if given is None or given.mode != "failover":
        return Locality()
    if gateway.snapshot.locality == Locality():
        use = support.Use(support.NO_LOCALITY, f"PrioritizeByLocality of {service}")
        gateway.notes.append(use.message(support.DataPlane.ENVOY))
    return gateway.snapshot.locality


def _targets(
    inputs: Inputs,
    snapshot: Snapshot,
    resolver: ServiceResolver | None,
    outside: list[Address],
    near: Locality,
) -> dict[str, tuple[Endpoint, ...]]:
    """The endpoints by SNI: of the whole service, its subsets and its external addresses."""
    service = snapshot.service
    where = {"datacenter": snapshot.datacenter, "trust_domain": _first_domain(snapshot)}
    unregistered = {each: Endpoint(host=each.host, port=each.port, identity="") for each in outside}
    convert, targets = Conversion(snapshot.trust_domain, snapshot.datacenter, near=near), {}
    for name, subset in {"": Subset(), **(resolver.subsets if resolver else {})}.items():
        question = Question(f"/v1/health/service/{service}", subset_query(subset))
        endpoints = convert.watched(inputs, question)
        if not name and inputs.instances(question) == ():
            endpoints = tuple(unregistered.values())
        targets[service_sni(service, subset=name, **where)] = endpoints
    for address, endpoint in unregistered.items():
        targets[external.sni(service, address, **where)] = (endpoint,)
    return targets


def _notes(snapshot: Snapshot, public: Public, link: LinkedService) -> Iterator[str]:
    where = f"linked service {snapshot.service}"
    if link.sni and not link.ca_file:
        yield f"{where}: SNI has no effect without CAFile; the connection is not encrypted"
    if public.rate_limits != InstanceRateLimits() or public.max_connections:
        yield f"{where}: RateLimits and MaxInboundConnections have no effect at a gateway"


def _cluster_members(protocol: str, resolver: ServiceResolver | None) -> JSON:
    members = clusters.protocol_options(protocol)
    members |= clusters.load_balancing("", resolver.load_balancer if resolver else None)
    members["outlier_detection"] = clusters.outlier_detection(Ejection())
    return members


def _routes(sni: str, public: Public, link: LinkedService, balancer: LoadBalancer | None) -> Built:
    if public.protocol in HTTP_PROTOCOLS:
        # the rewrite applies only to instances whose address is a host name
        action: JSON = {"cluster": sni, "auto_host_rewrite": not link.disable_auto_host_rewrite}
        action |= upgrade_configs(public.upgrade_types)
        route: JSON = {"match": route_match(None), "route": action | NO_TIMEOUT}
        if public.protocol != "grpc":
            route["route"]["retry_policy"] = {"per_try_timeout": duration(public.request_timeout)}
        yield route_configuration(sni, [virtual_host(sni, hashed_routes(route, balancer))])


def _listeners(
    context: Context, served: list[_Served], binds: list[Address], added: Filters
) -> Built:
    """If Envoy rejects one, it is replaced by one without the services that require a filter."""
    found = list(_listeners_for(context, served, binds, added))
    plain = [each for each in served if not each.added.required]
    if not added.required and len(plain) < len(served):
        fallbacks = _listeners_for(context, plain, binds, added)
        found = [
            Definition(LISTENER, each.config, fallback.config)
            for each, fallback in zip(found, fallbacks, strict=True)
        ]
    yield from found


def _listeners_for(
    context: Context, served: list[_Served], binds: list[Address], added: Filters
) -> Iterator[Definition]:
    chains = list[JSON]()
    for each in served:
        if each.destination.protocol not in HTTP_PROTOCOLS and added.http_only:
            continue
        both = Filters(
            http=added.http + each.added.http, network=added.network + each.added.network
        )
        limit = each.max_request_headers_kb or context.max_request_headers_kb
        own = with_fields(context, max_request_headers_kb=limit)
        for name in each.names:
            chain = mesh_filter_chain(
                own,
                each.destination,
                each.policy,
                name=name,
                cluster=name,
                added=both,
                **each.members,
            )
            # a chain each: one whose names change is drained
            snis = (renamed(name, [each.domain], domain) for domain in context.connection_domains)
            chains += (for_names([sni], chain) for sni in snis)
    # Denied connections never reach a TCP proxy's log. One log of the listener has those of all
    # services, because a change of it would drain every connection.
    end_logs = agent_logs(context.client, "inbound", "tcp", WILDCARD)
    for listener in listeners(context, "terminating", binds, chains, added):
        listener.config["access_log"] = [*listener.config["access_log"], *end_logs]
        yield listener
