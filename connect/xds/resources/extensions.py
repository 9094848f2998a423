"""``EnvoyExtensions``: ``builtin/lua`` and ``builtin/ext-authz``.

One that authorizes or is ``Required``, and cannot be built, closes the listeners it was meant for.
Source: the arguments are those in Consul's reference of the two extensions.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, Literal, TypeVar

import msgspec

from lictor.connect.discovery.config_entries import EnvoyExtension
from lictor.connect.discovery.envoy_operators import EXPRESSIONS, format_problems
from lictor.connect.discovery.extension_scope import (
    INBOUND,
    OUTBOUND,
    SIDECAR,
    directions,
    proxy_types,
    restricts,
)
from lictor.connect.discovery.header_variables import CONTROL
from lictor.connect.discovery.route_rules import TOKEN, fits_envoy
from lictor.connect.intentions.permissions import is_pattern
from lictor.connect.proxycfg.snapshot import Address
from lictor.connect.xds.resource import JSON
from lictor.registry.compat import durations

from .base import MAX_UINT32, BadSetting, duration, extension, regex
from .clusters import static_cluster

T = TypeVar("T")

DEFAULT_TIMEOUT: Final = "1s"
LOOPBACK: Final = {"localhost": "127.0.0.1", "127.0.0.1": "127.0.0.1", "[::1]": "::1"}
STATUSES: Final = frozenset(
    {100, *range(200, 209), 226, *range(300, 306), 307, 308, *range(400, 418), *range(421, 425)}
    | {426, 428, 429, 431, *range(500, 509), 510, 511}
)
"""Source: Envoy's ``StatusCode``."""
LISTS: Final = ("allowed", "initialmetadata", "headerstoadd", "dynamicmetadata", "metadatacontext")
"""Prefixes of the arguments that are lists; elsewhere a list is how HCL wraps a block."""


class _Arguments(
    msgspec.Struct,
    frozen=True,
    kw_only=True,
    forbid_unknown_fields=True,
    rename=lambda name: name.replace("_", ""),
):
    """Base class; keys are compared in lower case and without underscores."""


class LuaArguments(_Arguments, frozen=True):
    """The arguments of ``builtin/lua``."""

    script: str
    """Required. Lua source that defines ``envoy_on_request`` or ``envoy_on_response``."""
    listener: Literal["inbound", "outbound"]
    """Required. ``inbound`` for calls to the service, or ``outbound`` for its own calls."""
    proxy_type: str = ""
    """The kind of proxy that gets the filter, such as ``api-gateway``.
    Default: ``connect-proxy``.
    """


class _Service(_Arguments, frozen=True):
    name: str
    """Required. A service that is an upstream of the proxy."""
    namespace: Literal["", "default"] = ""
    """Only ``default`` is accepted."""
    partition: Literal["", "default"] = ""
    """Only ``default`` is accepted."""


class _Target(_Arguments, frozen=True):
    service: _Service | None = None
    """The authorization service in the mesh. Set this or ``Uri``."""
    uri: str = ""
    """Its ``host:port`` on the proxy's loopback interface."""
    timeout: str = ""
    """How long to wait for a decision. Default: ``1s``."""


class _Header(_Arguments, frozen=True):
    key: str
    """Required. The name of the header to add."""
    value: str = ""
    """The text to send in it."""


class _Matcher(_Arguments, frozen=True):
    exact: str = ""
    """Matches this whole header name. Set one of the five comparisons."""
    prefix: str = ""
    """Matches a name that starts with this."""
    suffix: str = ""
    """Matches a name that ends with this."""
    contains: str = ""
    """Matches a name that has this text anywhere."""
    safe_regex: str = ""
    """An RE2 expression that must match the whole name."""
    ignore_case: bool = False
    """Compare without regard to letter case, except for ``SafeRegex``."""


class _GRPCService(_Arguments, frozen=True):
    target: _Target
    """Required. Where the authorization service is."""
    authority: str = ""
    """The ``:authority`` header of the calls to it."""
    initial_metadata: tuple[_Header, ...] = ()
    """Headers to add to those calls."""


class _AuthorizationRequest(_Arguments, frozen=True):
    allowed_headers: tuple[_Matcher, ...] = ()
    """Which of the caller's headers the authorization service gets."""
    headers_to_add: tuple[_Header, ...] = ()
    """Further headers to send to it."""


class _AuthorizationResponse(_Arguments, frozen=True):
    allowed_upstream_headers: tuple[_Matcher, ...] = ()
    """Headers to set on an allowed request."""
    allowed_upstream_headers_to_append: tuple[_Matcher, ...] = ()
    """Headers to append to an allowed request."""
    allowed_client_headers: tuple[_Matcher, ...] = ()
    """Headers to return to a denied caller."""
    allowed_client_headers_on_success: tuple[_Matcher, ...] = ()
    """Headers to return to an allowed caller."""
    dynamic_metadata_from_headers: tuple[_Matcher, ...] = ()
    """Headers to keep as Envoy metadata, for later filters and logs."""


class _HTTPService(_Arguments, frozen=True):
    target: _Target
    """Required. Where the authorization service is."""
    path_prefix: str = ""
    """Text to put before the request's path."""
    authorization_request: _AuthorizationRequest = _AuthorizationRequest()
    """What is sent to the authorization service."""
    authorization_response: _AuthorizationResponse = _AuthorizationResponse()
    """Which headers of its response are passed on."""


class _Body(_Arguments, frozen=True):
    max_request_bytes: int
    """Required. How much of a body to buffer. A larger request gets 413."""
    allow_partial_message: bool = False
    """Send the start of a larger body, and do not reject the request."""
    pack_as_bytes: bool = False
    """Send the body to a gRPC service as bytes, and not as UTF-8 text."""


class _AuthzConfig(_Arguments, frozen=True):
    grpc_service: _GRPCService | None = None
    """A service with Envoy's gRPC authorization API. Set this or ``HTTPService``."""
    http_service: _HTTPService | None = None
    """A service that allows a request by answering 200. Not for ``tcp``."""
    bootstrap_metadata_labels_key: str = ""
    """A key of Envoy's node metadata whose labels are sent along."""
    clear_route_cache: bool = False
    """Choose the route again after the service has changed headers."""
    failure_mode_allow: bool = False
    """Allow traffic while the authorization service fails."""
    include_peer_certificate: bool = False
    """Send the caller's certificate along."""
    metadata_context_namespaces: tuple[str, ...] = ()
    """Namespaces of Envoy metadata to send along."""
    stat_prefix: str = ""
    """The prefix of the filter's statistics. Default: ``response``."""
    status_on_error: int = 403
    """The status that callers get while the authorization service fails."""
    with_request_body: _Body | None = None
    """Sends the request's body too."""


class _InsertOptions(_Arguments, frozen=True):
    location: str = ""
    filter_name: str = ""


class AuthzArguments(_Arguments, frozen=True):
    """The arguments of ``builtin/ext-authz``."""

    config: _AuthzConfig
    """Required. Whom to ask, and what to send."""
    listener_type: Literal["inbound", "outbound"] = "inbound"
    """``inbound`` for calls to the service, or ``outbound`` for its own calls."""
    proxy_type: str = ""
    """The kind of proxy that gets the filter, such as ``api-gateway``.
    Default: ``connect-proxy``.
    """
    insert_options: _InsertOptions | None = None
    """Ignored. The filter always follows the intentions."""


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
    arguments = _normalized(given.arguments or {})
    filters.required |= restricts(given)
    try:
        if len(proxy_types(given)) > 1:
            raise BadSetting("ProxyType does not name one kind of proxy")
        if given.consul_version or given.envoy_version:
            built.unsupported.append(f"extension {given.name}: version constraints are ignored")
        if given.name == "builtin/lua":
            if untrusted:
                raise BadSetting("a gateway runs only the scripts of proxy-defaults")
            source = {"inline_string": _parsed(arguments, LuaArguments).script}
            message = "filters.http.lua.v3.Lua"
            name = f"envoy.filters.http.lua.{len(filters.http)}"
            filters.http.append(extension(name, message, default_source_code=source))
        elif given.name == "builtin/ext-authz":
            authz = _parsed(arguments, AuthzArguments)
            if untrusted and authz.config.http_service is not None:
                raise BadSetting("a gateway calls only the HttpService of proxy-defaults")
            _add_authz(built, filters, authz, upstreams)
            filters.http_only |= given.required and authz.config.grpc_service is None
        else:
            raise BadSetting("only builtin/lua and builtin/ext-authz are supported")
    except BadSetting as error:
        text = f"extension {given.name}: {error}"
        if restricts(given):
            filters.closed = text = f"{text}; traffic is denied without it"
        built.unsupported.append(text)


def _normalized(value: Any, key: str = "") -> Any:
    if isinstance(value, dict):
        keys = {name: str(name).lower().replace("_", "") for name in value}
        return {keys[name]: _normalized(one, keys[name]) for name, one in value.items() if one}
    if not isinstance(value, list):
        return value
    items = [_normalized(each) for each in value]
    return items[0] if len(items) == 1 and not key.startswith(LISTS) else items


def _parsed(arguments: JSON, shape: type[T]) -> T:
    try:
        return msgspec.convert(arguments, shape, strict=False)
    except msgspec.ValidationError as error:
        raise BadSetting(f"invalid arguments: {error}") from error


def _add_authz(
    built: Extensions, filters: Filters, authz: AuthzArguments, upstreams: Mapping[str, str]
) -> None:
    config = authz.config
    grpc, http = config.grpc_service, config.http_service
    service = grpc or http
    if service is None or (grpc and http):
        raise BadSetting("exactly one of GrpcService and HttpService must be set")
    _check_limits(config)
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


def _check_limits(config: _AuthzConfig) -> None:
    """Raises BadSetting for a value with which Envoy would reject the whole listener."""
    if config.status_on_error not in STATUSES:
        raise BadSetting("StatusOnError is not an HTTP status that Envoy has")
    if (body := config.with_request_body) and not 0 < body.max_request_bytes <= MAX_UINT32:
        raise BadSetting(f"MaxRequestBytes must be between 1 and {MAX_UINT32}")
    authority = config.grpc_service.authority if config.grpc_service else ""
    if CONTROL.search(authority) or not fits_envoy("authority", authority):
        raise BadSetting("Authority is not a valid header value")


def _timeout(built: Extensions, target: _Target) -> str:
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
    built: Extensions, target: _Target, upstreams: Mapping[str, str], *, protocol: str
) -> str:
    if target.service is not None:
        if target.service.name not in upstreams:
            raise BadSetting(f"the target service {target.service.name} is not an upstream")
        return upstreams[target.service.name]
    host, _, port = target.uri.rpartition(":")
    if host not in LOOPBACK or not (port.isascii() and port.isdecimal() and len(port) < 6):
        raise BadSetting("Target needs a Service, or a URI of the form localhost:port")
    name = f"local_ext_authz_{protocol}_{port}"
    endpoint = Address(host=LOOPBACK[host], port=int(port))
    built.clusters.append(static_cluster(name, endpoint, protocol=protocol))
    return name


def _headers(headers: tuple[_Header, ...]) -> list[JSON]:
    """Raises BadSetting."""
    for each in headers:
        is_valid = TOKEN.fullmatch(each.key) and each.key.lower() != "host"
        if not is_valid or CONTROL.search(each.value) or not fits_envoy(each.key, each.value):
            raise BadSetting(f"the header {each.key[:100]!r} has an invalid name or value")
        for problem in format_problems(each.value, unchecked=EXPRESSIONS):
            raise BadSetting(f"the header {each.key}: {problem}")
    return [{"key": each.key, "value": each.value} for each in headers]


def _patterns(matchers: tuple[_Matcher, ...]) -> JSON | None:
    """Raises BadSetting."""
    for each in matchers:
        given = (each.exact, each.prefix, each.suffix, each.contains, each.safe_regex)
        if not any(given) or not is_pattern(each.safe_regex):
            raise BadSetting("a header matcher is empty, or its SafeRegex is invalid")
    patterns = [
        regex(each.safe_regex)
        if each.safe_regex
        else {name: value for name, value in msgspec.structs.asdict(each).items() if value}
        for each in matchers
    ]
    return {"patterns": patterns} if patterns else None
