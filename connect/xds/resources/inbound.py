"""A sidecar's inbound listeners, and the clusters and routes of the application behind them."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import InstanceRateLimits
from lictor.connect.discovery.traffic_entries import HTTPMatch
from lictor.connect.intentions.allow_label import UNNAMED_PORT
from lictor.connect.proxycfg.snapshot import (
    PATIENT_TIMEOUT,
    PERMISSIVE,
    TCP,
    Address,
    Policy,
    Public,
    Snapshot,
)
from lictor.connect.xds.resource import (
    CLUSTER,
    JSON,
    LISTENER,
    Built,
    Definition,
    Part,
    Unsupported,
    version_of,
)
from lictor.connect.xds.runtime_keys import APPLICATION_DOWN

from .access_logs import agent_logs
from .authorization import (
    Destination,
    authorization_parts,
    mesh_filter_chain,
    revocation_part,
    secure_listener,
)
from .base import HTTP_PROTOCOLS, MAX_UINT32, BadSetting, duration, extension, parse_json, typed
from .clusters import circuit_breakers, original_destination, static_cluster
from .context import Context
from .extensions import Filters
from .listeners import http_connection_manager, listener, tcp_proxy
from .normalization import plaintext_filter
from .routes import NO_TIMEOUT, route_configuration, route_match, upgrade_configs, virtual_host
from .transparent import LOOPBACK, RESTORE_DESTINATION, prefix_ranges

PUBLIC: Final = "public_listener"
PLAINTEXT: Final = "permissive_public_listener"
LOCAL_APP: Final = "local_app"
OTHER_PORTS: Final = "other_ports"
"""The listener and the cluster for all ports of a container but the declared one."""
RATE_LIMIT: Final = "envoy.filters.http.local_ratelimit"
RATE_LIMIT_MESSAGE: Final = "filters.http.local_ratelimit.v3.LocalRateLimit"
REFUSE_WHILE_DOWN: Final = extension(
    APPLICATION_DOWN,
    "filters.network.local_ratelimit.v3.LocalRateLimit",
    stat_prefix="application_down",
    token_bucket={"max_tokens": 1, "fill_interval": "86400s"},
    runtime_enabled={"default_value": False, "runtime_key": APPLICATION_DOWN},
)
"""Closes connections before the handshake, so that their callers try another instance."""


def parts(context: Context, snapshot: Snapshot, added: Filters) -> Iterator[Part]:
    """The parts of the inbound listeners and the application behind them."""
    public, config, roots = snapshot.public, snapshot.config, snapshot.roots_pem
    given = replace(snapshot.policy, index=0, closed=snapshot.policy.closed or added.closed)
    served = []
    if snapshot.container is not None and (bind := snapshot.container.inbound) is not None:
        destination = Destination(snapshot.service, TCP, redirected_to=bind.port, port=UNNAMED_PORT)
        policy = given
        if closed := _bypassed_restriction(config, added):
            policy = replace(policy, closed=closed)
            yield Part("other ports closed", _unsupported, (closed,))
        served.append((destination, policy))
        for each in _by_port(destination, policy):
            yield from authorization_parts(context, each, policy, roots)
        limit = public.max_connections if public else 0
        yield Part(OTHER_PORTS, _other_ports, (context, destination, bind, policy, added, limit))
    if public is not None:
        destination, policy = Destination(snapshot.service, public.protocol), given
        if added.http_only and public.protocol not in HTTP_PROTOCOLS:
            closed = "a required ext-authz HttpService cannot authorize TCP, so traffic is denied"
            policy = replace(policy, closed=closed)
            yield Part("http only", _unsupported, (closed,))
        elif public.protocol not in HTTP_PROTOCOLS and len(added.http) > len(added.network):
            note = "HTTP extensions have no effect on a TCP service"
            yield Part("http only", _unsupported, (note,))
        served.append((destination, policy))
        yield from authorization_parts(context, destination, policy, roots, added.http)
        permissive = snapshot.mutual_tls_mode == PERMISSIVE and not policy.closed
        yield Part("application", _application, (public, config, permissive))
        arguments = (context, destination, public, policy, config, added, permissive)
        yield Part("public", _public_listener, arguments)
    if served:
        yield revocation_part(context, served)


def _bypassed_restriction(config: Mapping[str, Any], added: Filters) -> str:
    """Why a container's other ports must deny every caller; empty if the intentions decide."""
    closed = "so the container's other ports are closed"
    if added.restricts_requests:
        return f"an extension that is required or authorizes needs HTTP, {closed}"
    if config.get("envoy_public_listener_json"):
        return f"envoy_public_listener_json may restrict access, {closed}"
    return ""


def _by_port(other_ports: Destination, policy: Policy) -> Iterator[Destination]:
    """``other_ports``, and a destination for each port that the label ``lictor.allow`` names.

    Each needs a filter chain, so that the handshake refuses a caller at the wrong port. An RBAC
    filter would decide at the caller's first byte, when the program may have sent a banner.
    """
    yield other_ports
    for port in policy.allow_list.named_ports if policy.allow_list else ():
        if port != other_ports.redirected_to:
            yield dataclasses.replace(other_ports, port=port)


def _other_ports(
    context: Context,
    destination: Destination,
    bind: Address,
    policy: Policy,
    added: Filters,
    max_connections: int,
) -> Built:
    """The kernel redirects only the calls to the container's own addresses and open ports."""
    timeout = {"connect_timeout": duration(PATIENT_TIMEOUT)}
    yield Definition(CLUSTER, original_destination(OTHER_PORTS) | timeout)
    # a connection that was not redirected has the listener's own port
    chains: list[JSON] = [{"filter_chain_match": {"destination_port": bind.port}}]
    for each in _by_port(destination, policy):
        chain = mesh_filter_chain(
            context, each, policy, name=OTHER_PORTS, cluster=OTHER_PORTS, added=added
        )
        _limit_connections(chain, max_connections)
        if policy.allow_list is not None:  # revocation knows no ports, so a new list must drain
            listed = version_of(str(policy.allow_list.ports_by_caller).encode())
            chain["name"] = f"{each.resource('chain')}.{listed}"
        at_port: JSON = {}
        if each.port != UNNAMED_PORT:
            at_port = chain["filter_chain_match"] = {"destination_port": each.port}
        # Envoy matches the port first and never goes back, so each port refuses loopback itself
        loopback = at_port | {"prefix_ranges": prefix_ranges(LOOPBACK)}
        chains += [{"filter_chain_match": loopback}, chain]
    config = listener(context, OTHER_PORTS, bind, chains, inbound=True)
    config["listener_filters"] = [RESTORE_DESTINATION]
    # the denied never reach the TCP proxy's log
    config["access_log"] += agent_logs(
        context.client, "inbound", TCP, destination.service, bind.port
    )
    closed: JSON = config | {"filter_chains": [{"filters": []}]}
    yield Definition(LISTENER, config, closed if added.required else None)


def _limit_connections(chain: JSON, max_connections: int) -> None:
    if max_connections:
        limit = extension(
            "envoy.filters.network.connection_limit",
            "filters.network.connection_limit.v3.ConnectionLimit",
            stat_prefix="inbound_connection_limit",
            max_connections=min(max_connections, MAX_UINT32),
        )
        chain["filters"].insert(0, limit)


def _unsupported(text: str) -> Built:
    yield Unsupported(text)


def _application(public: Public, config: Mapping[str, Any], permissive: bool) -> Built:  # noqa: FBT001
    cluster = static_cluster(
        LOCAL_APP, public.app, connect_timeout=public.connect_timeout, protocol=public.protocol
    )
    cluster["circuit_breakers"] = circuit_breakers()
    if given := config.get("envoy_local_cluster_json"):
        try:
            cluster = parse_json("envoy_local_cluster_json", given) | {"name": LOCAL_APP}
        except BadSetting as error:
            yield Unsupported(str(error))
    yield Definition(CLUSTER, cluster)
    action: JSON = {"cluster": LOCAL_APP, **NO_TIMEOUT, **upgrade_configs(public.upgrade_types)}
    if public.protocol != "grpc" or "local_request_timeout_ms" in config:
        action["retry_policy"] = {"per_try_timeout": duration(public.request_timeout)}
    if public.idle_timeout is not None:
        action["idle_timeout"] = duration(public.idle_timeout)
    routes = [each | {"route": action} for each in _rate_limited(public.rate_limits)]
    yield route_configuration(PUBLIC, [virtual_host(PUBLIC, routes)])
    if not permissive:  # for the plaintext connections that are still draining
        routes = [{"match": route_match(None), "direct_response": {"status": 403}}]
    yield route_configuration(PLAINTEXT, [virtual_host(PLAINTEXT, routes)])


def _rate_limited(limits: InstanceRateLimits) -> Iterator[JSON]:
    """A route without an action for each token bucket; the last matches every request."""
    for each in limits.routes:
        path = HTTPMatch(
            path_exact=each.path_exact, path_prefix=each.path_prefix, path_regex=each.path_regex
        )
        bucket = _bucket(each.requests_per_second, each.requests_max_burst)
        yield {"match": route_match(path), "typed_per_filter_config": bucket}
    bucket = _bucket(limits.requests_per_second, limits.requests_max_burst)
    yield {"match": route_match(None), "typed_per_filter_config": bucket}


def _bucket(rate: int, burst: int) -> JSON | None:
    if not rate:
        return None
    always = {"default_value": {"numerator": 100}}
    bucket = {
        "max_tokens": min(burst or rate, MAX_UINT32),
        "tokens_per_fill": min(rate, MAX_UINT32),
        "fill_interval": "1s",
    }
    limit = typed(
        RATE_LIMIT_MESSAGE,
        stat_prefix=PUBLIC,
        token_bucket=bucket,
        filter_enabled=always,
        filter_enforced=always,
        response_headers_to_add=[{"header": {"key": "x-envoy-ratelimited", "value": "true"}}],
    )
    return {RATE_LIMIT: limit}


def _public_listener(
    context: Context,
    destination: Destination,
    public: Public,
    policy: Policy,
    config: Mapping[str, Any],
    added: Filters,
    permissive: bool,  # noqa: FBT001 - a part's argument
) -> Built:
    def with_chain(chain: JSON) -> JSON:
        balance = config.get("balance_inbound_connections")
        return listener(context, PUBLIC, public.bind, [chain], inbound=True, balance=balance)

    limiter = extension(RATE_LIMIT, RATE_LIMIT_MESSAGE, stat_prefix=PUBLIC)
    chain = mesh_filter_chain(
        context,
        destination,
        policy,
        name=PUBLIC,
        cluster=LOCAL_APP,
        added=Filters(http=[*added.http, limiter], network=added.network),
    )
    if (
        public.protocol not in HTTP_PROTOCOLS
        and context.client.has_lictor_bootstrap
        and chain["filters"]
    ):
        chain["filters"].insert(0, REFUSE_WHILE_DOWN)
    _limit_connections(chain, public.max_connections)
    generated = with_chain(chain)
    if permissive:
        _admit_plaintext(
            generated, context, public, [plaintext_filter(policy.jwt_providers), limiter]
        )
    if public.protocol not in HTTP_PROTOCOLS:  # the denied never reach the TCP proxy's log
        generated["access_log"] += agent_logs(context.client, "inbound", "tcp", destination.service)
    closed = with_chain({"filters": []})  # Envoy closes such connections at once
    if not (given := config.get("envoy_public_listener_json")):
        yield Definition(LISTENER, generated, closed if added.required else None)
        return
    try:
        own = parse_json("envoy_public_listener_json", given) | {"name": generated["name"]}
        secure_listener(own, context, destination, policy, added)
    except BadSetting as error:  # it may have had filters that restrict access
        yield Unsupported(f"{error}; inbound traffic is denied")
        own = closed
    yield Definition(LISTENER, own, closed)


def _admit_plaintext(config: JSON, context: Context, public: Public, filters: list[JSON]) -> None:
    """Add the filter chains of permissive mode to the public listener ``config``."""
    forwarding = tcp_proxy(context, PLAINTEXT, LOCAL_APP)
    if public.protocol in HTTP_PROTOCOLS:  # which drops a forged identity header
        forwarding = http_connection_manager(
            context, PLAINTEXT, PLAINTEXT, protocol=public.protocol, filters=filters
        )
    inspector = extension(
        "envoy.filters.listener.tls_inspector", "filters.listener.tls_inspector.v3.TlsInspector"
    )
    matches: list[JSON] = [{"transport_protocol": "raw_buffer"}]
    if (port := public.app.port) not in {0, public.bind.port}:
        # redirected from the application's port: plaintext, in which the server may speak first
        matches.append({"destination_port": port})
        inspector["filter_disabled"] = {"destination_port_range": {"start": port, "end": port + 1}}
    config["listener_filters"] = [RESTORE_DESTINATION, inspector]
    config["filter_chains"] += [{"filter_chain_match": m, "filters": [forwarding]} for m in matches]
