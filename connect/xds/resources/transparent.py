"""Transparent proxying: one outbound listener that tells upstreams apart by the address dialed."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import ip_network
from typing import Final

from lictor.connect.proxycfg.snapshot import Address, Upstream
from lictor.connect.xds.resource import CLUSTER, JSON, LISTENER, Built, Definition

from . import tls
from .base import extension, is_ip
from .clusters import circuit_breakers, upstream_id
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


def outbound_listener(
    context: Context, port: int, upstreams: list[Upstream], added: Filters
) -> Built:
    """The listener that iptables redirects to, and the clusters that only it uses."""
    taken: set[str] = set()

    def chain(hosts: Iterable[str], filters: list[JSON]) -> list[JSON]:
        """The chain for those of ``hosts`` that no other has: Envoy rejects an overlap."""
        own = sorted({each for each in hosts if is_ip(each)} - taken)
        taken.update(own)
        match = {"prefix_ranges": prefix_ranges(own)}
        return [{"filter_chain_match": match, "filters": filters}] if own else []

    def forwarding(cluster: str) -> list[JSON]:
        proxy = tcp_proxy(context, f"upstream.{cluster.replace('.', '_')}", cluster)
        return [] if added.closed or added.http_only else [*added.network, proxy]

    # never passed through: the listener itself, and virtual addresses that no upstream has
    refused = {"filter_chain_match": {"prefix_ranges": prefix_ranges((*LOOPBACK, VIRTUAL))}}
    chains: list[JSON] = [refused]
    for upstream in upstreams:
        chains += chain(upstream.virtual_addresses, upstream_filters(context, upstream, added))
        if direct := upstream.dialed_directly:
            name = f"passthrough~{upstream_id(upstream)}"
            identities = sorted({each.identity for each in direct})
            socket = tls.upstream_socket(context, sni="", identities=identities, protocol="tcp")
            yield Definition(CLUSTER, _original_destination(name) | {"transport_socket": socket})
            chains += chain((each.host for each in direct), forwarding(name))
    bind = Address(host="127.0.0.1", port=port, dual_stack=True)
    config = listener(context, "outbound_listener", bind, chains, inbound=False)
    config["listener_filters"] = [RESTORE_DESTINATION]
    closed = config | {"filter_chains": [refused]}
    if not context.mesh.transparent_proxy.mesh_destinations_only:
        yield Definition(CLUSTER, _original_destination(ORIGINAL_DESTINATION))
        config["default_filter_chain"] = {"filters": forwarding(ORIGINAL_DESTINATION)}
    yield Definition(LISTENER, config, closed if added.required else None)


def _original_destination(name: str) -> JSON:
    return {
        "name": name,
        "type": "ORIGINAL_DST",
        "lb_policy": "CLUSTER_PROVIDED",
        "circuit_breakers": circuit_breakers(),
    }
