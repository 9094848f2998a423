"""Listeners (LDS), and the network filters that end their filter chains."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.xds.resource import JSON, TYPE_PREFIX

from .access_logs import listener_logs, operator_logs
from .base import ADS, HTTP2, address, extension, socket_address
from .context import Context

ROUTER: Final = extension("envoy.filters.http.router", "filters.http.router.v3.Router")
CONNECTION_MANAGER: Final = "filters.network.http_connection_manager.v3.HttpConnectionManager"
GRPC_FILTERS: Final = (
    extension("envoy.filters.http.grpc_stats", "filters.http.grpc_stats.v3.FilterConfig",
              stats_for_all_methods=True),
    extension("envoy.filters.http.grpc_http1_bridge", "filters.http.grpc_http1_bridge.v3.Config"),
)  # fmt: skip
TLS_INSPECTOR: Final = extension(
    "envoy.filters.listener.tls_inspector", "filters.listener.tls_inspector.v3.TlsInspector"
)
IPV6_EQUIVALENTS: Final = {"0.0.0.0": "::", "127.0.0.1": "::1"}  # noqa: S104 - translated, not bound
DEFAULT_HEADERS_KB: Final = 64
"""The limit of the built-in proxy."""


def listener(
    context: Context,
    name: str,
    bind: Address,
    filter_chains: list[JSON],
    *,
    inbound: bool,
    balance: object = None,
) -> JSON:
    """A listener called ``name:host:port``, as in Consul. ``balance`` may be ``exact_balance``."""
    ipv6 = IPV6_EQUIVALENTS.get(bind.host) if bind.dual_stack and context.client.has_ipv6 else None
    return {
        "name": f"{name}:{bind}",
        "address": address(bind),
        "additional_addresses": [{"address": socket_address(ipv6, bind.port)}] if ipv6 else None,
        "traffic_direction": "INBOUND" if inbound else "OUTBOUND",
        "filter_chains": filter_chains,
        "access_log": listener_logs(context.access_logs),
        "connection_balance_config": {"exact_balance": {}} if balance == "exact_balance" else None,
    }


def tcp_proxy(context: Context, stat_prefix: str, cluster: str, **members: Any) -> JSON:
    """The filter that forwards a connection to ``cluster``; ``members`` override its settings."""
    defaults = {"max_connect_attempts": 3, "access_log": operator_logs(context.access_logs)}
    return extension(
        "envoy.filters.network.tcp_proxy",
        "filters.network.tcp_proxy.v3.TcpProxy",
        stat_prefix=stat_prefix,
        cluster=cluster,
        **defaults | members,
    )


def http_connection_manager(
    context: Context,
    stat_prefix: str,
    routes: str,
    *,
    protocol: str,
    filters: Sequence[JSON] = (),
    **members: Any,
) -> JSON:
    """The filter that passes requests through ``filters`` to the RDS resource ``routes``.

    It accepts HTTP/1.1 and HTTP/2. ``members`` override its settings.
    """
    defaults = {
        "rds": {"route_config_name": routes, "config_source": ADS},
        "http_filters": [*filters, *(GRPC_FILTERS if protocol == "grpc" else ()), ROUTER],
        "access_log": operator_logs(context.access_logs),
        "max_request_headers_kb": context.max_request_headers_kb or DEFAULT_HEADERS_KB,
        "upgrade_configs": [{"upgrade_type": "websocket"}],
        "http_protocol_options": {
            "enable_trailers": True,
            "accept_http_10": True,
            "default_host_for_http_10": "localhost",
        },
        "http2_protocol_options": {"allow_connect": True} if protocol in HTTP2 else None,
        "server_header_transformation": "PASS_THROUGH",
        # traces that callers start are continued, but none is started here, as in Consul
        "tracing": context.tracing or {"random_sampling": {"value": 0}},
    }
    return extension(
        "envoy.filters.network.http_connection_manager",
        CONNECTION_MANAGER,
        stat_prefix=stat_prefix,
        **defaults | members,
    )


def discovered_filter(name: str, message: str) -> JSON:
    """An HTTP filter whose configuration comes by ECDS, so that changing it drains nothing."""
    type_urls = [f"{TYPE_PREFIX}envoy.extensions.{message}"]
    return {"name": name, "config_discovery": {"config_source": ADS, "type_urls": type_urls}}
