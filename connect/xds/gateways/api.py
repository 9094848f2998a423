"""The resources of an API gateway."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from lictor import phrases
from lictor.connect.discovery.config_entries import DirectionalTLS
from lictor.connect.discovery.gateway_binding import bound_routes, served
from lictor.connect.discovery.gateway_entries import (
    API_GATEWAY,
    HTTP_ROUTE,
    INLINE_CERTIFICATE,
    TCP_ROUTE,
    AnyCertificate,
    AnyRoute,
    APIGateway,
    APIListener,
    FileSystemCertificate,
    HTTPRoute,
    InlineCertificate,
    ResourceReference,
    TCPRoute,
)
from lictor.connect.intentions.jwt_config import JWTProvider
from lictor.connect.intentions.overrides import METHOD_OVERRIDES
from lictor.connect.proxycfg.agent_api import Question
from lictor.connect.proxycfg.snapshot import TCP, Address, Upstream
from lictor.connect.proxycfg.spec import UpstreamSpec
from lictor.connect.xds.resource import JSON, SECRET, Built, Definition, Part
from lictor.connect.xds.resources import normalization, tcp_upstream, tls
from lictor.connect.xds.resources.context import Context
from lictor.connect.xds.resources.extensions import Filters
from lictor.connect.xds.resources.listeners import discovered_filter

from . import api_filters, api_readings, edge
from .api_routes import retrying_destinations, virtual_hosts
from .forwarded import Peers, peers_of
from .instance import CLOSE, NO_ADDRESS, Gateway, for_names, gateway_of, listeners, registration
from .watcher import Inputs

HTTP_ROUTES: Final = Question(f"/v1/config/{HTTP_ROUTE}", (("durations", "text"),))
TCP_ROUTES: Final = Question(f"/v1/config/{TCP_ROUTE}", (("durations", "text"),))
JWT_PROVIDERS: Final = Question("/v1/config/jwt-provider", (("durations", "text"),))


@dataclass(frozen=True, slots=True)
class _Listener:
    """A listener with what it refers to."""

    entry: APIListener
    routes: list[AnyRoute]
    certificates: dict[str, AnyCertificate | None]
    """By the name of the secret; ``None`` for one that is missing."""

    @property
    def services(self) -> list[str]:
        return [name for route in self.routes for name in route.service_names]

    @property
    def rules(self) -> list[api_filters.BoundRule]:
        routes = (each for each in self.routes if isinstance(each, HTTPRoute))
        return [rule for each in routes for rule in api_filters.bound_rules(self.entry, each)]


def parts(inputs: Inputs) -> list[Part] | None:
    """The parts of the API gateway that ``inputs`` describe."""
    if (own := registration(inputs)) is None:
        return None
    entries = inputs.entry(API_GATEWAY, own.service, APIGateway)
    http = inputs.read(HTTP_ROUTES, tuple[HTTPRoute, ...])
    tcp = inputs.read(TCP_ROUTES, tuple[TCPRoute, ...])
    providers = inputs.read(JWT_PROVIDERS, tuple[JWTProvider, ...])
    if entries is None or http is None or tcp is None or providers is None:
        return None
    # a route that is not accepted keeps its requests, which would otherwise reach another's service
    routes: list[AnyRoute] = [*map(served, http), *(each for each in tcp if each.services)]
    resolved = [
        _Listener(
            each,
            bound_routes(entry, each, routes)[: 1 if each.protocol == TCP else None],
            {f"{one.kind}/{one.name}": _certificate(inputs, one) for one in each.tls.certificates},
        )
        for entry in entries
        for each in entry.listeners
    ]
    names = sorted({name for each in resolved for name in each.services})
    retrying = retrying_destinations(bound.rule for each in resolved for bound in each.rules)
    specs = (UpstreamSpec(name, NO_ADDRESS) for name in names)
    gateway = gateway_of(inputs, own, specs, lambda upstream: retrying.get(upstream.name, ()))
    if gateway is None:
        return None
    used = _used_providers(gateway, resolved, providers)
    return [
        *_filter_parts(resolved, used),
        *_listener_parts(gateway, resolved, used),
        *gateway.shared_parts(),
    ]


def _used_providers(
    gateway: Gateway, resolved: list[_Listener], providers: Sequence[JWTProvider]
) -> list[JWTProvider]:
    """Those of ``providers`` that a rule needs. Notes the rules that cannot have theirs."""
    known, used = {each.name.lower(): each for each in providers}, set[str]()
    for listener in resolved:
        for bound in listener.rules:
            names, route = api_filters.provider_names(bound.jwt), bound.key.rpartition("/")[0]
            used.update(names)
            gateway.notes.extend(
                f"jwt-provider/{name} was not found; {HTTP_ROUTE}/{route} refuses its tokens"
                for name in names
                if name not in known
            )
            own = api_filters.provider_names(bound.rule.filters.jwt)
            if own and set(own).isdisjoint(names):
                gateway.notes.append(
                    f"the JWT of {HTTP_ROUTE}/{route} has no effect on port {listener.entry.port}:"
                    " the listener's Override has other providers"
                )
    return [known[name] for name in sorted(used & known.keys())]


def _filter_parts(resolved: list[_Listener], providers: list[JWTProvider]) -> Iterator[Part]:
    rules = [rule for each in resolved for rule in each.rules]
    requirements = sorted({api_filters.provider_names(each.jwt) for each in rules if each.jwt})
    yield Part("jwt", api_filters.jwt_resources, (requirements, providers))
    limits = {each.key: limit for each in rules if (limit := each.rule.filters.rate_limit)}
    yield Part("rate limits", api_filters.limit_resources, (limits,))


def _certificate(inputs: Inputs, reference: ResourceReference) -> AnyCertificate | None:
    if reference.kind == INLINE_CERTIFICATE:
        inline = inputs.entry(reference.kind, reference.name, InlineCertificate)
        return inline[0] if inline else None
    files = inputs.entry(reference.kind, reference.name, FileSystemCertificate)
    return files[0] if files else None


def _listener_parts(
    gateway: Gateway, resolved: list[_Listener], providers: list[JWTProvider]
) -> Iterator[Part]:
    known = gateway.upstreams
    for name, upstream in known.items():
        if upstream.chain and upstream.chain.nodes[upstream.chain.start_node].routes:
            gateway.notes.append(f"service-router/{name} {phrases.ROUTER_IGNORED}")
    for name, found in {k: v for each in resolved for k, v in each.certificates.items()}.items():
        if found is None:
            gateway.notes.append(
                f"{name} was not found; without a certificate a listener is closed"
            )
        else:
            yield Part(f"secret {name}", _secret, (name, found))
    for port in sorted({each.entry.port for each in resolved}):
        sharing = [each for each in resolved if each.entry.port == port]
        upstreams = {name: known[name] for one in sharing for name in one.services if name in known}
        arguments = (gateway.context, sharing, upstreams, gateway.binds(port), gateway.added)
        yield Part(f"listener {port}", _port, (*arguments, providers))


def _secret(name: str, entry: AnyCertificate) -> Built:
    source = "inline_string" if isinstance(entry, InlineCertificate) else "filename"
    files = {"certificate_chain": {source: entry.certificate}}
    files["private_key"] = {source: entry.private_key}
    yield Definition(SECRET, {"name": name, "tls_certificate": files})


def _port(
    context: Context,
    sharing: list[_Listener],
    upstreams: dict[str, Upstream],
    binds: list[Address],
    added: Filters,
    providers: Sequence[JWTProvider] = (),
) -> Built:
    """The listeners of one port: with TLS a filter chain for each, without it one for all."""
    first, chains = sharing[0].entry, []
    siblings = [each.entry for each in sharing]
    payload_headers = [each.forwarding.header_name for each in providers if each.forwarding]
    for group in [[each] for each in sharing] if first.tls.certificates else [sharing]:
        own = group[0]
        name = f"api_{first.port}_{own.entry.hostname or 'any'}"
        if first.protocol == TCP:
            upstream = upstreams.get(own.services[0]) if own.services else None
            yield from tcp_upstream.resources(context, name, upstream)
            own_chains = [edge.tcp_chain(context, name, upstream, added)]
        else:
            bound = [
                (each.entry, route)
                for each in group
                for route in each.routes
                if isinstance(route, HTTPRoute)
            ]
            elsewhere = [each.entry for each in sharing if each not in group]
            hosts = virtual_hosts(bound, siblings, upstreams, providers, elsewhere)
            yield edge.host_routes(name, hosts, METHOD_OVERRIDES)
            limit = max(each.entry.max_request_headers_kb or 0 for each in group)
            limited = replace(context, max_request_headers_kb=limit) if limit else context
            peers = peers_of(own.entry.trusted_proxies)
            yield from (each.filter(name, payload_headers) for each in peers)
            own_chains = [_http_chain(limited, name, each, added) for each in peers]
        if first.tls.certificates:
            by_sni = [own.entry.hostname] if len(sharing) > 1 and own.entry.hostname else []
            secured = any(own.certificates.values())
            own_chains = [_secured(each, own) for each in own_chains] if secured else [CLOSE]
            own_chains = [for_names(by_sni, each) for each in own_chains]
        chains += own_chains
    yield from listeners(context, first.protocol, binds, chains, added)


def _http_chain(context: Context, name: str, peers: Peers, added: Filters) -> JSON:
    chain = edge.http_chain(
        context,
        name,
        "http",
        replace(added, http=[*api_filters.FILTERS, *added.http]),
        first=[
            discovered_filter(peers.filter_name(name), normalization.MESSAGE),
            api_readings.FILTER,
        ],
        untrusted=METHOD_OVERRIDES,  # the filter of the peers handles those of the path
        local_reply_config=api_filters.LOCAL_REPLIES,
        xff_num_trusted_hops=peers.hops,
    )
    return peers.matched(chain)


def _secured(chain: JSON, listener: _Listener) -> JSON:
    secrets = [tls.sds(name) for name, found in listener.certificates.items() if found]
    given = listener.entry.tls
    settings = DirectionalTLS(
        tls_min_version=given.min_version,
        tls_max_version=given.max_version,
        cipher_suites=given.cipher_suites,
    )
    return edge.with_tls(chain, secrets, settings, listener.entry.protocol)
