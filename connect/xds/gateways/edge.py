"""The filter chains of ingress and API gateways, whose clients are outside the mesh."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from lictor.connect.discovery.config_entries import WILDCARD, DirectionalTLS
from lictor.connect.intentions.overrides import OVERRIDES
from lictor.connect.proxycfg.snapshot import TCP, Upstream
from lictor.connect.xds.resource import JSON, ROUTES, Definition
from lictor.connect.xds.resources import normalization, tcp_upstream, tls
from lictor.connect.xds.resources.access_logs import outbound_http_logs
from lictor.connect.xds.resources.base import extension
from lictor.connect.xds.resources.context import Context
from lictor.connect.xds.resources.extensions import Filters
from lictor.connect.xds.resources.listeners import http_connection_manager
from lictor.connect.xds.resources.routes import FAULT_FILTER, route_configuration

UNAVAILABLE: Final[JSON] = {"match": {"prefix": "/"}, "direct_response": {"status": 503}}
"""The route to a service whose discovery chain is not known."""
MISDIRECTED: Final[JSON] = {"match": {"prefix": "/"}, "direct_response": {"status": 421}}
"""The route for a host of another filter chain; it makes the client open a new connection."""

HTTP2_LIMITS: Final[JSON] = {
    "max_concurrent_streams": 100,
    "initial_stream_window_size": 64 << 10,
    "initial_connection_window_size": 1 << 20,
    "override_stream_error_on_invalid_http_message": False,
}
"""Source: Envoy's "Configuring Envoy as an edge proxy"."""
RETRY_BUFFER: Final = 1 << 20
"""For a request's body. Over HTTP/2 it would otherwise be as small as the stream's window."""
INTERNAL_HEADERS: Final = ("x-envoy-upstream-service-time", "x-envoy-decorator-operation")
"""Other Envoys add these to responses."""


def tcp_chain(context: Context, name: str, upstream: Upstream | None, added: Filters) -> JSON:
    """A chain that forwards connections to ``upstream``, or closes them without one."""
    if upstream is None or added.http_only:
        return {"filters": []}
    return {"filters": [*added.network, tcp_upstream.network_filter(context, name, upstream)]}


def http_chain(
    context: Context,
    name: str,
    protocol: str,
    added: Filters,
    *,
    first: Sequence[JSON] = (),
    untrusted: frozenset[str] = OVERRIDES,
    **members: Any,
) -> JSON:
    """A chain for the RDS resource ``name``, whose routes are named after their services.

    The filters ``first`` run before a route is chosen. ``untrusted`` are the override headers that
    a client can get past them. ``members`` are further settings.
    """
    normalizing = normalization.gateway_filter(
        context.mesh.http.incoming.request_normalization,
        normalization.overrides_for(added.http) & untrusted,
    )
    manager = http_connection_manager(
        context,
        name,
        name,
        protocol=protocol,
        filters=[*first, *normalization.around(normalizing, added.http), FAULT_FILTER],
        **outbound_http_logs(context.access_logs, context.client, protocol, WILDCARD),
        # appends to X-Forwarded-For, and drops a client's x-envoy-* headers
        use_remote_address=True,
        strip_trailing_host_dot=True,  # or `a.test.` would skip the routes of `a.test`
        request_headers_timeout="60s",
        # longer than that of a load balancer in front, which then closes first
        common_http_protocol_options={"idle_timeout": "3600s"},
        http2_protocol_options=HTTP2_LIMITS,
        **members,
    )
    return {"filters": [manager]}


def host_routes(
    name: str, virtual_hosts: list[JSON], untrusted: frozenset[str] = OVERRIDES
) -> Definition:
    """The RDS resource ``name``; the port in a request's ``Host`` does not count."""
    hosts = [{"request_body_buffer_limit": RETRY_BUFFER} | each for each in virtual_hosts]
    hosts = [normalization.with_metadata(each, untrusted) for each in hosts]
    config = route_configuration(name, hosts).config
    config["response_headers_to_remove"] += INTERNAL_HEADERS
    return Definition(ROUTES, config | {"ignore_port_in_host_matching": True})


def with_tls(chain: JSON, secrets: list[JSON], settings: DirectionalTLS, protocol: str) -> JSON:
    """``chain`` behind TLS with the certificates in ``secrets``; clients need none."""
    common = {
        "tls_params": tls.parameters(settings),
        "tls_certificate_sds_secret_configs": secrets,
        "alpn_protocols": None if protocol == TCP else ["h2", "http/1.1"],
    }
    message = "transport_sockets.tls.v3.DownstreamTlsContext"
    tickets = {"session_ticket_keys_sds_secret_config": tls.sds(tls.TICKETS)}
    socket = extension("tls", message, common_tls_context=common, **tickets)
    return chain | {"transport_socket": socket}
