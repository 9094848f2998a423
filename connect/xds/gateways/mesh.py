"""The resources of a mesh gateway. It routes by SNI, and never terminates the mesh's TLS."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from lictor.connect.discovery.chain import service_sni
from lictor.connect.discovery.traffic_entries import ServiceResolver, Subset
from lictor.connect.proxycfg import mesh_gateways
from lictor.connect.proxycfg.agent_api import Question
from lictor.connect.proxycfg.endpoints import Conversion
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.proxycfg.watches import connect_question
from lictor.connect.xds.resource import Built, Part
from lictor.connect.xds.resources.base import extension
from lictor.connect.xds.resources.context import Context
from lictor.connect.xds.resources.extensions import Filters
from lictor.connect.xds.resources.listeners import tcp_proxy

from .instance import Gateway, for_names, gateway_of, listeners, plain_cluster, registration
from .watcher import Inputs

DATACENTERS: Final = Question("/v1/catalog/datacenters", every=5.0)
SERVICES: Final = Question("/v1/catalog/services", (("filter", 'ServiceKind == ""'),))
RESOLVERS: Final = Question("/v1/config/service-resolver", (("durations", "text"),))
BY_SNI: Final = extension(
    "envoy.filters.network.sni_cluster", "filters.network.sni_cluster.v3.SniCluster"
)
"""Sends a connection to the cluster that its SNI names."""


def parts(inputs: Inputs) -> list[Part] | None:
    """The parts of the mesh gateway that ``inputs`` describe."""
    if (own := registration(inputs)) is None:
        return None
    datacenters = inputs.read(DATACENTERS, list[str])
    services = inputs.read(SERVICES, dict[str, Any])
    resolvers = inputs.read(RESOLVERS, tuple[ServiceResolver, ...])
    gateway = gateway_of(inputs, own)
    if datacenters is None or services is None or resolvers is None or gateway is None:
        return None
    subsets = {name: {"": Subset()} for name in services if name != "consul"}
    subsets |= {each.name: {"": Subset(), **each.subsets} for each in resolvers}
    domain, found, remote = gateway.snapshot.trust_domain, list[Part](), []
    for name, each in subsets.items():
        found += _local(inputs, gateway, name, each)
    for datacenter in sorted(set(datacenters) - {gateway.snapshot.datacenter}):
        instances = [
            each
            for name in inputs.read(mesh_gateways.names_question(datacenter), dict[str, Any]) or ()
            for each in inputs.instances(mesh_gateways.instances_question(name, datacenter)) or ()
        ]
        endpoints = Conversion(domain, datacenter, wan=True).of(mesh_gateways.among(instances))
        for suffix in gateway.context.connection_domains:
            remote.append(f"{datacenter}.internal.{suffix}")
            found += plain_cluster(gateway, remote[-1], endpoints, {})
    arguments = (
        gateway.context,
        gateway.snapshot.datacenter,
        remote,
        gateway.binds(),
        gateway.added,
    )
    return [*found, Part("listener", _listeners, arguments), *gateway.shared_parts()]


def _local(
    inputs: Inputs, gateway: Gateway, service: str, subsets: dict[str, Subset]
) -> Iterator[Part]:
    """A cluster for each subset of a service of this datacenter; only mesh endpoints count."""
    datacenter, domain = gateway.snapshot.datacenter, gateway.snapshot.trust_domain
    for name, subset in subsets.items():
        question = connect_question(service, datacenter, subset)
        if inputs.instances(question):
            endpoints = Conversion(domain, datacenter).watched(inputs, question)
            for each in gateway.context.trust_domains:
                sni = service_sni(service, subset=name, datacenter=datacenter, trust_domain=each)
                # Envoy turns the SNI into lower case before it looks for the cluster
                yield from plain_cluster(gateway, sni.lower(), endpoints, {})


def _listeners(
    context: Context, datacenter: str, remote: list[str], binds: list[Address], added: Filters
) -> Built:
    chains = [
        for_names(
            [f"*.{name}"],
            {"filters": [*added.network, tcp_proxy(context, "mesh_gateway_remote", name)]},
        )
        for name in remote
    ]
    # only the mesh's names: the bootstrap's clusters, such as the admin API, have names too
    for local in (f"{datacenter}.internal.{domain}" for domain in context.connection_domains):
        filters = [*added.network, BY_SNI, tcp_proxy(context, "mesh_gateway_local", local)]
        chains.append(for_names([f"*.{local}"], {"filters": filters}))
    yield from listeners(context, "mesh", binds, [] if added.http_only else chains, added)
