"""The kinds ``service-defaults`` and ``proxy-defaults``."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from lictor.connect.discovery import upgrades
from lictor.connect.discovery.compiler import is_valid_sni
from lictor.connect.discovery.config_entries import (
    GLOBAL,
    AccessLogs,
    ExternalDestination,
    InstanceRateLimits,
    PassiveHealthCheck,
    ProxyDefaults,
    RouteRateLimit,
    ServiceDefaults,
    UpstreamConfig,
    UpstreamSettings,
)
from lictor.connect.discovery.envoy_operators import format_problems
from lictor.connect.discovery.hosts import canonical_host
from lictor.connect.discovery.tracing import tracing_problems
from lictor.connect.intentions.permissions import is_pattern

from .kind import ANY_TOKEN, SERVICE_READ, Kind
from .problems import MAX_HEADERS_KB, MAX_PORT, MAX_UINT32, Nameless, below, refuse, refuse_first
from .resolver import failover_policy_problems, locality_problems

MODES: Final = frozenset({"", "transparent", "direct"})
MUTUAL_TLS: Final = frozenset({"", "strict", "permissive"})
BALANCES: Final = frozenset({"", "exact_balance"})
LOG_TYPES: Final = frozenset({"", "stdout", "stderr", "file"})


def check_service_defaults(entry: ServiceDefaults) -> ServiceDefaults:
    """``entry``, normalized. Raises Refused."""
    if not entry.name:
        raise Nameless
    if entry.inherits_protocol:
        refuse('unknown field "InheritsProtocol"')
    refuse_first(_proxy_problems(entry), _service_problems(entry))
    for name in upgrades.invalid(entry.meta):
        refuse(f"Meta.{upgrades.META_KEY}: {name!r} is no protocol name, or one that carries HTTP")
    protocol = entry.protocol.lower()
    return msgspec.structs.replace(entry, protocol=protocol, inherits_protocol=not protocol)


def check_proxy_defaults(entry: ProxyDefaults) -> ProxyDefaults:
    """``entry``, normalized. Raises Refused."""
    refuse_first(
        _proxy_problems(entry),
        log_problems(entry.access_logs),
        _log_format_problems(entry.access_logs),
        tracing_problems(entry.tracing),
        failover_policy_problems(entry.failover_policy, "FailoverPolicy"),
        locality_problems(entry.prioritize_by_locality),
    )
    return msgspec.structs.replace(entry, name=GLOBAL)


def _proxy_problems(entry: ServiceDefaults | ProxyDefaults) -> Iterator[str]:
    """Validation errors of the proxy settings that service and proxy defaults share."""
    if entry.mode not in MODES:
        yield f'Mode is "{entry.mode}"; use direct or transparent'
    if entry.mutual_tls_mode not in MUTUAL_TLS:
        yield f'MutualTLSMode is "{entry.mutual_tls_mode}"; use strict or permissive'
    for at, extension in enumerate(entry.envoy_extensions):
        if not extension.name:
            yield f"EnvoyExtensions[{at}] needs a Name"


def _service_problems(entry: ServiceDefaults) -> Iterator[str]:
    """Validation errors of the fields that are newer than Consul 1.8."""
    for name, value in (
        ("MaxInboundConnections", entry.max_inbound_connections),
        ("LocalConnectTimeoutMs", entry.local_connect_timeout_ms),
        ("LocalRequestTimeoutMs", entry.local_request_timeout_ms),
    ):
        if value < 0:
            yield f"{name} is {value}, and cannot be negative"
    if not is_valid_sni(entry.external_sni):
        yield "ExternalSNI is not a host name"
    if entry.balance_inbound_connections not in BALANCES:
        yield (
            f'BalanceInboundConnections is "{entry.balance_inbound_connections}"; use '
            "exact_balance, or omit it"
        )
    if entry.destination is not None:
        if entry.upstream_config is not None:
            yield "a service with a Destination has no proxy; remove UpstreamConfig"
        yield from _external_problems(entry.destination)
    if entry.upstream_config is not None:
        yield from _upstream_problems(entry.upstream_config)
    if entry.max_request_headers_kb is not None and entry.max_request_headers_kb > MAX_HEADERS_KB:
        yield f"MaxRequestHeadersKB must be at most {MAX_HEADERS_KB}"
    if entry.rate_limits is not None:
        limits = entry.rate_limits.instance_level
        yield from below("RateLimits.InstanceLevel", _rate_limit_problems(limits))


def _rate_limit_problems(limits: InstanceRateLimits) -> Iterator[str]:
    yield from _bucket_problems(limits)
    for at, route in enumerate(limits.routes):
        where = f"Routes[{at}]"
        if sum(map(bool, (route.path_exact, route.path_prefix, route.path_regex))) != 1:
            yield f"{where} needs a single path match: PathExact, PathPrefix or PathRegex"
        for field, path in (("PathExact", route.path_exact), ("PathPrefix", route.path_prefix)):
            if path and not path.startswith("/"):
                yield f"{where}.{field} must start with '/'"
        if route.path_regex and not is_pattern(route.path_regex):
            yield f"{where}.PathRegex is not a valid regular expression"
        if not route.requests_per_second:
            yield f"{where} needs a positive RequestsPerSecond"
        yield from below(where, _bucket_problems(route))


def _bucket_problems(limit: InstanceRateLimits | RouteRateLimit) -> Iterator[str]:
    rate, burst = limit.requests_per_second, limit.requests_max_burst
    for name, value in (("RequestsPerSecond", rate), ("RequestsMaxBurst", burst)):
        if not 0 <= value <= MAX_UINT32:
            yield f"{name} must be between 0 and {MAX_UINT32}"
    if burst and not rate:
        yield "RequestsMaxBurst needs a positive RequestsPerSecond"


def _external_problems(destination: ExternalDestination) -> Iterator[str]:
    if not destination.addresses:
        yield "Destination.Addresses is empty; add a host name or an IP address"
    for address in destination.addresses:
        if not canonical_host(address):
            yield (
                f'Destination.Addresses has "{address}", which is neither a host name nor an IP '
                "address"
            )
    if not 1 <= destination.port <= MAX_PORT:
        yield f"Destination.Port is {destination.port}; a port is from 1 to {MAX_PORT}"


def _upstream_problems(config: UpstreamConfig) -> Iterator[str]:
    for at, override in enumerate(config.overrides):
        if not override.name:
            yield f"UpstreamConfig.Overrides[{at}] needs a Name"
        if override.name == "*":
            yield f'UpstreamConfig.Overrides[{at}].Name is "*"; use Defaults for all upstreams'
        for problem in _settings_problems(override):
            yield f"UpstreamConfig.Overrides[{at}] ({override.name}): {problem}"
    if config.defaults is not None:
        if config.defaults.name:
            yield "UpstreamConfig.Defaults applies to all upstreams; remove its Name"
        for problem in _settings_problems(config.defaults):
            yield f"UpstreamConfig.Defaults: {problem}"


def _settings_problems(settings: UpstreamSettings) -> Iterator[str]:
    if settings.balance_outbound_connections not in BALANCES:
        yield (
            f'BalanceOutboundConnections is "{settings.balance_outbound_connections}"; use '
            "exact_balance, or omit it"
        )
    if settings.connect_timeout_ms < 0:
        yield "ConnectTimeoutMs cannot be negative"
    limits = settings.limits
    for name, value in (
        ("max_connections", limits.max_connections if limits else None),
        ("max_pending_requests", limits.max_pending_requests if limits else None),
        ("max_concurrent_requests", limits.max_concurrent_requests if limits else None),
    ):
        if value is not None and value < 0:
            yield f"{name} is {value}, and cannot be negative"
    if settings.passive_health_check is not None:
        yield from passive_problems(settings.passive_health_check)


def passive_problems(check: PassiveHealthCheck) -> Iterator[str]:
    """Validation errors of a passive health check."""
    if check.interval.startswith("-"):
        yield "PassiveHealthCheck.Interval is negative"
    for name, value in (
        ("enforcing_consecutive_5xx", check.enforcing_consecutive_5xx),
        ("max_ejection_percent", check.max_ejection_percent),
    ):
        if value is not None and not 0 <= value <= 100:
            yield f"PassiveHealthCheck: {name} is {value}; a percentage is from 0 to 100"


def log_problems(logs: AccessLogs) -> Iterator[str]:
    """Validation errors of access log settings."""
    if logs.type not in LOG_TYPES:
        yield f'AccessLogs.Type is "{logs.type}"; use stdout, stderr or file'
    if logs.type == "file" and not logs.path:
        yield "AccessLogs of the Type file need a Path"
    if logs.type != "file" and logs.path:
        yield "AccessLogs.Path needs the Type file"
    if logs.json_format and logs.text_format:
        yield "only one of JSONFormat and TextFormat can be set"
    if logs.json_format:
        try:
            msgspec.json.decode(logs.json_format, type=dict[str, object])
        except ValueError, RecursionError:
            yield "AccessLogs.JSONFormat is not a JSON object"


def _log_format_problems(logs: AccessLogs) -> Iterator[str]:
    """What Envoy would reject in the format of valid ``logs``.

    Registrations are not checked, since agents load and sync those of earlier releases. Their
    proxy runs without the log, and reports why.
    """
    if logs.json_format:
        fields = msgspec.json.decode(logs.json_format)
        yield from (f"invalid JSONFormat: {each}" for each in format_problems(fields))
    yield from (f"invalid TextFormat: {each}" for each in format_problems(logs.text_format))


KINDS: Final = (
    Kind(ProxyDefaults, check_proxy_defaults, read=ANY_TOKEN, write="mesh", write_order=20),
    Kind(
        ServiceDefaults, check_service_defaults, read=SERVICE_READ, write="service", write_order=40
    ),
)
