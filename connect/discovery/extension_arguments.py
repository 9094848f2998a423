"""The arguments of ``builtin/lua`` and ``builtin/ext-authz``, and their validation. Pure.

Source: the arguments are those in Consul's reference of the two extensions.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from typing import Any, Final, Literal, get_origin

import msgspec

from lictor.connect.errors import ConnectError
from lictor.connect.intentions.jwt_rules import MAX_UINT32
from lictor.connect.intentions.permissions import is_pattern

from .config_entries import EnvoyExtension, ProxyDefaults, ServiceDefaults
from .envoy_operators import EXPRESSIONS, format_problems
from .extension_scope import (
    SUPPORTED,
    proxy_types,
    restricts,
)
from .header_variables import CONTROL
from .route_rules import TOKEN, fits_envoy

LOOPBACK: Final = {"localhost": "127.0.0.1", "127.0.0.1": "127.0.0.1", "[::1]": "::1"}
STATUSES: Final = frozenset(
    {100, *range(200, 209), 226, *range(300, 306), 307, 308, *range(400, 418), *range(421, 425)}
    | {426, 428, 429, 431, *range(500, 509), 510, 511}
)
"""Source: Envoy's ``StatusCode``."""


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


class AuthzTarget(_Arguments, frozen=True):
    """Where the authorization service is, and how long it may take."""

    service: _Service | None = None
    """The authorization service in the mesh. Set this or ``Uri``."""
    uri: str = ""
    """Its ``host:port`` on the proxy's loopback interface."""
    timeout: str = ""
    """How long to wait for a decision. Default: ``1s``."""


class AuthzHeader(_Arguments, frozen=True):
    """A header to send to the authorization service."""

    key: str
    """Required. The name of the header to add."""
    value: str = ""
    """The text to send in it."""


class AuthzMatcher(_Arguments, frozen=True):
    """A condition on the name of a header."""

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
    target: AuthzTarget
    """Required. Where the authorization service is."""
    authority: str = ""
    """The ``:authority`` header of the calls to it."""
    initial_metadata: tuple[AuthzHeader, ...] = ()
    """Headers to add to those calls."""


class _AuthorizationRequest(_Arguments, frozen=True):
    allowed_headers: tuple[AuthzMatcher, ...] = ()
    """Which of the caller's headers the authorization service gets."""
    headers_to_add: tuple[AuthzHeader, ...] = ()
    """Further headers to send to it."""


class _AuthorizationResponse(_Arguments, frozen=True):
    allowed_upstream_headers: tuple[AuthzMatcher, ...] = ()
    """Headers to set on an allowed request."""
    allowed_upstream_headers_to_append: tuple[AuthzMatcher, ...] = ()
    """Headers to append to an allowed request."""
    allowed_client_headers: tuple[AuthzMatcher, ...] = ()
    """Headers to return to a denied caller."""
    allowed_client_headers_on_success: tuple[AuthzMatcher, ...] = ()
    """Headers to return to an allowed caller."""
    dynamic_metadata_from_headers: tuple[AuthzMatcher, ...] = ()
    """Headers to keep as Envoy metadata, for later filters and logs."""


class _HTTPService(_Arguments, frozen=True):
    target: AuthzTarget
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


class BadExtension(ValueError, ConnectError):
    """No proxy can run an extension as it is written."""


def arguments_of(extension: EnvoyExtension) -> LuaArguments | AuthzArguments:
    """The validated arguments of ``extension``. Raises BadExtension."""
    if len(proxy_types(extension)) > 1:
        raise BadExtension("ProxyType does not name one kind of proxy")
    if extension.name not in SUPPORTED:
        raise BadExtension("only builtin/lua and builtin/ext-authz are supported")
    arguments = _normalized(extension.arguments or {})
    if extension.name == "builtin/lua":
        return _parsed(arguments, LuaArguments)
    authz = _parsed(arguments, AuthzArguments)
    _check_service(authz.config)
    _check_limits(authz.config)
    return authz


def argument_problems(entry: object, *, restricting: bool) -> Iterator[str]:
    """The errors in a config entry's supported extensions that restrict access, or in the rest."""
    if not isinstance(entry, ServiceDefaults | ProxyDefaults):
        return
    for at, each in enumerate(entry.envoy_extensions):
        if each.name in SUPPORTED and restricts(each) == restricting:
            try:
                arguments_of(each)
            except BadExtension as error:
                yield f"EnvoyExtensions[{at}] ({each.name}): {error}"


def _normalized(value: Any, key: str = "") -> Any:
    if isinstance(value, dict):
        keys = {name: str(name).lower().replace("_", "") for name in value}
        return {keys[name]: _normalized(one, keys[name]) for name, one in value.items() if one}
    if not isinstance(value, list):
        return value
    items = [_normalized(each) for each in value]
    return items[0] if len(items) == 1 and key not in _lists() else items


@cache
def _lists() -> frozenset[str]:
    """The arguments that are lists; elsewhere a list is how HCL wraps a block."""
    fields = (each for cls in _Arguments.__subclasses__() for each in msgspec.structs.fields(cls))
    return frozenset(each.encode_name for each in fields if get_origin(each.type) is tuple)


def _parsed[T](arguments: dict[str, Any], shape: type[T]) -> T:
    try:
        return msgspec.convert(arguments, shape, strict=False)
    except msgspec.ValidationError as error:
        raise BadExtension(f"invalid arguments: {error}") from error


def _check_limits(config: _AuthzConfig) -> None:
    """Raises BadExtension for a value with which Envoy would reject the whole listener."""
    if config.status_on_error not in STATUSES:
        raise BadExtension("StatusOnError is not an HTTP status that Envoy has")
    if (body := config.with_request_body) and not 0 < body.max_request_bytes <= MAX_UINT32:
        raise BadExtension(f"MaxRequestBytes must be between 1 and {MAX_UINT32}")
    authority = config.grpc_service.authority if config.grpc_service else ""
    if CONTROL.search(authority) or not fits_envoy("authority", authority):
        raise BadExtension("Authority is not a valid header value")


def _check_service(config: _AuthzConfig) -> None:
    grpc, http = config.grpc_service, config.http_service
    service = grpc or http
    if service is None or (grpc and http):
        raise BadExtension("exactly one of GrpcService and HttpService must be set")
    if service.target.service is None:
        _check_uri(service.target.uri)
    if grpc is not None:
        _check_headers(grpc.initial_metadata)
    if http is not None:
        _check_headers(http.authorization_request.headers_to_add)
        _check_matchers(http.authorization_request.allowed_headers)
        for matchers in msgspec.structs.astuple(http.authorization_response):
            _check_matchers(matchers)


def _check_uri(uri: str) -> None:
    host, _, port = uri.rpartition(":")
    if host not in LOOPBACK or not (port.isascii() and port.isdecimal() and len(port) < 6):
        raise BadExtension("Target needs a Service, or a URI of the form localhost:port")


def _check_headers(headers: tuple[AuthzHeader, ...]) -> None:
    for each in headers:
        is_valid = TOKEN.fullmatch(each.key) and each.key.lower() != "host"
        if not is_valid or CONTROL.search(each.value) or not fits_envoy(each.key, each.value):
            raise BadExtension(f"the header {each.key[:100]!r} has an invalid name or value")
        for problem in format_problems(each.value, unchecked=EXPRESSIONS):
            raise BadExtension(f"the header {each.key}: {problem}")


def _check_matchers(matchers: tuple[AuthzMatcher, ...]) -> None:
    for each in matchers:
        given = (each.exact, each.prefix, each.suffix, each.contains, each.safe_regex)
        if not any(given) or not is_pattern(each.safe_regex):
            raise BadExtension("a header matcher is empty, or its SafeRegex is invalid")
