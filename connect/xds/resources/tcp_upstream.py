"""The TCP proxy to an upstream, in a sidecar or an edge gateway.

Its settings come by ECDS, so a new failover or hash policy changes no filter chain and closes no
connection. The chain names only the first target: a ``Redirect`` moves open connections too.
"""

from __future__ import annotations

from msgspec.structs import replace

from lictor.connect.proxycfg.snapshot import Upstream
from lictor.connect.xds.resource import EXTENSION, JSON, TCP_PROXY_PREFIX, Built, Definition

from .access_logs import agent_logs, tcp_logs
from .clusters import FAILOVER_PREFIX, resolver_cluster, upstream_id
from .context import Context
from .failover import connect_retries
from .listeners import discovered_filter, tcp_proxy
from .routes import connection_hash


def network_filter(context: Context, stat_prefix: str, upstream: Upstream, at: str = "") -> JSON:
    """The last filter of a chain. It needs :func:`resources` with the same arguments."""
    if not context.client.has_lictor_bootstrap:
        return _proxy(context, stat_prefix, upstream)
    # a container that goes takes its part away, which must not change the chain of its address
    whole = replace(upstream, part="") if upstream.chain else upstream
    first = resolver_cluster(whole).removeprefix(FAILOVER_PREFIX)
    default = tcp_proxy(context, stat_prefix, first, access_log=[])
    name = _name(stat_prefix, upstream) + at
    found = discovered_filter(name, "filters.network.tcp_proxy.v3.TcpProxy")
    found["config_discovery"]["default_config"] = default["typed_config"]
    return found


def resources(context: Context, stat_prefix: str, upstream: Upstream | None, at: str = "") -> Built:
    """The settings of that filter."""
    if upstream is not None and context.client.has_lictor_bootstrap:
        name = {"name": _name(stat_prefix, upstream) + at}
        yield Definition(EXTENSION, _proxy(context, stat_prefix, upstream) | name)


def _name(stat_prefix: str, upstream: Upstream) -> str:
    port = f":{upstream.external.port}" if upstream.external else ""
    return f"{TCP_PROXY_PREFIX}{stat_prefix}.{upstream_id(upstream)}{port}"


def _proxy(context: Context, stat_prefix: str, upstream: Upstream) -> JSON:
    reported = agent_logs(context.client, "outbound", "tcp", upstream.name)
    members = tcp_logs(context.access_logs, reported, failures=True, lists_open=True)
    members |= connection_hash(upstream.load_balancer) | connect_retries(upstream)
    return tcp_proxy(context, stat_prefix, resolver_cluster(upstream), **members)
