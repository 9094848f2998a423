"""The outbound side of a sidecar: a listener for each upstream."""

from __future__ import annotations

from dataclasses import replace

from lictor.connect.proxycfg.snapshot import Upstream
from lictor.connect.xds.resource import JSON, LISTENER, Built, Definition, Unsupported

from . import normalization, rbac, tcp_upstream
from .access_logs import outbound_http_logs
from .base import HTTP_PROTOCOLS, BadSetting, parse_json
from .clusters import upstream_id
from .context import Context
from .extensions import Filters
from .listeners import http_connection_manager, listener, with_epoch
from .routes import FAULT_FILTER, route_configuration, upstream_routes, virtual_host


def upstream_filters(
    context: Context, upstream: Upstream, added: Filters, at: str = "", *, closed: bool = False
) -> list[JSON]:
    """The network filters that send a connection or its requests to ``upstream``.

    ``at`` is a suffix for the name of their routes, if one upstream has several filter chains.
    """
    name = upstream_id(upstream) + at
    stat_prefix = _stat_prefix(upstream)
    is_http = upstream.protocol in HTTP_PROTOCOLS
    closed = closed or bool(added.closed) or (added.http_only and not is_http)
    if not is_http:
        if closed:
            return []  # Envoy closes such connections at once
        return [*added.network, tcp_upstream.network_filter(context, stat_prefix, upstream, at)]
    return [
        http_connection_manager(
            context,
            stat_prefix,
            name,
            protocol=upstream.protocol,
            filters=http_filters(added, closed=closed),
            **outbound_http_logs(
                context.access_logs, context.client, upstream.protocol, upstream.name
            ),
        )
    ]


def _stat_prefix(upstream: Upstream) -> str:
    return f"upstream.{upstream_id(upstream).replace('.', '_')}"


def http_filters(added: Filters, *, closed: bool) -> list[JSON]:
    """The HTTP filters of outbound requests."""
    own = [rbac.deny_requests("envoy.filters.http.rbac")] if closed else added.http
    normalizing = normalization.outbound_filter(normalization.overrides_for(own))
    return [*normalization.around(normalizing, own), FAULT_FILTER]


def upstream_route_configuration(context: Context, upstream: Upstream, at: str = "") -> Built:
    """The routes that :func:`upstream_filters` refers to, or the settings of its TCP proxy."""
    if upstream.protocol in HTTP_PROTOCOLS:
        name = upstream_id(upstream)
        host = virtual_host(name, upstream_routes(upstream))
        routes = route_configuration(name, [host], validate=context.mesh.validate_clusters)
        yield replace(routes, config=routes.config | {"name": name + at})  # with shared budgets
    else:
        yield from tcp_upstream.resources(context, _stat_prefix(upstream), upstream, at)


def upstream_listener(context: Context, upstream: Upstream, added: Filters) -> Built:
    """The listener of an upstream with a local address."""

    def generated(*, closed: bool) -> JSON:
        return listener(
            context,
            upstream_id(upstream),
            upstream.bind,
            [{"filters": upstream_filters(context, upstream, added, closed=closed)}],
            inbound=False,
            balance=upstream.config.get("balance_outbound_connections"),
        )

    config = generated(closed=False)
    if (given := upstream.config.get("envoy_listener_json")) and not added.closed:
        try:
            if upstream.chain is not None and not upstream.chain.is_default:
                message = "envoy_listener_json is ignored, since config entries route the service"
                raise BadSetting(message)
            own = parse_json("envoy_listener_json", given) | {"name": config["name"]}
            config = with_epoch(context, own)
        except BadSetting as error:
            yield Unsupported(f"upstream {upstream_id(upstream)}: {error}")
    yield Definition(LISTENER, config, generated(closed=True) if added.required else None)
