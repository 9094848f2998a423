"""The inbound side of a sidecar: mutual TLS and intentions in front of the application."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import InstanceRateLimits, RequestNormalization
from lictor.connect.discovery.traffic_entries import HTTPMatch
from lictor.connect.intentions.permissions import fields_of
from lictor.connect.proxycfg.snapshot import PERMISSIVE, Policy, Public, Snapshot
from lictor.connect.xds.resource import (
    CLUSTER,
    EXTENSION,
    JSON,
    LISTENER,
    Built,
    Definition,
    Part,
    Unsupported,
)

from . import jwt, normalization, rbac, tls
from .access_logs import agent_logs, operator_logs, tcp_logs
from .base import HTTP_PROTOCOLS, MAX_UINT32, BadSetting, duration, extension, parse_json, typed
from .clusters import circuit_breakers, static_cluster
from .context import Context
from .extensions import Filters
from .listeners import (
    CONNECTION_MANAGER,
    discovered_filter,
    http_connection_manager,
    listener,
    tcp_proxy,
)
from .routes import NO_TIMEOUT, route_configuration, route_match, virtual_host
from .transparent import RESTORE_DESTINATION

PUBLIC: Final = "public_listener"
PLAINTEXT: Final = "permissive_public_listener"
LOCAL_APP: Final = "local_app"
RATE_LIMIT: Final = "envoy.filters.http.local_ratelimit"
RATE_LIMIT_MESSAGE: Final = "filters.http.local_ratelimit.v3.LocalRateLimit"


@dataclass(frozen=True, slots=True)
class Destination:
    """A service whose intentions a filter chain enforces. A terminating gateway has several."""

    service: str
    protocol: str
    leaf: str = tls.LEAF
    """The name of the secret with its certificate."""

    def resource(self, what: str) -> str:
        """The name of one of its authorization resources."""
        return f"lictor.{what}.{self.service}"


@dataclass(frozen=True, slots=True)
class _Authorization:
    """The inputs of a destination's authorization resources."""

    context: Context
    destination: Destination
    policy: Policy

    def decisions(self) -> rbac.Decisions:
        return rbac.Decisions.of(self.policy, self.destination.service)


def authorization(
    context: Context, destination: Destination, policy: Policy, roots_pem: tuple[str, ...]
) -> Iterator[Part]:
    """The parts that change with the intentions; :func:`mesh_filter_chain` refers to them."""
    given = _Authorization(context, destination, policy)
    yield Part(destination.resource("peers"), _allowed_peers, (given, roots_pem))
    yield Part(destination.resource("filters"), _http_filters, (given,), _transitional_filters)


def _allowed_peers(given: _Authorization, roots_pem: tuple[str, ...]) -> Built:
    peers = rbac.allowed_peers(given.decisions(), given.context.trust_domain)
    yield tls.peers_secret(given.destination.resource("peers"), roots_pem, peers)


def _http_filters(given: _Authorization) -> Built:
    decisions, name = given.decisions(), given.destination.resource("rbac")
    yield from _filters_before_rbac(given, decisions)
    deciding = rbac.http_filter(name, decisions, given.context.trust_domain)
    yield Definition(EXTENSION, deciding, fallback=rbac.deny_requests(name))


def _transitional_filters(old: _Authorization, new: _Authorization) -> Built:
    """Filters that verify the tokens and validate the requests for either RBAC filter."""
    return _filters_before_rbac(new, old.decisions().merged(new.decisions()))


def _filters_before_rbac(given: _Authorization, decisions: rbac.Decisions) -> Built:
    name, mesh = given.destination.resource, given.context.mesh
    settings = mesh.http.incoming.request_normalization or RequestNormalization()
    normalizing = normalization.inbound_filter(name("normalization"), decisions, settings)
    yield Definition(EXTENSION, normalizing)
    inspected = fields_of(decisions.permissions).values()
    yield from jwt.resources(name("jwt"), decisions.providers, inspected)


def mesh_filter_chain(
    context: Context,
    destination: Destination,
    policy: Policy,
    *,
    name: str,
    cluster: str,
    added: Filters,
    **members: Any,
) -> JSON:
    """A filter chain that terminates mutual TLS and enforces the intentions.

    HTTP goes to the RDS resource ``name``, and TCP to ``cluster``. ``members`` are further settings
    of the HTTP connection manager or the TCP proxy.
    """
    protocol, mesh = destination.protocol, context.mesh.http
    reported = agent_logs(context.client, "inbound", protocol, destination.service)
    if protocol not in HTTP_PROTOCOLS:
        proxy = tcp_proxy(
            context,
            name,
            cluster,
            # RBAC decides at the first byte, by which time a banner could have been sent
            upstream_connect_mode="ON_DOWNSTREAM_TLS_HANDSHAKE",
            max_early_data_bytes=64 << 10,
            **tcp_logs(context.access_logs, reported),
            **members,
        )
        filters = [_network_rbac(context, destination, policy), *added.network, proxy]
        return {"filters": filters, "transport_socket": _socket(context, destination, protocol)}
    settings = mesh.incoming.request_normalization or RequestNormalization()
    manager = http_connection_manager(
        context,
        name,
        name,
        protocol=protocol,
        filters=[*_http_authorization(destination), *added.http],
        access_log=[*operator_logs(context.access_logs), *reported],
        forward_client_cert_details=(
            "SANITIZE" if mesh.sanitize_x_forwarded_client_cert else "SANITIZE_SET"
        ),
        set_current_client_cert_details={"uri": True},
        merge_slashes=settings.merge_slashes,
        path_with_escaped_slashes_action=settings.path_with_escaped_slashes_action or None,
        common_http_protocol_options={
            "headers_with_underscores_action": settings.headers_with_underscores_action or None
        },
        **members,
    )
    return {"filters": [manager], "transport_socket": _socket(context, destination, protocol)}


def _socket(context: Context, destination: Destination, protocol: str) -> JSON:
    """A denied HTTP client gets a 403; a denied TCP client fails the handshake."""
    peers = "" if protocol in HTTP_PROTOCOLS else destination.resource("peers")
    return tls.downstream_socket(context, protocol=protocol, peers=peers, leaf=destination.leaf)


def _network_rbac(context: Context, destination: Destination, policy: Policy) -> JSON:
    """In the listener itself: a change then drains the connections that were allowed before."""
    return rbac.network_filter(rbac.Decisions.of(policy, destination.service), context.trust_domain)


def _http_authorization(destination: Destination) -> list[JSON]:
    return [
        discovered_filter(destination.resource("normalization"), normalization.MESSAGE),
        discovered_filter(destination.resource("jwt"), jwt.MESSAGE),
        discovered_filter(destination.resource("rbac"), "filters.http.rbac.v3.RBAC"),
    ]


# -- the public listener ---------------------------------------------------------------------------


def parts(context: Context, snapshot: Snapshot, public: Public, added: Filters) -> Iterator[Part]:
    """The parts of the public listener and the application behind it."""
    destination, config = Destination(snapshot.service, public.protocol), snapshot.config
    policy = replace(snapshot.policy, index=0, closed=snapshot.policy.closed or added.closed)
    if added.http_only and public.protocol not in HTTP_PROTOCOLS:
        closed = "a required ext-authz HttpService cannot authorize TCP, so traffic is denied"
        policy = replace(policy, closed=closed)
        yield Part("http only", _unsupported, (closed,))
    elif public.protocol not in HTTP_PROTOCOLS and len(added.http) > len(added.network):
        yield Part("http only", _unsupported, ("HTTP extensions have no effect on a TCP service",))
    yield from authorization(context, destination, policy, snapshot.roots_pem)
    permissive = snapshot.mutual_tls_mode == PERMISSIVE and not policy.closed
    yield Part("application", _application, (public, config, permissive))
    arguments = (context, destination, public, policy, config, added, permissive)
    yield Part("public", _public_listener, arguments)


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
    action: JSON = {"cluster": LOCAL_APP, **NO_TIMEOUT}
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
    if public.max_connections:
        limit = extension(
            "envoy.filters.network.connection_limit",
            "filters.network.connection_limit.v3.ConnectionLimit",
            stat_prefix="inbound_connection_limit",
            max_connections=min(public.max_connections, MAX_UINT32),
        )
        chain["filters"].insert(0, limit)
    generated = with_chain(chain)
    if permissive:
        _admit_plaintext(generated, context, public, limiter)
    if public.protocol not in HTTP_PROTOCOLS:  # the denied never reach the TCP proxy's log
        generated["access_log"] += agent_logs(context.client, "inbound", "tcp", destination.service)
    closed = with_chain({"filters": []})  # Envoy closes such connections at once
    if not (given := config.get("envoy_public_listener_json")):
        yield Definition(LISTENER, generated, closed if added.required else None)
        return
    try:
        own = parse_json("envoy_public_listener_json", given) | {"name": generated["name"]}
        _secure(own, context, destination, policy, added)
    except BadSetting as error:  # it may have had filters that restrict access
        yield Unsupported(f"{error}; inbound traffic is denied")
        own = closed
    yield Definition(LISTENER, own, closed)


def _admit_plaintext(config: JSON, context: Context, public: Public, limiter: JSON) -> None:
    """Add the filter chains of permissive mode to the public listener ``config``."""
    forwarding = tcp_proxy(context, PLAINTEXT, LOCAL_APP)
    if public.protocol in HTTP_PROTOCOLS:  # which drops a forged identity header
        forwarding = http_connection_manager(
            context, PLAINTEXT, PLAINTEXT, protocol=public.protocol, filters=[limiter]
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


def _secure(
    own: JSON, context: Context, destination: Destination, policy: Policy, added: Filters
) -> None:
    """Put mutual TLS and the intentions into each chain of an operator's listener."""
    try:
        chains = _take(own, "filter_chains", "filterChains") or []
        default = _take(own, "default_filter_chain", "defaultFilterChain")
        for chain in (*chains, *([default] if default else ())):
            protocol = "tcp"
            for each in chain.get("filters") or ():
                manager = _take(each, "typed_config", "typedConfig") or {}
                if str(manager.get("@type")).endswith(CONNECTION_MANAGER):
                    protocol = destination.protocol
                    protocol = protocol if protocol in HTTP_PROTOCOLS else "http"
                    theirs = _take(manager, "http_filters", "httpFilters") or []
                    ours = [*_http_authorization(destination), *added.http]
                    manager["http_filters"] = [*ours, *theirs]
            if protocol == "tcp":
                ours = [_network_rbac(context, destination, policy), *added.network]
                chain["filters"] = [*ours, *(chain.get("filters") or ())]
            chain.pop("transportSocket", None)
            chain["transport_socket"] = _socket(context, destination, protocol)
    except (AttributeError, TypeError) as error:
        raise BadSetting("envoy_public_listener_json is not a listener") from error


def _take(message: JSON, name: str, alias: str) -> Any:
    """The member ``name``, after renaming its other JSON spelling, so that there is only one."""
    if alias in message:
        message[name] = message.pop(alias)
    return message.get(name)
