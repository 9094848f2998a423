"""External destinations with host names, which a transparent proxy tells apart by SNI or Host."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from lictor.connect.proxycfg.snapshot import Upstream
from lictor.connect.xds.resource import JSON, Built

from .base import HTTP_PROTOCOLS, extension, typed
from .clusters import HTTP_OPTIONS
from .context import Context
from .extensions import Filters
from .listeners import TLS_INSPECTOR, http_connection_manager
from .outbound import http_filters, upstream_filters
from .routes import NO_TIMEOUT, route_configuration, route_match, upstream_routes, virtual_host

HTTP_INSPECTOR: Final = extension(
    "envoy.filters.listener.http_inspector", "filters.listener.http_inspector.v3.HttpInspector"
)
_OPTIONS: Final = "upstreams.http.v3.HttpProtocolOptions"
SAME_HTTP_VERSION: Final[JSON] = {
    "typed_extension_protocol_options": {
        f"envoy.extensions.{_OPTIONS}": typed(
            _OPTIONS,
            common_http_protocol_options=HTTP_OPTIONS,
            use_downstream_protocol_config={
                "http_protocol_options": {"enable_trailers": True},
                "http2_protocol_options": {},
            },
        )
    }
}
"""The members of a cluster that passes requests on in the client's version of HTTP."""


def inspection(ports: list[int], *before: JSON) -> JSON:
    """The members of a listener that look at the first bytes of connections to ``ports``."""
    ranges = [{"destination_port_range": {"start": each, "end": each + 1}} for each in ports]
    port_match = ranges[0] if len(ranges) == 1 else {"or_match": {"rules": ranges}}
    only = {"filter_disabled": {"not_match": port_match}}
    return {
        "listener_filters": [*before, TLS_INSPECTOR | only, HTTP_INSPECTOR | only],
        "continue_on_listener_filters_timeout": True,
    }


def filter_chains(
    context: Context, name: str, hosts: Mapping[str, Upstream], added: Filters
) -> list[JSON]:
    """A chain for each TCP destination of one port, and one with :func:`routes` for the others."""
    chains = [
        {
            "filter_chain_match": {"server_names": [host]},
            "filters": upstream_filters(context, upstream, added),
        }
        for host, upstream in hosts.items()
        if upstream.protocol not in HTTP_PROTOCOLS
    ]
    if len(chains) < len(hosts):
        filters = http_filters(added, closed=bool(added.closed))
        manager = http_connection_manager(context, name, name, protocol="http2", filters=filters)
        match = {
            "transport_protocol": "raw_buffer",
            "application_protocols": ["http/1.0", "http/1.1", "h2c"],
        }
        chains.append({"filter_chain_match": match, "filters": [manager]})
    return chains


def routes(name: str, hosts: Mapping[str, Upstream], others: str) -> Built:
    """The routes of the HTTP destinations. Other hosts go to the cluster ``others``, if given."""
    found = [
        virtual_host(host, upstream_routes(upstream), (host, f"{host}:*"))
        for host, upstream in hosts.items()
        if upstream.protocol in HTTP_PROTOCOLS
    ]
    if found:
        route = {"match": route_match(None), "route": {"cluster": others} | NO_TIMEOUT}
        yield route_configuration(name, found + [virtual_host("*", [route])] * bool(others))
