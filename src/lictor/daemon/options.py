"""Translates the agent's configuration into the options of each subsystem."""

from __future__ import annotations

import math
import platform
import re
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from lictor.dns.options import DNSOptions, SOAOptions
from lictor.dns.recursors import parse_recursor
from lictor.raft.config import RaftConfig
from lictor.registry.agent.acl.tokens import AgentTokens
from lictor.registry.agent.checks.dial import SYSTEM_TLS, CheckTLS
from lictor.registry.config import AgentConfig, InvalidConfig, Listen
from lictor.registry.http.routing.interfaces import HTTPConfig
from lictor.registry.http.routing.metrics_proxy import MetricsProxy
from lictor.registry.limits.rate_limits import Limit, RateLimits
from lictor.registry.model.acl_settings import ACLSettings
from lictor.registry.model.history import Retention
from lictor.registry.rpc.tls import Security
from lictor.registry.snapshots.schedule import Schedule
from lictor.registry.state.quota.settings import QuotaSettings
from lictor.registry.telemetry.collector import MetricNames, PrefixFilter
from lictor.registry.telemetry.sinks import Sink
from lictor.runtime.interfaces import Runtime

SNAPSHOT_INTERVAL: Final = 3600.0

RAFT_TICK: Final = 0.025
"""Seconds. A leader sends a heartbeat every three ticks."""

_LOOPBACK: Final = re.compile(r"::1|(localhost|127(\.\d+){3}|\[::1\])(:\d+)?")
"""A loopback address, with or without a port."""


def raft_config(config: AgentConfig, node_id: str) -> RaftConfig:
    """The Raft configuration of this server, at its advertised address."""
    rpc: Listen = config.listeners.rpc
    election = config.timings.raft_election_timeout
    return RaftConfig(
        bootstrap=_elects_itself(config),
        read_timeout=config.performance.rpc_hold_timeout or election,
        address=Listen(config.advertise_lan, rpc.port).text,
        name=node_id,
        tick=RAFT_TICK,
        election_ticks=round(election / RAFT_TICK),
        lease_fraction=config.timings.raft_leader_lease_timeout / election,
        snapshot_threshold=config.raft_snapshot_threshold,
        trailing_logs=config.raft_trailing_logs,
    )


def _elects_itself(config: AgentConfig) -> bool:
    """Whether a server without Raft state bootstraps alone, before it joins.

    A dev agent does unless it has a join address. One on loopback cannot join other hosts.
    """
    entries = (*config.start_join, *config.retry_join)
    if _LOOPBACK.fullmatch(config.advertise_lan):
        entries = tuple(filter(_LOOPBACK.fullmatch, entries))
    return (config.bootstrap or (config.dev and not entries)) and not config.read_replica


def within_memory(raft: RaftConfig, memory_bytes: int) -> RaftConfig:
    """``raft``, with less log in memory for a server that has under 1 GiB; 0 if it is unknown."""
    if not memory_bytes:
        return raft
    return replace(
        raft,
        snapshot_bytes=min(raft.snapshot_bytes, memory_bytes // 16),
        max_uncommitted_bytes=min(raft.max_uncommitted_bytes, memory_bytes // 32),
        trailing_bytes=min(raft.trailing_bytes, memory_bytes // 64),
    )


def schedule(config: AgentConfig) -> Schedule | None:
    """The schedule of automatic snapshots, if they are enabled."""
    settings = config.snapshot_agent
    if not settings.local_storage.path:
        return None
    return Schedule(
        directory=Path(settings.local_storage.path),
        interval=settings.snapshot.interval or SNAPSHOT_INTERVAL,
        retain=settings.snapshot.retain,
        prefix=settings.snapshot.prefix,
    )


def rules(config: AgentConfig) -> PrefixFilter:
    """The metric prefix filter."""
    return PrefixFilter(config.telemetry.prefix_filter, default=config.telemetry.filter_default)


def names(config: AgentConfig) -> MetricNames:
    """Metric naming. Gauges include the host name, unless that is disabled."""
    telemetry = config.telemetry
    host = "" if telemetry.disable_hostname else platform.node()
    return MetricNames(
        prefix=telemetry.metrics_prefix,
        host=host,
        rules=rules(config),
        labels={"node": config.node_name, "datacenter": config.datacenter},
    )


def sinks(config: AgentConfig) -> tuple[Sink, ...]:
    """The sinks that metrics are pushed to. Raises InvalidConfig for a bad address."""
    telemetry = config.telemetry
    found: list[Sink] = []
    try:
        if telemetry.statsd_address:
            found.append(Sink.at(telemetry.statsd_address))
        if telemetry.statsite_address:
            found.append(Sink.at(telemetry.statsite_address, stream=True))
        if telemetry.dogstatsd_addr:
            found.append(Sink.at(telemetry.dogstatsd_addr, tags=telemetry.dogstatsd_tags))
    except ValueError as error:
        raise InvalidConfig(f"telemetry: {error}") from error
    return tuple(found)


def ui_files(config: AgentConfig) -> dict[str, bytes]:
    """The files of a custom web UI, by name. Raises InvalidConfig if they cannot be read."""
    if not config.ui_config.dir:
        return {}
    directory = Path(config.ui_config.dir)
    try:
        return {
            str(path.relative_to(directory)): path.read_bytes()
            for path in [*directory.rglob("*")] or [directory / "index.html"]
            if not path.is_dir()
        }
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise InvalidConfig(f"ui_config.dir: {error.filename}: {reason}") from error


def metrics_server(config: AgentConfig) -> MetricsProxy | None:
    """The UI's metrics proxy; ``None`` if it is not configured."""
    given = config.ui_config.metrics_proxy
    if not given.base_url:
        return None
    headers = [(each["name"], each["value"]) for each in given.add_headers]
    return MetricsProxy(given.base_url, paths=given.path_allowlist, headers=headers)


def http_config(config: AgentConfig, node_id: str, metrics: MetricNames) -> HTTPConfig:
    """The configuration of the HTTP API."""
    given, usual = config.http_config, HTTPConfig()
    return HTTPConfig(
        datacenter=config.datacenter,
        domain=config.domain,
        alt_domain=config.alt_domain,
        node_name=config.node_name,
        node_id=node_id,
        data_dir="" if config.dev else config.data_dir,
        version=config.version,
        server=config.server,
        replaces_consul=bool(config.consul_data_dir),
        pretty=config.dev,
        ui=config.ui_config.enabled,
        ui_path=config.ui_config.content_path,
        ui_files=ui_files(config),
        ui_dashboard=config.ui_config.dashboard_url_templates.get("service", ""),
        path_prefix=config.http_config.path_prefix.rstrip("/"),
        trusted_origins=config.http_config.trusted_origins,
        metrics_server=metrics_server(config),
        acl_enabled=config.acl.enabled,
        down_policy=config.acl.down_policy,
        connect=config.connect.enabled or not config.server,
        default_allow=config.default_allow,
        has_intention_policy=bool(config.default_intention_policy),
        disable_coordinates=config.disable_coordinates,
        response_headers={
            "X-Consul-Default-Acl-Policy": (
                config.acl.default_policy if config.acl.enabled else "allow"
            ),
            **config.http_config.response_headers,
        },
        blocked_prefixes=config.http_config.block_endpoints,
        allow_write_from=config.http_config.allow_write_http_from,
        translate_wan_addrs=config.translate_wan_addrs,
        use_cache=config.http_config.use_cache,
        default_query_time=config.default_query_time,
        max_query_time=config.max_query_time,
        discovery_max_stale=config.discovery_max_stale,
        filter_unprintable=not config.disable_http_unprintable_char_filter,
        max_body_size=config.limits.http_max_request_body_size,
        kv_max_value_size=config.limits.kv_max_value_size,
        txn_max_req_len=config.limits.txn_max_bytes,
        validate_keys=not config.disable_kv_key_validation,
        head_timeout=given.read_header_timeout or usual.head_timeout,
        body_timeout=given.read_timeout or usual.body_timeout,
        write_timeout=given.write_timeout or usual.write_timeout,
        idle_timeout=given.idle_timeout or usual.idle_timeout,
        max_header_bytes=given.max_header_bytes or usual.max_header_bytes,
        handshake_timeout=config.limits.https_handshake_timeout,
        max_connections_per_client=config.limits.http_max_conns_per_client,
        max_connections_per_local_client=config.limits.http_max_conns_per_local_client,
        session_ttl_min=config.session_ttl_min,
        enable_debug=config.enable_debug,
        metrics=metrics,
        prometheus_retention=config.telemetry.prometheus_retention_time,
    )


def check_tls(config: AgentConfig, security: Security) -> CheckTLS:
    """How health checks use TLS."""
    if not config.enable_agent_tls_for_checks:
        return SYSTEM_TLS
    names = (config.server_name,) if config.server_name else (config.node_name, "")
    return CheckTLS(security.for_checks, names)


def history_retention(config: AgentConfig) -> Retention:
    """The limits of history and audit log that this server sets when it leads."""
    history = config.history
    if not history.enabled:
        return Retention()
    return Retention(
        int(history.max_age * 1e9),
        history.max_bytes,
        history.audit_max_bytes,
        fair=True,
        exclude=history.exclude,
        warn_below=int(min(history.warn_below, history.max_age / 10) * 1e9),
    )


def quota_settings(config: AgentConfig) -> QuotaSettings:
    """The quota on the state that this server enforces when it leads."""
    retention = history_retention(config)
    history_bytes = retention.max_bytes + retention.audit_max_bytes
    return QuotaSettings(config.limits.state_max_bytes, history_bytes)


def rate_limits(config: AgentConfig) -> RateLimits:
    """A server's ``request_limits``, or a client agent's ``rpc_rate``."""
    limits, requests = config.limits, config.limits.request_limits
    if not config.server:
        if not 0 < limits.rpc_rate < math.inf:
            return RateLimits()
        shared = Limit("rpc_rate", limits.rpc_rate, limits.rpc_max_burst)
        return RateLimits(shared, shared)
    if requests.mode not in {"permissive", "enforcing"}:
        return RateLimits()
    return RateLimits(
        _request_limit("read_rate", requests.read_rate),
        _request_limit("write_rate", requests.write_rate),
        enforcing=requests.mode == "enforcing",
    )


def _request_limit(setting: str, rate: float) -> Limit | None:
    """The burst is the requests of one second; a rate of 0 admits none."""
    if not 0 <= rate < math.inf:
        return None
    return Limit(setting, rate, max(rate, 1.0) if rate else 0.0)


def acl_settings(config: AgentConfig) -> ACLSettings | None:
    """The server's ACL settings; ``None`` if ACLs are disabled."""
    if not config.acl.enabled:
        return None
    return ACLSettings(
        datacenter=config.datacenter,
        default="deny" if config.acl.default_policy == "deny" else "allow",
        lists_keys=config.acl.enable_key_list_policy,
    )


def replicates_tokens(config: AgentConfig) -> bool:
    """Whether tokens, policies and roles are replicated from the primary datacenter."""
    acl = config.acl
    is_secondary = config.primary_datacenter != config.datacenter
    return acl.enabled and acl.enable_token_replication and is_secondary


def agent_tokens(config: AgentConfig, runtime: Runtime) -> AgentTokens | None:
    """The agent's own tokens; ``None`` if ACLs are disabled."""
    if not config.acl.enabled:
        return None
    keeps = config.acl.enable_token_persistence and config.data_dir and not config.dev
    return AgentTokens(config.acl.tokens, runtime.disk, Path(config.data_dir) if keeps else None)


def recursors(config: AgentConfig) -> tuple[str, ...]:
    """The upstream DNS servers for other domains. Raises InvalidConfig for a bad address."""
    for text in config.recursors:
        try:
            parse_recursor(text)
        except ValueError as error:
            raise InvalidConfig(f'recursors: "{text}" is not a usable address: {error}') from error
    return config.recursors


def dns_options(config: AgentConfig) -> DNSOptions:
    """The configuration of the DNS server."""
    given = config.dns_config
    return DNSOptions(
        allow_stale=given.allow_stale,
        max_stale=given.max_stale,
        node_ttl=given.node_ttl,
        service_ttl=given.service_ttl,
        enable_truncate=given.enable_truncate,
        only_passing=given.only_passing,
        recursor_timeout=given.recursor_timeout,
        recursor_strategy="random" if given.recursor_strategy == "random" else "sequential",
        disable_compression=given.disable_compression,
        udp_answer_limit=given.udp_answer_limit,
        a_record_limit=given.a_record_limit,
        enable_additional_node_meta_txt=given.enable_additional_node_meta_txt,
        soa=SOAOptions(
            refresh=given.soa.refresh,
            retry=given.soa.retry,
            expire=given.soa.expire,
            min_ttl=given.soa.min_ttl,
        ),
        use_cache=given.use_cache,
        cache_max_age=given.cache_max_age,
        hold_timeout=config.performance.rpc_hold_timeout,
        translate_wan_addrs=config.translate_wan_addrs,
    )
