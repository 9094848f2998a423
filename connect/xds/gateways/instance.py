"""What all kinds of gateway share: their registration, addresses, extensions and upstreams."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from lictor.connect.discovery.traffic_entries import RouteDestination
from lictor.connect.proxycfg import agent_responses as api
from lictor.connect.proxycfg.agent_api import Question
from lictor.connect.proxycfg.settings import Config, block, number, text
from lictor.connect.proxycfg.snapshot import Address, Endpoint, Snapshot, Upstream
from lictor.connect.proxycfg.spec import ANY_ADDRESS, ProxySpec, UpstreamSpec, locality_of
from lictor.connect.xds import sidecar
from lictor.connect.xds.resource import CLUSTER, JSON, LISTENER, Built, Definition, Part
from lictor.connect.xds.resources import (
    access_logs,
    clusters,
    extensions,
    failover,
    retry_budget,
    tls,
    tracing,
)
from lictor.connect.xds.resources.context import Context
from lictor.connect.xds.resources.endpoints import assignment, endpoints_resource, with_ip
from lictor.connect.xds.resources.extensions import Filters
from lictor.connect.xds.resources.listeners import TLS_INSPECTOR, listener, without_overlaps

from .watcher import Inputs

NO_ADDRESS: Final = Address(host="", port=0)
CLOSE: Final[JSON] = {"filters": []}
"""A filter chain that closes connections at once."""


@dataclass(frozen=True, slots=True)
class Gateway:
    """One instance of a gateway."""

    registration: api.AgentService
    snapshot: Snapshot
    context: Context
    extensions: extensions.Extensions
    notes: list[str]
    """The settings that were left out; builders add to it."""

    @property
    def added(self) -> Filters:
        """The filters of its extensions. Its listeners are both inbound and outbound."""
        first, second = self.extensions.inbound, self.extensions.outbound
        return Filters(
            http=first.http + second.http,
            network=first.network + second.network,
            required=first.required or second.required,
            http_only=first.http_only or second.http_only,
            closed=first.closed or second.closed,
        )

    @property
    def upstreams(self) -> dict[str, Upstream]:
        """The upstreams whose chains are known, without their endpoints."""
        found = self.snapshot.upstreams
        return {each.name: each.without_endpoints() for each in found if each.clusters}

    def binds(self, port: int = 0) -> list[Address]:
        """The addresses to listen on; with ``port``, their hosts at that port."""
        own, config = self.registration, self.snapshot.config
        found = []
        if not _switch(config, "no_default_bind"):
            found.append(Address(host=own.address or ANY_ADDRESS, port=own.port))
        if _switch(config, "bind_tagged_addresses"):
            tagged = (own.tagged_addresses or {}).values()
            found += [Address(host=each.address, port=each.port) for each in tagged]
        named = block(config, _key(config, "bind_addresses"))
        for name in sorted(named):
            given = {key.lower(): value for key, value in block(named, name).items()}
            host = text(given, "address", ANY_ADDRESS)
            found.append(Address(host=host, port=int(number(given, "port", 0))))
        return list(dict.fromkeys(Address(host=one.host, port=port or one.port) for one in found))

    def shared_parts(self) -> Iterator[Part]:
        """Its certificates, the clusters of its upstreams, and its notes; so call it last."""
        batching = tracing.runtime_values(self.context)
        yield Part("log switch", access_logs.switch, (self.snapshot.access_logs.enabled, batching))
        yield Part("collector", tracing.collector, (self.snapshot.tracing,))
        yield Part("leaf", tls.leaf_secret, (self.snapshot.leaf,))
        yield Part("tickets", tls.tickets_secret, (self.snapshot.leaf,))
        yield Part("roots", tls.roots_secret, (self.snapshot.roots_pem, self.context.trust_domains))
        for upstream in self.snapshot.upstreams:
            yield from clusters.upstream_parts(self.context, upstream)
            yield from failover.parts(upstream)
        notes = [*self.notes, *self.extensions.unsupported]
        yield Part("extras", sidecar.extras, (self.extensions.clusters, notes))


def _key(config: Config, name: str) -> str:
    """The key of a gateway option, or its older spelling if that is set."""
    old = f"envoy_mesh_gateway_{name}"
    return old if old in config else f"envoy_gateway_{name}"


def _switch(config: Config, name: str) -> bool:
    return str(config.get(_key(config, name))).lower() in {"true", "1"}


def registration(inputs: Inputs) -> api.AgentService | None:
    """The gateway's registration with the agent."""
    question = Question(
        f"/v1/agent/service/{inputs.client.node_id}", (("as-registered", ""),), by_hash=True
    )
    return inputs.read(question, api.AgentService)


def gateway_of(
    inputs: Inputs,
    own: api.AgentService,
    upstreams: Iterable[UpstreamSpec] = (),
    routes_to: Callable[[Upstream], Iterable[RouteDestination]] = retry_budget.destinations,
) -> Gateway | None:
    """The gateway that is registered as ``own`` and calls ``upstreams``."""
    proxy = own.proxy or api.AgentProxy()
    spec = ProxySpec(
        proxy_id=f"gateway {own.service}",
        service=own.service,
        upstreams=tuple(upstreams),
        config=proxy.config or {},
        settings=replace(proxy, mode="direct"),  # whatever proxy-defaults say
        locality=locality_of(own.locality or own.node_locality),
    )
    if (snapshot := inputs.proxy(spec)) is None:
        return None
    notes: list[str] = []
    context = sidecar.context_of(snapshot, inputs.client, notes, is_gateway=True)
    budgeted = (
        retry_budget.enabled(each, routes_to(each), inputs.client, notes)
        for each in snapshot.upstreams
    )
    snapshot = replace(snapshot, upstreams=tuple(budgeted))
    known = (each for each in snapshot.upstreams if each.clusters)
    targets = {each.name: clusters.resolver_cluster(each) for each in known}
    built = extensions.build(snapshot.extensions, own.kind, targets)
    return Gateway(own, snapshot, context, built, notes)


def listeners(
    context: Context, name: str, binds: Iterable[Address], chains: list[JSON], added: Filters
) -> Iterator[Definition]:
    """A listener with ``chains`` on each of ``binds``; without a chain it closes connections."""
    chains = [] if added.closed else chains
    for bind in without_overlaps(binds):
        closed = listener(context, name, bind, [CLOSE], inbound=True)
        config = listener(context, name, bind, chains or [CLOSE], inbound=True)
        if any("server_names" in each.get("filter_chain_match", ()) for each in chains):
            config["listener_filters"] = [TLS_INSPECTOR]
        yield Definition(LISTENER, config, closed if added.required else None)


def for_names(names: Iterable[str], chain: JSON) -> JSON:
    """``chain``, only for connections whose SNI is one of ``names``, if there are any."""
    unique = list(dict.fromkeys(names))
    match = chain.get("filter_chain_match", {}) | {"server_names": unique}
    return chain | {"filter_chain_match": match} if unique else chain


def plain_cluster(
    gateway: Gateway,
    name: str,
    endpoints: tuple[Endpoint, ...],
    members: JSON,
    *,
    is_inline: bool = False,
) -> Iterator[Part]:
    """A cluster without the mesh's TLS; ``members`` override its settings.

    The cluster lists its ``endpoints`` itself with ``is_inline``, or if one has a host name.
    """
    timeout = number(gateway.snapshot.config, "connect_timeout_ms", 5000) / 1000
    has_names = len(with_ip(endpoints)) < len(endpoints)  # EDS can only carry IP addresses
    inline = endpoints if is_inline or has_names else None
    yield Part(f"cluster {name}", _plain_cluster, (name, timeout, inline, members))
    if inline is None:
        yield Part(f"endpoints {name}", endpoints_resource, (name, endpoints))


def _plain_cluster(
    name: str, timeout: float, inline: tuple[Endpoint, ...] | None, members: JSON
) -> Built:
    config = clusters.eds_cluster(name, timeout)
    config["circuit_breakers"] = clusters.circuit_breakers()
    if inline is not None:
        config |= {"eds_cluster_config": None, "load_assignment": assignment(name, inline)}
        if len(with_ip(inline)) < len(inline):
            config |= {"type": "STRICT_DNS", "dns_lookup_family": "V4_PREFERRED"}
        else:  # Envoy would rewrite the Host header to an IP address that it has resolved
            config["type"] = "STATIC"
    yield Definition(CLUSTER, config | members)
