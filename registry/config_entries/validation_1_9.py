"""Validation of config entry fields added in Consul 1.9 and later, by those versions' rules."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

from lictor.connect.discovery.config_entries import (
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
from lictor.connect.discovery.hosts import canonical_host
from lictor.connect.discovery.route_rules import COOKIE_PATH, TOKEN, modifier_problems
from lictor.connect.discovery.traffic_entries import (
    FailoverPolicy,
    FailoverTarget,
    Fault,
    HashPolicy,
    LoadBalancer,
    PrioritizeByLocality,
    RouteDestination,
    ServiceResolver,
    ServiceSplitter,
)
from lictor.connect.intentions.permissions import is_pattern

MODES: Final = frozenset({"", "transparent", "direct"})
MUTUAL_TLS: Final = frozenset({"", "strict", "permissive"})
BALANCES: Final = frozenset({"", "exact_balance"})
LOG_TYPES: Final = frozenset({"", "stdout", "stderr", "file"})
POLICIES: Final = frozenset(
    {"", "random", "round_robin", "least_request", "peak_ewma", "ring_hash", "maglev"}
)
HASHING: Final = frozenset({"ring_hash", "maglev"})
HASHED: Final = frozenset({"header", "cookie", "query_parameter"})
RETRY_ON: Final = frozenset(
    {
        "5xx", "gateway-error", "reset", "connect-failure", "envoy-ratelimited", "retriable-4xx",
        "refused-stream", "cancelled", "deadline-exceeded", "internal", "resource-exhausted",
        "unavailable",
    }
)  # fmt: skip
MAX_PORT: Final = 65535
MAX_UINT32: Final = 2**32 - 1
MAX_HEADERS_KB: Final = 8192
MAX_RING_SIZE: Final = 8 * 1024 * 1024
"""Envoy's limit, as is ``MAX_HEADERS_KB``."""


def proxy_problems(entry: ServiceDefaults | ProxyDefaults) -> Iterator[str]:
    """Validation errors of the proxy settings that service and proxy defaults share."""
    if entry.mode not in MODES:
        yield f'invalid proxy mode: "{entry.mode}"'
    if entry.mutual_tls_mode not in MUTUAL_TLS:
        yield (
            f'Invalid MutualTLSMode "{entry.mutual_tls_mode}".'
            ' Must be one of "", "strict", or "permissive".'
        )
    for at, extension in enumerate(entry.envoy_extensions):
        if not extension.name:
            yield f"invalid EnvoyExtensions[{at}]: Name is required"


def service_problems(entry: ServiceDefaults) -> Iterator[str]:
    """Validation errors of the newer ``service-defaults`` fields."""
    for name, value in (
        ("MaxInboundConnections", entry.max_inbound_connections),
        ("LocalConnectTimeoutMs", entry.local_connect_timeout_ms),
        ("LocalRequestTimeoutMs", entry.local_request_timeout_ms),
    ):
        if value < 0:
            yield f"{name} must be greater than or equal to 0"
    if entry.balance_inbound_connections not in BALANCES:
        yield f"invalid value for balance_inbound_connections: {entry.balance_inbound_connections}"
    if entry.destination is not None:
        if entry.upstream_config is not None:
            yield "UpstreamConfig and Destination are mutually exclusive"
        yield from _external_problems(entry.destination)
    if entry.upstream_config is not None:
        yield from _upstream_problems(entry.upstream_config)
    if entry.max_request_headers_kb is not None and entry.max_request_headers_kb > MAX_HEADERS_KB:
        yield f"MaxRequestHeadersKB must be at most {MAX_HEADERS_KB}"
    if entry.rate_limits is not None:
        for problem in _rate_limit_problems(entry.rate_limits.instance_level):
            yield f"RateLimits.InstanceLevel.{problem}"


def _rate_limit_problems(limits: InstanceRateLimits) -> Iterator[str]:
    yield from _bucket_problems(limits)
    for at, route in enumerate(limits.routes):
        where = f"Routes[{at}]"
        if sum(map(bool, (route.path_exact, route.path_prefix, route.path_regex))) != 1:
            yield f"{where} must have exactly one of PathExact, PathPrefix, or PathRegex"
        for field, path in (("PathExact", route.path_exact), ("PathPrefix", route.path_prefix)):
            if path and not path.startswith("/"):
                yield f"{where}.{field} must start with '/'"
        if route.path_regex and not is_pattern(route.path_regex):
            yield f"{where}.PathRegex is not a valid regular expression"
        if not route.requests_per_second:
            yield f"{where}.RequestsPerSecond must be greater than 0"
        yield from (f"{where}.{problem}" for problem in _bucket_problems(route))


def _bucket_problems(limit: InstanceRateLimits | RouteRateLimit) -> Iterator[str]:
    rate, burst = limit.requests_per_second, limit.requests_max_burst
    for name, value in (("RequestsPerSecond", rate), ("RequestsMaxBurst", burst)):
        if not 0 <= value <= MAX_UINT32:
            yield f"{name} must be between 0 and {MAX_UINT32}"
    if burst and not rate:
        yield "RequestsPerSecond must be greater than 0 if RequestsMaxBurst is set"


def _external_problems(destination: ExternalDestination) -> Iterator[str]:
    if not destination.addresses:
        yield "Destination.Addresses: at least one address is required"
    for address in destination.addresses:
        if not canonical_host(address):
            yield f"Destination address '{address}' must be a hostname or an IP address"
    if not 1 <= destination.port <= MAX_PORT:
        yield f"Invalid Port number {destination.port}"


def _upstream_problems(config: UpstreamConfig) -> Iterator[str]:
    for at, override in enumerate(config.overrides):
        if not override.name:
            yield f"error in upstream override at index {at}: Name is required"
        if override.name == "*":
            yield f"error in upstream override at index {at}: Wildcard name is not supported"
        for problem in _settings_problems(override):
            yield f"error in upstream override for {override.name}: {problem}"
    if config.defaults is not None:
        if config.defaults.name:
            yield "error in upstream defaults: Name must be empty"
        for problem in _settings_problems(config.defaults):
            yield f"error in upstream defaults: {problem}"


def _settings_problems(settings: UpstreamSettings) -> Iterator[str]:
    if settings.balance_outbound_connections not in BALANCES:
        yield (
            "invalid value for balance_outbound_connections: "
            f"{settings.balance_outbound_connections}"
        )
    if settings.connect_timeout_ms < 0:
        yield "ConnectTimeoutMs must be greater than or equal to 0"
    limits = settings.limits
    for name, value in (
        ("max_connections", limits.max_connections if limits else None),
        ("max_pending_requests", limits.max_pending_requests if limits else None),
        ("max_concurrent_requests", limits.max_concurrent_requests if limits else None),
    ):
        if value is not None and value < 0:
            yield f"{name} must be at least 0"
    if settings.passive_health_check is not None:
        yield from passive_problems(settings.passive_health_check)


def passive_problems(check: PassiveHealthCheck) -> Iterator[str]:
    """Validation errors of a passive health check."""
    if check.interval.startswith("-"):
        yield "passive health check interval cannot be negative"
    for name, value in (
        ("enforcing_consecutive_5xx", check.enforcing_consecutive_5xx),
        ("max_ejection_percent", check.max_ejection_percent),
    ):
        if value is not None and not 0 <= value <= 100:
            yield f"passive health check {name} must be a percentage (between 0 and 100)"


def log_problems(logs: AccessLogs) -> Iterator[str]:
    """Validation errors of access log settings."""
    if logs.type not in LOG_TYPES:
        yield f"invalid access log type: {logs.type}"
    if logs.type == "file" and not logs.path:
        yield "path must be specified when using file type access logs"
    if logs.type != "file" and logs.path:
        yield "path is only valid for file type access logs"
    if logs.json_format and logs.text_format:
        yield "only one of JSONFormat and TextFormat can be set"
    if logs.json_format:
        try:
            msgspec.json.decode(logs.json_format, type=dict[str, object])
        except (ValueError, RecursionError):
            yield "invalid access log json for JSONFormat: it must be a JSON object"


def destination_problems(destination: RouteDestination) -> Iterator[str]:
    """Validation errors of a route destination."""
    for each in destination.retry_on:
        if each not in RETRY_ON:
            yield f'contains an invalid retry condition: "{each}"'
    if destination.mirror is not None:
        yield from _percent_problems(destination.mirror.percent, "Mirror")
    if destination.fault is not None:
        yield from _fault_problems(destination.fault)


def _fault_problems(fault: Fault) -> Iterator[str]:
    if fault.delay is None and fault.abort is None:
        yield "Fault must have a Delay or an Abort"
    if fault.delay is not None:
        if not fault.delay.duration or fault.delay.duration.startswith("-"):
            yield "Fault.Delay.Duration must be greater than 0"
        yield from _percent_problems(fault.delay.percent, "Fault.Delay")
    if fault.abort is not None:
        if not 400 <= fault.abort.status <= 599:
            yield "Fault.Abort.Status must be between 400 and 599"
        yield from _percent_problems(fault.abort.percent, "Fault.Abort")


def _percent_problems(percent: float, where: str) -> Iterator[str]:
    if not 0 <= percent <= 100:
        yield f"{where}.Percent must be between 0 and 100"


def splitter_problems(entry: ServiceSplitter) -> Iterator[str]:
    """Validation errors of the newer ``service-splitter`` fields."""
    for at, split in enumerate(entry.splits or ()):
        yield from (f"Splits[{at}].{problem}" for problem in modifier_problems(split))


def failover_policy_problems(policy: FailoverPolicy | None, where: str) -> Iterator[str]:
    """Validation errors of the failover policy in the field ``where``."""
    if policy is not None and policy.mode not in {"", "sequential", "order-by-locality"}:
        yield f'{where}.Mode must be one of "", "sequential", or "order-by-locality"'


def locality_problems(given: PrioritizeByLocality | None) -> Iterator[str]:
    """Validation errors of ``PrioritizeByLocality``."""
    if given is not None and given.mode not in {"", "none", "failover"}:
        yield 'PrioritizeByLocality.Mode must be one of "", "none", or "failover"'


def resolver_problems(entry: ServiceResolver) -> Iterator[str]:
    """Validation errors of the newer ``service-resolver`` fields."""
    if entry.request_timeout.startswith("-"):
        yield f"Bad RequestTimeout '{entry.request_timeout}', must be >= 0"
    yield from locality_problems(entry.prioritize_by_locality)
    for subset, failover in sorted(entry.failover.items()):
        name = f'Bad Failover["{subset}"]'
        yield from failover_policy_problems(failover.policy, f"{name}.Policy")
        given = failover.service or failover.service_subset or failover.namespace
        if failover.targets and (given or failover.datacenters):
            yield (
                f"{name}: Targets cannot be set with"
                " Service, ServiceSubset, Namespace, or Datacenters"
            )
        for at, target in enumerate(failover.targets):
            if target == FailoverTarget():
                yield f"{name}.Targets[{at}]: a target must not be empty"
            wanted = target.service_subset
            if wanted and target.service in {"", entry.name} and wanted not in entry.subsets:
                yield (
                    f'{name}.Targets[{at}].ServiceSubset "{wanted}" is not a valid subset of'
                    f' "{target.service or entry.name}"'
                )
    if entry.load_balancer is not None:
        for problem in _balancer_problems(entry.load_balancer):
            yield f"Bad LoadBalancer: {problem}"


def _balancer_problems(balancer: LoadBalancer) -> Iterator[str]:
    policy = balancer.policy
    if policy not in POLICIES:
        yield f'"{policy}" is not a supported load balancing policy'
    if policy != "ring_hash" and balancer.ring_hash_config is not None:
        yield f'RingHashConfig specified for incompatible load balancing policy "{policy}"'
    if policy != "least_request" and balancer.least_request_config is not None:
        yield f'LeastRequestConfig specified for incompatible load balancing policy "{policy}"'
    yield from _size_problems(balancer)
    if policy not in HASHING and balancer.hash_policies:
        yield f'HashPolicies specified for non-hash-based Policy: "{policy}"'
    for at, hashed in enumerate(balancer.hash_policies):
        for problem in _hash_problems(hashed):
            yield f"HashPolicies[{at}]: {problem}"


def _size_problems(balancer: LoadBalancer) -> Iterator[str]:
    if (ring := balancer.ring_hash_config) is not None:
        least, most = ring.minimum_ring_size, ring.maximum_ring_size
        for name, size in (("MinimumRingSize", least), ("MaximumRingSize", most)):
            if not 0 <= size <= MAX_RING_SIZE:
                yield f"RingHashConfig.{name} must be between 0 and {MAX_RING_SIZE}"
        if most and least > most:
            yield "RingHashConfig.MinimumRingSize must not exceed MaximumRingSize"
    choices = balancer.least_request_config.choice_count if balancer.least_request_config else 0
    if choices and not 2 <= choices <= MAX_UINT32:
        yield f"LeastRequestConfig.ChoiceCount must be between 2 and {MAX_UINT32}"


def _hash_problems(hashed: HashPolicy) -> Iterator[str]:
    field = f'"{hashed.field}"'
    if hashed.field and hashed.field not in HASHED:
        yield f"{field} is not a supported field"
    if hashed.source_ip and hashed.field:
        yield f"a single hash policy cannot hash both a source address and a {field}"
    if not hashed.source_ip and not hashed.field:
        yield "one of Field or SourceIP is required"
    if hashed.field and not hashed.field_value:
        yield f"Field {field} was specified without a FieldValue"
    cookie = hashed.cookie_config
    if cookie is not None and hashed.field != "cookie":
        yield f"CookieConfig provided for {field}"
    if cookie is not None and cookie.session and cookie.ttl:
        yield "a session cookie cannot have an associated TTL"
    if cookie is not None and cookie.ttl.startswith("-"):
        yield "CookieConfig.TTL must be >= 0"
    if cookie is not None and not COOKIE_PATH.fullmatch(cookie.path):
        yield "CookieConfig.Path must be printable ASCII without ';'"
    if hashed.field in {"header", "cookie"} and not TOKEN.fullmatch(hashed.field_value.lstrip(":")):
        yield f"FieldValue {hashed.field_value!r} is not a valid {hashed.field} name"
