"""Transparent proxying: one outbound listener that tells upstreams apart by the address dialed."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import ip_network
from typing import Any, Final

from lictor.connect.discovery.hosts import canonical_host, is_ip
from lictor.connect.proxycfg.snapshot import Address, Upstream
from lictor.connect.xds.resource import CLUSTER, JSON, LISTENER, Built, Definition

from . import host_names, tls
from .base import extension
from .clusters import original_destination, upstream_id
from .context import Context
from .extensions import Filters
from .listeners import listener, tcp_proxy
from .outbound import upstream_filters

ORIGINAL_DESTINATION: Final = "original-destination"
RESTORE_DESTINATION: Final = extension(
    "envoy.filters.listener.original_dst", "filters.listener.original_dst.v3.OriginalDst"
)
LOOPBACK: Final = ("127.0.0.0/8", "::1/128")
VIRTUAL: Final = "240.0.0.0/4"


def prefix_ranges(networks: Iterable[str]) -> list[JSON]:
    """``CidrRange`` messages for addresses or networks."""
    parsed = (ip_network(each) for each in networks)
    return [{"address_prefix": str(one[0]), "prefix_len": one.prefixlen} for one in parsed]


def forwarding(context: Context, cluster: str, added: Filters, **members: Any) -> list[JSON]:
    """The network filters that send a connection to an ``ORIGINAL_DST`` cluster."""
    proxy = tcp_proxy(context, f"upstream.{cluster.replace('.', '_')}", cluster, **members)
    return [] if added.closed or added.http_only else [*added.network, proxy]


def direct_cluster(context: Context, upstream: Upstream) -> Definition:
    """The cluster for the instances of ``upstream`` that are dialed directly."""
    identities = sorted({each.identity for each in upstream.dialed_directly})
    socket = tls.upstream_socket(context, sni="", identities=identities, protocol="tcp")
    cluster = original_destination(f"passthrough~{upstream_id(upstream)}")
    return Definition(CLUSTER, cluster | {"transport_socket": socket})


def outside_cluster() -> Definition:
    """The cluster for destinations outside the mesh."""
    cluster = original_destination(ORIGINAL_DESTINATION)
    return Definition(CLUSTER, cluster | host_names.SAME_HTTP_VERSION)


def redirected_listener(context: Context, port: int, chains: list[JSON]) -> JSON:
    """The outbound listener with ``chains``, which see the address that was dialed."""
    bind = Address(host="127.0.0.1", port=port, dual_stack=True)
    config = listener(context, "outbound_listener", bind, chains, inbound=False)
    return config | {"listener_filters": [RESTORE_DESTINATION]}


def outbound_listener(
    context: Context, port: int, upstreams: list[Upstream], added: Filters
) -> Built:
    """The listener that iptables redirects to, and the clusters that only it uses."""
    by_address: list[tuple[Iterable[str], list[JSON]]] = []
    by_port: dict[int, dict[str, Upstream]] = {}
    for upstream in upstreams:
        by_address.append((upstream.virtual_addresses, upstream_filters(context, upstream, added)))
        for at in filter(None, (*upstream.neighbor_addresses, upstream.external)):
            by_port.setdefault(at.port, {}).setdefault(at.host, upstream)
        if direct := upstream.dialed_directly:
            yield (cluster := direct_cluster(context, upstream))
            filters = forwarding(context, cluster.name, added)
            by_address.append(([each.host for each in direct], filters))
    chains = _address_chains(by_address)
    passthrough = not context.mesh.transparent_proxy.mesh_destinations_only
    named_ports = []
    for number, hosts in by_port.items():
        # Envoy does not go back to the chains for any port, so each port needs them too
        own = [([host], upstream_filters(context, each, added)) for host, each in hosts.items()]
        at_port = _address_chains([*own, *by_address])
        if named := {host: each for host, each in hosts.items() if not is_ip(host)}:
            named_ports.append(number)
            routes = f"destinations:{number}"
            at_port += host_names.filter_chains(context, routes, named, added)
            others = ORIGINAL_DESTINATION if passthrough else ""
            yield from host_names.routes(routes, named, others)
        for each in at_port:
            match = each["filter_chain_match"] | {"destination_port": number}
            chains.append(each | {"filter_chain_match": match})
    config = redirected_listener(context, port, chains)
    closed = config | {"filter_chains": chains[:1]}
    if named_ports:
        config |= host_names.inspection(named_ports, RESTORE_DESTINATION)
    if passthrough:
        yield outside_cluster()
        filters = forwarding(context, ORIGINAL_DESTINATION, added)
        config["default_filter_chain"] = {"filters": filters}
    yield Definition(LISTENER, config, closed if added.required else None)


def _address_chains(candidates: Iterable[tuple[Iterable[str], list[JSON]]]) -> list[JSON]:
    """A chain for the IP addresses of each candidate. The first has one that several claim."""
    # never passed through: the listener itself, and virtual addresses that no upstream has
    chains: list[JSON] = [
        {"filter_chain_match": {"prefix_ranges": prefix_ranges((*LOOPBACK, VIRTUAL))}}
    ]
    taken = {"::1"}  # Envoy rejects an overlap
    for hosts, filters in candidates:
        if own := sorted({canonical_host(each) for each in hosts if is_ip(each)} - taken - {""}):
            taken.update(own)
            match = {"prefix_ranges": prefix_ranges(own)}
            chains.append({"filter_chain_match": match, "filters": filters})
    return chains
