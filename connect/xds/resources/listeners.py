"""Listeners (LDS), and the network filters that end their filter chains."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from lictor.connect.discovery import upgrades
from lictor.connect.proxycfg.snapshot import ATTEMPTS, Address, Bounds
from lictor.connect.proxycfg.spec import ANY_ADDRESS
from lictor.connect.xds.resource import JSON, TYPE_PREFIX

from .access_logs import listener_logs, operator_logs
from .base import ADS, HTTP2, BadSetting, address, duration, extension, socket_address, typed
from .context import Context
from .route_labels import COPY_HEADER, READ_HEADER

ROUTER: Final = extension(
    "envoy.filters.http.router", "filters.http.router.v3.Router", suppress_envoy_headers=True
)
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
MAX_HEADERS: Final = 100
MAX_FORWARDED_HEADERS: Final = MAX_HEADERS + 20
"""For requests from another proxy, which has added its own headers."""
HANDSHAKE_TIMEOUT: Final = duration(Bounds().handshake_timeout)
_PROXY_HEADERS: Final = (
    "x-envoy-original-path",
    "x-envoy-original-host",
    "x-envoy-original-url",
    "x-envoy-decorator-operation",
    "x-envoy-downstream-service-cluster",
    "x-envoy-downstream-service-node",
)
"""Envoy believes these, and by itself removes them only as the first proxy at an edge."""
_DROP_PROXY_HEADERS: Final = extension(
    "envoy.http.early_header_mutation.header_mutation",
    "http.early_header_mutation.header_mutation.v3.HeaderMutation",
    mutations=[{"remove": each} for each in _PROXY_HEADERS],
)
DEFAULT_SCHEME: Final = extension(
    "envoy.http.early_header_mutation.header_mutation",
    "http.early_header_mutation.header_mutation.v3.HeaderMutation",
    mutations=[
        {
            "append": {
                "header": {"key": "x-forwarded-proto", "value": "http"},
                "append_action": "ADD_IF_ABSENT",
            }
        }
    ],
)
"""For a mesh listener. Envoy would report the mesh's TLS, which the calling program did not use."""
_PLAIN_REQUEST_IDS: Final = typed(
    "request_id.uuid.v3.UuidRequestIdConfig",
    pack_trace_reason=False,
    use_request_id_for_trace_sampling=False,
)
"""Leaves sampling to the tracer. Envoy's own depends on ``x-request-id``, and rewrites it."""


def listener(
    context: Context,
    name: str,
    bind: Address,
    filter_chains: list[JSON],
    *,
    inbound: bool,
    balance: object = None,
) -> JSON:
    """A listener called ``name:host:port``, as in Consul. ``balance`` may be ``exact_balance``.

    Its socket options are added for each stream, by :mod:`lictor.connect.xds.sockets`.
    """
    ipv6 = IPV6_EQUIVALENTS.get(bind.host) if bind.dual_stack and context.client.has_ipv6 else None
    return {
        "name": f"{name}:{bind}",
        "address": address(bind),
        "additional_addresses": [{"address": socket_address(ipv6, bind.port)}] if ipv6 else None,
        "enable_reuse_port": context.shares_ports or None,
        "traffic_direction": "INBOUND" if inbound else "OUTBOUND",
        "filter_chains": [with_epoch(context, _with_handshake_timeout(it)) for it in filter_chains],
        "listener_filters_timeout": HANDSHAKE_TIMEOUT,
        "access_log": listener_logs(context.access_logs),
        "connection_balance_config": {"exact_balance": {}} if balance == "exact_balance" else None,
    }


def with_epoch(context: Context, config: JSON) -> JSON:
    """A listener or filter chain that changes with the connection epoch, so Envoy drains it."""
    if not context.connection_epoch:
        return config
    metadata = config.get("metadata") or {}
    try:
        key = "filterMetadata" if "filterMetadata" in metadata else "filter_metadata"
        marked = (metadata.get(key) or {}) | {"lictor": {"epoch": context.connection_epoch}}
    except (AttributeError, TypeError) as error:
        raise BadSetting("the listener's metadata is not an object") from error
    return config | {"metadata": metadata | {key: marked}}


def without_overlaps(binds: Iterable[Address]) -> list[Address]:
    """``binds`` without those that a wildcard among them covers: one port cannot have both."""
    given = list(binds)
    taken = {(each.host, each.port) for each in given}

    def is_covered(bind: Address) -> bool:
        wildcard = "::" if ":" in bind.host else ANY_ADDRESS
        return bind.host != wildcard and (wildcard, bind.port) in taken

    return [each for each in given if not is_covered(each)]


def _with_handshake_timeout(chain: JSON) -> JSON:
    timeout = {"transport_socket_connect_timeout": HANDSHAKE_TIMEOUT}
    return timeout | chain if chain.get("transport_socket") else chain


def tcp_proxy(context: Context, stat_prefix: str, cluster: str, **members: Any) -> JSON:
    """The filter that forwards a connection to ``cluster``; ``members`` override its settings."""
    defaults = {
        "max_connect_attempts": ATTEMPTS,
        "idle_timeout": "0s",  # TCP keepalive finds the peers that are gone
        "access_log": operator_logs(context.access_logs),
    }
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
    reads_route: bool = False,
    **members: Any,
) -> JSON:
    """The filter that passes requests through ``filters`` to the RDS resource ``routes``.

    It accepts HTTP/1.1 and HTTP/2. ``members`` override its settings; their protocol options
    and early header mutations are added to its own. With ``reads_route``, its access log has the
    label of the caller's route.
    """
    if reads_route:
        filters = [READ_HEADER, *filters]
    common = {"idle_timeout": "300s", "max_headers_count": MAX_HEADERS}
    http2 = {
        "allow_connect": protocol in HTTP2,
        "max_concurrent_streams": 1024,
        # a proxy's connection carries the requests of many clients
        "override_stream_error_on_invalid_http_message": True,
    }
    client = context.client
    upgrade_types = (
        upgrades.COMMON if client.has_lictor_bootstrap and client.holds_upgrades else ("websocket",)
    )
    merged = {
        "common_http_protocol_options": common | members.get("common_http_protocol_options", {}),
        "http2_protocol_options": http2 | members.get("http2_protocol_options", {}),
        "early_header_mutation_extensions": [
            *([COPY_HEADER] if reads_route else ()),
            _DROP_PROXY_HEADERS,
            *(members.get("early_header_mutation_extensions") or ()),
        ],
    }
    defaults = {
        "rds": {"route_config_name": routes, "config_source": ADS},
        "http_filters": [*filters, *(GRPC_FILTERS if protocol == "grpc" else ()), ROUTER],
        "access_log": operator_logs(context.access_logs),
        "max_request_headers_kb": context.max_request_headers_kb or DEFAULT_HEADERS_KB,
        "upgrade_configs": [{"upgrade_type": each} for each in upgrade_types],
        "http_protocol_options": {
            "enable_trailers": True,
            "accept_http_10": True,
            "default_host_for_http_10": "localhost",
            # an optional offer that some clients always make; Envoy would answer 403
            "ignore_http_11_upgrade": [{"prefix": "TLS/", "ignore_case": True}],
        },
        "request_headers_timeout": "10s",
        "stream_idle_timeout": "0s",  # a route may have one
        "stream_flush_timeout": "600s",  # for a client that does not read the end of a response
        "proxy_100_continue": True,  # the application decides whether it wants the body
        "server_header_transformation": "PASS_THROUGH",
        # traces that callers start are continued, but none is started here, as in Consul
        "tracing": context.tracing or {"random_sampling": {"value": 0}},
    }
    if context.has_sampler:
        defaults["request_id_extension"] = {"typed_config": _PLAIN_REQUEST_IDS}
    return extension(
        "envoy.filters.network.http_connection_manager",
        CONNECTION_MANAGER,
        stat_prefix=stat_prefix,
        **defaults | members | merged,
    )


def discovered_filter(name: str, message: str) -> JSON:
    """A filter whose configuration comes by ECDS, so that changing it drains nothing."""
    type_urls = [f"{TYPE_PREFIX}envoy.extensions.{message}"]
    return {"name": name, "config_discovery": {"config_source": ADS, "type_urls": type_urls}}
