"""``EnvoyExtensions``: ``builtin/lua`` and ``builtin/ext-authz``.

One that authorizes or is ``Required``, and cannot be built, closes the listeners it was meant for.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec

from lictor.connect.discovery.config_entries import EnvoyExtension
from lictor.connect.discovery.extension_arguments import (
    LOOPBACK,
    AuthzArguments,
    AuthzHeader,
    AuthzMatcher,
    AuthzTarget,
    BadExtension,
    LuaArguments,
    arguments_of,
)
from lictor.connect.discovery.extension_scope import (
    INBOUND,
    OUTBOUND,
    SIDECAR,
    directions,
    proxy_types,
    restricts,
)
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.xds.resource import JSON
from lictor.registry.compat import durations

from .base import BadSetting, duration, extension, regex
from .clusters import static_cluster

DEFAULT_TIMEOUT: Final = "1s"


@dataclass(slots=True)
class Filters:
    """What the extensions add to the listeners of one direction."""

    http: list[JSON] = field(default_factory=list)
    network: list[JSON] = field(default_factory=list)
    """For TCP listeners."""
    required: bool = False
    """Whether a listener must rather close than serve without them."""
    http_only: bool = False
    """Whether a required authorization cannot be had on a TCP listener."""
    restricts_requests: bool = False
    """Whether one that authorizes or is required has no filter for TCP."""
    closed: str = ""
    """Why the listeners must deny everything."""


@dataclass(slots=True)
class Extensions:
    """The result of all extensions of a proxy."""

    inbound: Filters = field(default_factory=Filters)
    outbound: Filters = field(default_factory=Filters)
    clusters: list[JSON] = field(default_factory=list)
    unsupported: list[str] = field(default_factory=list)


def build(
    extensions: Iterable[EnvoyExtension], kind: str, upstreams: Mapping[str, str]
) -> Extensions:
    """Build those for a proxy of ``kind``. ``upstreams`` has the cluster of each upstream."""
    built = Extensions()
    for each in extensions:
        for direction, filters in ((INBOUND, built.inbound), (OUTBOUND, built.outbound)):
            if kind in proxy_types(each) and direction in directions(each):
                _add(built, filters, each, upstreams)
    built.unsupported = list(dict.fromkeys(built.unsupported))
    return built


def build_linked(
    central: Sequence[EnvoyExtension], own: Sequence[EnvoyExtension], kind: str
) -> Extensions:
    """Build those for a service behind a terminating gateway, which stands in for its sidecar.

    ``central`` are in the proxy defaults, and ``own`` in the service's. A sidecar's inbound
    restrictions apply, unless the same entry has that extension for the gateway's ``kind``.
    """
    built = Extensions()
    for given, is_own in ((central, False), (own, True)):
        inbound = [each for each in given if INBOUND in directions(each)]
        for_gateway = [each for each in inbound if kind in proxy_types(each)]
        replaced = {each.name for each in for_gateway if proxy_types(each) == {kind}}
        guards = [
            each
            for each in inbound
            if SIDECAR in proxy_types(each) and restricts(each) and each.name not in replaced
        ]
        # the gateway has the central ones for its kind already
        for each in (*guards, *(for_gateway if is_own else ())):
            _add(built, built.inbound, each, {}, untrusted=is_own)
    return built


def _add(
    built: Extensions,
    filters: Filters,
    given: EnvoyExtension,
    upstreams: Mapping[str, str],
    *,
    untrusted: bool = False,
) -> None:
    """Add one extension to ``filters``, which are a part of ``built``.

    An ``untrusted`` one is a service's on a shared proxy. It may not run code there, or send
    requests of its choice to that host's loopback ports, such as Envoy's admin API.
    """
    filters.required |= restricts(given)
    for_tcp = len(filters.network)
    try:
        if given.consul_version or given.envoy_version:
            built.unsupported.append(f"extension {given.name}: version constraints are ignored")
        arguments = arguments_of(given)
        if isinstance(arguments, LuaArguments):
            if untrusted:
                raise BadSetting("a gateway runs only the scripts of proxy-defaults")
            source = {"inline_string": arguments.script}
            message = "filters.http.lua.v3.Lua"
            name = f"envoy.filters.http.lua.{len(filters.http)}"
            filters.http.append(extension(name, message, default_source_code=source))
        else:
            if untrusted and arguments.config.http_service is not None:
                raise BadSetting("a gateway calls only the HttpService of proxy-defaults")
            _add_authz(built, filters, arguments, upstreams)
            filters.http_only |= given.required and arguments.config.grpc_service is None
        filters.restricts_requests |= restricts(given) and len(filters.network) == for_tcp
    except (BadExtension, BadSetting) as error:
        text = f"extension {given.name}: {error}"
        if restricts(given):
            filters.closed = text = f"{text}; traffic is denied without it"
        built.unsupported.append(text)


def _add_authz(
    built: Extensions, filters: Filters, authz: AuthzArguments, upstreams: Mapping[str, str]
) -> None:
    config = authz.config
    grpc, http = config.grpc_service, config.http_service
    service = grpc or http
    assert service is not None, "the arguments are validated"
    cluster = _cluster(built, service.target, upstreams, protocol="grpc" if grpc else "http")
    timeout = _timeout(built, service.target)
    if authz.insert_options is not None:
        built.unsupported.append("extension builtin/ext-authz: it always follows the intentions")
    shared: JSON = {
        "stat_prefix": config.stat_prefix or "response",
        "transport_api_version": "V3",
        "failure_mode_allow": config.failure_mode_allow,
        "include_peer_certificate": config.include_peer_certificate,
        "bootstrap_metadata_labels_key": config.bootstrap_metadata_labels_key,
    }
    if grpc is not None:
        shared["grpc_service"] = {
            "envoy_grpc": {"cluster_name": cluster, "authority": grpc.authority},
            "timeout": timeout,
            "initial_metadata": _headers(grpc.initial_metadata),
        }
        message = "filters.network.ext_authz.v3.ExtAuthz"
        filters.network.append(extension("envoy.filters.network.ext_authz", message, **shared))
    own: JSON = {
        "clear_route_cache": config.clear_route_cache,
        "metadata_context_namespaces": list(config.metadata_context_namespaces),
        "status_on_error": {"code": config.status_on_error},
        "with_request_body": config.with_request_body
        and msgspec.structs.asdict(config.with_request_body),
    }
    if http is not None:
        request, response = http.authorization_request, http.authorization_response
        own["allowed_headers"] = _patterns(request.allowed_headers)
        own["http_service"] = {
            "server_uri": {"uri": "http://ext-authz", "cluster": cluster, "timeout": timeout},
            "path_prefix": http.path_prefix,
            "authorization_request": {"headers_to_add": _headers(request.headers_to_add)},
            "authorization_response": {
                name: _patterns(each) for name, each in msgspec.structs.asdict(response).items()
            },
        }
    name = f"envoy.filters.http.ext_authz.{len(filters.http)}"
    filters.http.append(extension(name, "filters.http.ext_authz.v3.ExtAuthz", **shared, **own))


def _timeout(built: Extensions, target: AuthzTarget) -> str:
    """Raises BadSetting."""
    try:
        seconds = durations.parse(target.timeout or DEFAULT_TIMEOUT)
    except durations.InvalidDuration:
        built.unsupported.append(
            f"extension builtin/ext-authz: Timeout is not a duration, so {DEFAULT_TIMEOUT} applies"
        )
        return DEFAULT_TIMEOUT
    if seconds < 0:
        raise BadSetting("Timeout must not be negative")
    return duration(seconds)


def _cluster(
    built: Extensions, target: AuthzTarget, upstreams: Mapping[str, str], *, protocol: str
) -> str:
    if target.service is not None:
        if target.service.name not in upstreams:
            raise BadSetting(f"the target service {target.service.name} is not an upstream")
        return upstreams[target.service.name]
    host, _, port = target.uri.rpartition(":")
    name = f"local_ext_authz_{protocol}_{port}"
    endpoint = Address(host=LOOPBACK[host], port=int(port))
    built.clusters.append(static_cluster(name, endpoint, protocol=protocol))
    return name


def _headers(headers: tuple[AuthzHeader, ...]) -> list[JSON]:
    return [{"key": each.key, "value": each.value} for each in headers]


def _patterns(matchers: tuple[AuthzMatcher, ...]) -> JSON | None:
    patterns = [
        regex(each.safe_regex)
        if each.safe_regex
        else {name: value for name, value in msgspec.structs.asdict(each).items() if value}
        for each in matchers
    ]
    return {"patterns": patterns} if patterns else None
