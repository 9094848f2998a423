"""The resources of a sidecar: a pure function of its configuration snapshot."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from msgspec import structs

from lictor.connect.proxycfg.neighbors import SHARES_PORTS
from lictor.connect.proxycfg.settings import text
from lictor.connect.proxycfg.snapshot import (
    OUTBOUND_PORT,
    TRANSPARENT,
    Address,
    Snapshot,
    containers_by_host,
)
from lictor.connect.proxycfg.spec import ANY_ADDRESS, LOOPBACK
from lictor.registry.config_entries.problems import MAX_HEADERS_KB

from .client import Client
from .resource import CLUSTER, JSON, Built, Definition, Part, Unsupported
from .resources import (
    access_logs,
    clusters,
    expose,
    extensions,
    failover,
    inbound,
    neighbors,
    outbound,
    retry_budget,
    tls,
    tracing,
    transparent,
)
from .resources.base import BadSetting, parse_json
from .resources.context import Context


def parts(snapshot: Snapshot, client: Client) -> Iterator[Part]:
    """The parts of the sidecar that ``snapshot`` describes."""
    notes: list[str] = []
    context = context_of(snapshot, client, notes)
    upstreams = [
        retry_budget.enabled(each, retry_budget.destinations(each), client, notes)
        for each in snapshot.upstreams
        if each.clusters
    ]
    targets = {each.name: clusters.resolver_cluster(each) for each in upstreams if not each.part}
    added = extensions.build(snapshot.extensions, "connect-proxy", targets)
    yield Part("extras", extras, (added.clusters, [*notes, *added.unsupported]))
    batching = tracing.runtime_values(context)
    yield Part("log switch", access_logs.switch, (snapshot.access_logs.enabled, batching))
    yield Part("collector", tracing.collector, (snapshot.tracing,))
    yield Part("leaf", tls.leaf_secret, (snapshot.leaf,))
    yield Part("roots", tls.roots_secret, (snapshot.roots_pem, snapshot.trust_domains))
    public = snapshot.public
    yield from inbound.parts(context, snapshot, added.inbound)
    bind = public.bind.host if public else text(snapshot.config, "bind_address", ANY_ADDRESS)
    app = public.app if public and public.app.host else Address(host=LOOPBACK, port=0)
    paths = () if snapshot.policy.closed or added.inbound.closed else snapshot.expose.paths
    untraced = replace(context, tracing=None, has_sampler=False) if context.has_sampler else context
    exposed = (untraced, paths, bind, app, snapshot.agent_address, snapshot.policy.jwt_providers)
    yield Part("expose", expose.exposed_paths, exposed)
    if snapshot.container:
        yield neighbors.containers_part(containers_by_host(snapshot))
    redirected = []
    for upstream in neighbors.with_other_ports(upstreams):
        name, settings = clusters.upstream_id(upstream), upstream.without_endpoints()
        if not clusters.shares_clusters(upstream):
            yield from clusters.upstream_parts(context, upstream)
            yield from failover.parts(upstream)
        for at in neighbors.chain_suffixes(upstream) if snapshot.container else ("",):
            routes = (context, settings, at)
            yield Part(f"routes {name}{at}", outbound.upstream_route_configuration, routes)
        if upstream.bind.port or upstream.bind.path:
            own = (context, settings, added.outbound)
            yield Part(f"listener {name} {upstream.bind}", outbound.upstream_listener, own)
        redirected.append(structs.replace(settings, dialed_directly=upstream.dialed_directly))
    if snapshot.mode == TRANSPARENT:
        port = snapshot.transparent_proxy.outbound_listener_port or OUTBOUND_PORT
        shared = (context, port, redirected, added.outbound)
        build = neighbors.outbound_listener if snapshot.container else transparent.outbound_listener
        yield Part("transparent", build, shared)


def context_of(
    snapshot: Snapshot, client: Client, notes: list[str], *, is_gateway: bool = False
) -> Context:
    """The proxy-wide settings. Those that cannot be used are left out, and added to ``notes``."""
    if str(snapshot.config.get("envoy_access_log_service")).lower() == "false":
        client = replace(client, reports_traffic=False)
    context = Context(
        client=client,
        trust_domains=snapshot.trust_domains,
        first_trust_domain=snapshot.first_trust_domain,
        connection_epoch=snapshot.connection_epoch,
        mesh=snapshot.mesh,
        max_request_headers_kb=min(snapshot.max_request_headers_kb, MAX_HEADERS_KB),
        shares_ports=SHARES_PORTS in snapshot.config,
    )
    try:
        access_logs.operator_logs(snapshot.access_logs)
        context = replace(context, access_logs=access_logs.effective(snapshot.access_logs, client))
    except BadSetting as error:
        notes.append(str(error))
    try:
        if given := snapshot.config.get("envoy_listener_tracing_json"):
            context = replace(context, tracing=parse_json("envoy_listener_tracing_json", given))
        if snapshot.tracing is not None:
            traced = tracing.listener_tracing(snapshot, client, is_gateway=is_gateway)
            context = replace(context, tracing=traced, has_sampler=True)
    except BadSetting as error:
        notes.append(str(error))
    return context


def extras(static_clusters: list[JSON], unsupported: list[str]) -> Built:
    """The clusters that extensions add, and the notes on settings that were left out."""
    yield from (Definition(CLUSTER, each) for each in static_clusters)
    yield from map(Unsupported, unsupported)
