"""The filter chains that terminate mutual TLS and enforce intentions, and their resources."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Final, cast

from msgspec.structs import replace

from lictor.connect.discovery.config_entries import RequestNormalization
from lictor.connect.intentions.allow_label import DECLARED_PORT
from lictor.connect.intentions.permissions import fields_of
from lictor.connect.proxy.policy.retries import UNREACHED
from lictor.connect.proxycfg.snapshot import Policy
from lictor.connect.xds.resource import EXTENSION, JSON, Built, Definition, Part, version_of
from lictor.connect.xds.versions import Feature

from . import jwt, normalization, rbac, revocation, tls
from .access_logs import agent_logs, http_logs, tcp_logs
from .base import HTTP2, HTTP_PROTOCOLS, BadSetting, with_newer_fields
from .context import Context
from .extensions import Filters
from .identities import ANY_DOMAIN
from .listeners import (
    CONNECTION_MANAGER,
    DEFAULT_SCHEME,
    MAX_FORWARDED_HEADERS,
    discovered_filter,
    http_connection_manager,
    tcp_proxy,
)

MAX_CONNECTION_AGE: Final = "60s"
"""Of inbound HTTP connections, since only a handshake finds that a caller's root is retired.

Envoy then sends GOAWAY, or ``Connection: close`` in the next response. Open streams go on.
"""
PINGS: Final[JSON] = {"connection_keepalive": {"interval": "2s", "timeout": "60s"}}
"""Makes an HTTP/2 caller send, which is when the connection of a denied one can be closed."""


@dataclass(frozen=True, slots=True)
class Destination:
    """A service whose intentions a filter chain enforces. A terminating gateway has several."""

    service: str
    protocol: str
    leaf: str = tls.LEAF
    """The name of the secret with its certificate."""
    redirected_to: int = 0
    """For the other ports of a container: the port of their listener."""
    port: int = DECLARED_PORT
    """The port that is called, as :mod:`lictor.connect.intentions.allow_label` numbers it."""

    @property
    def key(self) -> str:
        """The name of its revocation table, which all other ports of a container share."""
        return revocation.other_ports_key(self.service) if self.redirected_to else self.service

    def resource(self, what: str) -> str:
        """The name of one of its authorization resources."""
        name = f"lictor.{what}.{self.key}"
        return f"{name}:{self.port}" if self.port > 0 else name


@dataclass(frozen=True, slots=True)
class _Authorization:
    """The inputs of a destination's authorization resources."""

    context: Context
    destination: Destination
    policy: Policy
    overrides: frozenset[str]
    """The override headers to drop for every caller."""

    def decisions(self) -> rbac.Decisions:
        return rbac.Decisions.of(self.policy, self.destination.service, self.destination.port)


def authorization_parts(
    context: Context,
    destination: Destination,
    policy: Policy,
    roots_pem: tuple[str, ...],
    added: Iterable[JSON] = (),
) -> Iterator[Part]:
    """The parts that change with the intentions; :func:`mesh_filter_chain` refers to them.

    ``added`` are the HTTP filters of the extensions.
    """
    given = _Authorization(context, destination, policy, normalization.overrides_for(added))
    yield Part(destination.resource("peers"), _allowed_peers, (given, roots_pem))
    yield Part(destination.resource("filters"), _http_filters, (given,), _transitional_filters)
    if context.client.has_lictor_bootstrap:
        yield Part(destination.resource("connections"), _connection_filter, (given,))


def policies_in(parts: Iterable[Part]) -> Iterator[tuple[Context, str, Policy]]:
    """Each service whose :func:`authorization_parts` are among ``parts``, with its policy."""
    for part in parts:
        if part.build is _http_filters:
            given = cast("_Authorization", part.arguments[0])
            yield given.context, given.destination.service, given.policy


def revocation_part(context: Context, served: Iterable[tuple[Destination, Policy]]) -> Part:
    """The one part of a proxy that closes the connections of denied callers."""
    tables = tuple(_table(context, *each) for each in served)
    return Part("revocation", revocation.runtime, (tables,))


def _table(context: Context, destination: Destination, policy: Policy) -> revocation.Table:
    if destination.redirected_to:
        decisions = rbac.Decisions.at_any_port(policy, destination.service)
    else:
        decisions = rbac.Decisions.of(policy, destination.service)
    is_http = destination.protocol in HTTP_PROTOCOLS
    return revocation.Table.of(decisions, destination.key, context.client, is_http=is_http)


def _connection_filter(given: _Authorization) -> Built:
    if given.destination.protocol not in HTTP_PROTOCOLS:
        name = {"name": given.destination.resource("connections")}
        current, closed = (
            _network_rbac(given.context, given.destination, policy) | name
            for policy in (given.policy, replace(given.policy, closed="rejected"))
        )
        yield Definition(EXTENSION, current, fallback=closed)


def _allowed_peers(given: _Authorization, roots_pem: tuple[str, ...]) -> Built:
    peers = rbac.allowed_peers(given.decisions(), given.context.trust_domains)
    yield tls.peers_secret(given.destination.resource("peers"), roots_pem, peers)
    members = [{"prefix": f"spiffe://{domain}/"} for domain in given.context.trust_domains]
    yield tls.peers_secret(given.destination.resource("members"), roots_pem, members)


def _http_filters(given: _Authorization) -> Built:
    decisions, name = given.decisions(), given.destination.resource("rbac")
    yield from _filters_before_rbac(given, decisions)
    # a connection that began in a former trust domain may outlast it, and still carry requests
    domains = (
        ANY_DOMAIN if len(given.context.connection_domains) > 1 else given.context.trust_domains
    )
    deciding = rbac.http_filter(name, decisions, domains)
    yield Definition(EXTENSION, deciding, fallback=rbac.deny_requests(name))


def _transitional_filters(old: _Authorization, new: _Authorization) -> Built:
    """Filters that verify the tokens and validate the requests for either RBAC filter."""
    return _filters_before_rbac(new, old.decisions().merged(new.decisions()))


def _filters_before_rbac(given: _Authorization, decisions: rbac.Decisions) -> Built:
    name, mesh = given.destination.resource, given.context.mesh
    settings = mesh.http.incoming.request_normalization or RequestNormalization()
    normalizing = normalization.inbound_filter(
        name("normalization"), decisions, settings, given.overrides
    )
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
    if policy.is_revoked:  # its token can report no connection, so only a drain ends them
        return {"filters": []}
    protocol, mesh = destination.protocol, context.mesh.http
    reported = agent_logs(
        context.client, "inbound", protocol, destination.service, destination.redirected_to
    )
    revokes = context.client.reports_traffic
    closing = revocation.network_filters(_table(context, destination, policy)) if revokes else []
    if context.client.has_lictor_bootstrap:
        closing.append(revocation.LEASE_FILTER)
    probe = revocation.PROBE if revokes else ""
    if protocol not in HTTP_PROTOCOLS:
        proxy = tcp_proxy(
            context,
            name,
            cluster,
            # RBAC decides at the first byte, by which time a banner could have been sent
            upstream_connect_mode="ON_DOWNSTREAM_TLS_HANDSHAKE",
            max_early_data_bytes=64 << 10,
            **tcp_logs(context.access_logs, reported, probe=probe),
            **members,
        )
        if context.client.is_standalone:
            closing.append(revocation.protocol_filter(destination.key))
            if context.client.version >= Feature.TCP_DRAIN_CLOSE:
                proxy = with_newer_fields(proxy, check_drain_close=True)
        deciding = _network_rbac(context, destination, policy)
        if revokes:
            deciding = discovered_filter(destination.resource("connections"), rbac.NETWORK_MESSAGE)
        filters = [*closing, deciding, *added.network, proxy]
        return {"filters": filters, "transport_socket": _socket(context, destination, protocol)}
    settings = mesh.incoming.request_normalization or RequestNormalization()
    manager = http_connection_manager(
        context,
        name,
        name,
        protocol=protocol,
        filters=[*_http_authorization(destination), *added.http],
        reads_route=bool(reported),
        **http_logs(context.access_logs, reported, probe=probe),
        forward_client_cert_details=(
            "SANITIZE" if mesh.sanitize_x_forwarded_client_cert else "SANITIZE_SET"
        ),
        set_current_client_cert_details={"uri": True},
        local_reply_config=_mark_unreached() if context.client.has_lictor_bootstrap else None,
        early_header_mutation_extensions=[DEFAULT_SCHEME],
        merge_slashes=settings.merge_slashes,
        path_with_escaped_slashes_action=settings.path_with_escaped_slashes_action or None,
        common_http_protocol_options={
            "headers_with_underscores_action": settings.headers_with_underscores_action or None,
            "max_headers_count": MAX_FORWARDED_HEADERS,
            "max_connection_duration": MAX_CONNECTION_AGE,
        },
        http2_protocol_options=PINGS if context.client.is_standalone and protocol in HTTP2 else {},
        http1_safe_max_connection_duration=True,
        **members,
    )
    socket = _socket(context, destination, protocol)
    if not revokes:
        closing = _draining_filters(context, destination, policy)
    return {"filters": [*closing, manager], "transport_socket": socket}


def _mark_unreached() -> JSON:
    """Marks Envoy's own reply to a request for which it could not connect to the application."""
    name, value = UNREACHED
    mapper = {
        "filter": {"response_flag_filter": {"flags": ["UF"]}},
        "headers_to_add": [{"header": {"key": name, "value": value}}],
    }
    return {"mappers": [mapper]}


def _draining_filters(context: Context, destination: Destination, policy: Policy) -> list[JSON]:
    """For a chain whose streams the agent cannot see: it changes with the denied, and so drains."""
    if not context.client.has_lictor_bootstrap:
        return []
    table = _table(context, destination, policy)
    scopes = (table.endings, sorted(table.exceptions)) if table.endings else ""
    denied = version_of(f"{table.boundaries()}{scopes}".encode())
    return [revocation.LEASE_FILTER | {"name": f"lictor.lease.{denied}"}]


def _socket(context: Context, destination: Destination, protocol: str) -> JSON:
    """A denied HTTP client gets a 403; a denied TCP client fails the handshake."""
    peers = destination.resource("members" if protocol in HTTP_PROTOCOLS else "peers")
    return tls.downstream_socket(context, protocol=protocol, peers=peers, leaf=destination.leaf)


def _network_rbac(context: Context, destination: Destination, policy: Policy) -> JSON:
    """If it is in the listener itself, a change drains all connections."""
    return rbac.network_filter(
        rbac.Decisions.of(policy, destination.service, destination.port), context.trust_domains
    )


def _http_authorization(destination: Destination) -> list[JSON]:
    return [
        discovered_filter(destination.resource("normalization"), normalization.MESSAGE),
        discovered_filter(destination.resource("jwt"), jwt.MESSAGE),
        discovered_filter(destination.resource("rbac"), "filters.http.rbac.v3.RBAC"),
    ]


def secure_listener(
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
            draining = _draining_filters(context, destination, policy)
            chain["filters"] = [*draining, *chain["filters"]]
            chain.pop("transportSocket", None)
            chain["transport_socket"] = _socket(context, destination, protocol)
    except (AttributeError, TypeError) as error:
        raise BadSetting("envoy_public_listener_json is not a listener") from error


def _take(message: JSON, name: str, alias: str) -> Any:
    """The member ``name``, after renaming its other JSON spelling, so that there is only one."""
    if alias in message:
        message[name] = message.pop(alias)
    return message.get(name)
