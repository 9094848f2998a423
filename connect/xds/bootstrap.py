"""Envoy's bootstrap configuration. Pure; needs neither gRPC nor protobuf.

Source: the keys of the proxy's ``Config``, and the names of clusters and tags, are Consul's.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from string import Template
from typing import Any, Final
from urllib.parse import urlsplit

from lictor.connect.discovery.hosts import is_ip
from lictor.connect.proxycfg.credential_grace import CREDENTIAL_GRACE, FAIL_CLOSED_AFTER
from lictor.connect.proxycfg.snapshot import Address
from lictor.registry.compat import durations

from .bootstrap_tls import Store, TLSFiles, polled_secret, secret_file
from .client import (
    ACCESS_LOG_KEY,
    AGENT_CLUSTER,
    GRACE_KEY,
    INJECTOR_KEY,
    IPV6_KEY,
    LEASE_KEY,
    LEASE_LAYER,
    LOG_LAYER,
    MIN_LEASE,
    RUNTIME_KEY,
    RUNTIME_LAYER,
    SCHEDULED_KEY,
    STANDALONE_KEY,
    STATUS_LAYER,
    TOKEN_HEADER,
    TRACE_KEY,
)
from .resource import JSON, TYPE_PREFIX
from .resources.base import (
    ADS,
    BadSetting,
    address,
    duration,
    extension,
    parse_json,
    parse_json_list,
)
from .resources.clusters import protocol_options, static_cluster
from .resources.listeners import HANDSHAKE_TIMEOUT, ROUTER
from .resources.tls import host_san
from .runtime_keys import EXPIRED, PARENT_LAYER, REJECTED

ADMIN_CLUSTER: Final = "self_admin"
PROMETHEUS_CLUSTER: Final = "prometheus_backend"
TOKEN_SECRET: Final = "local_agent_token"  # noqa: S105 - its name
PARENT_HEADER: Final = "x-lictor-parent"
"""Marks the requests with which Envoy's parent polls the admin API."""
REFUSED_KEYS: Final = ("envoy_bootstrap_json_tpl", "envoy_telemetry_collector_bind_socket_dir")

RUNTIME: Final = {
    "re2.max_program_size.error_level": 1 << 20,
}
_AGENT_LAYERS: Final = [
    # Envoy asks for nothing else until these arrive, and Consul never sends them
    {
        "name": name,
        "rtds_layer": {"name": name, "rtds_config": ADS | {"initial_fetch_timeout": "3s"}},
    }
    for name in (RUNTIME_LAYER, LOG_LAYER, STATUS_LAYER, LEASE_LAYER)
]
_TARGET: Final = (
    r"^cluster\.((?:[^.~]+~)*(?:(?P<service_subset>[^.]+)\.)?(?P<service>[^.]+)"
    r"\.(?P<namespace>[^.]+)\.(?P<datacenter>[^.]+)\.(?P<routing_type>internal|external|query)"
    r"\.(?P<trust_domain>[^.]+)\.consul\.)"
)
"""The name of an upstream cluster at the start of a statistic's name."""
_TARGET_TAGS: Final = ("service_subset", "service", "namespace", "datacenter", "routing_type")


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentTLS:
    """TLS to the agent's gRPC port."""

    files: TLSFiles
    server_name: str = ""
    """The name that the agent's certificate must have; by default the host that is dialed."""
    https_name: str = ""
    """The name that was verified for HTTPS. A Unix socket may forward to that host."""
    ca_directory: str = ""
    """The directory that has the CAs, if one was given."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """What a bootstrap is made from."""

    proxy_id: str
    service: str
    datacenter: str = ""
    node_name: str = ""
    has_ipv6: bool = False
    """Whether Envoy is known to run where it can listen on IPv6 addresses."""
    token: str = field(default="", repr=False)
    token_path: str = ""
    """A file with a :func:`token_secret`, which Envoy then follows in place of ``token``."""
    parent_layer_path: str = ""
    """A file with the runtime values that Envoy's parent sets."""
    credential_grace: float = CREDENTIAL_GRACE
    fail_closed_after: float | None = 0.0
    """``None`` leaves it to ``config``."""
    is_standalone: bool = False
    """Whether somebody else starts Envoy."""
    is_scheduled: bool = False
    """Whether that is a scheduler, which deregisters a proxy before it drains it."""
    agent: Address
    """The agent's gRPC port."""
    agent_tls: AgentTLS | None = None
    admin: Address
    admin_access_log: str = ""
    ready: Address | None = None
    prometheus_path: str = "/metrics"
    prometheus_backend_port: int = 0
    """Scrapes go to this local port instead of Envoy's admin API."""
    prometheus_tls: TLSFiles | None = None
    store: Store | None = None
    """Given if Envoy runs here and can poll files; it then follows those of both TLS settings."""
    config: Mapping[str, Any] = field(default_factory=dict)
    """The proxy's ``Config``, merged over that of ``proxy-defaults``."""
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)


def bootstrap(options: Options) -> JSON:
    """The bootstrap. It may contain the token. Raises BadSetting."""
    config = options.config
    for key in REFUSED_KEYS:
        if config.get(key):
            raise BadSetting(f"{key} is not supported")
    listeners = list(_admin_listeners(options))
    clusters = [_agent_cluster(options), *(_admin_clusters(options) if listeners else ())]
    agent: JSON = {"envoy_grpc": {"cluster_name": AGENT_CLUSTER}}
    # by default Envoy waits up to 30 s before it reconnects
    agent["envoy_grpc"]["retry_policy"] = {
        "retry_back_off": {"base_interval": "0.25s", "max_interval": "3s"}
    }
    if options.token and not options.token_path:
        agent["initial_metadata"] = [{"key": TOKEN_HEADER, "value": options.token}]
    blocking_ads = ADS | {"initial_fetch_timeout": "0s"}  # not ready before it is configured
    document: JSON = {
        "admin": _admin(options),
        "node": {
            "cluster": options.service,
            "id": options.proxy_id,
            "metadata": {"namespace": "default", "partition": "default", ACCESS_LOG_KEY: "true"}
            | {RUNTIME_KEY: "true", TRACE_KEY: "true"}
            | {LEASE_KEY: str(_lease(options)), GRACE_KEY: str(options.credential_grace)}
            | ({INJECTOR_KEY: "true"} if options.token_path else {})
            | ({STANDALONE_KEY: "true"} if options.is_standalone else {})
            | ({SCHEDULED_KEY: "true"} if options.is_scheduled else {})
            | ({IPV6_KEY: "true"} if options.has_ipv6 else {})
            | ({"node_name": options.node_name} if options.node_name else {}),
        },
        "layered_runtime": {"layers": [{"name": "base", "static_layer": RUNTIME}, *_AGENT_LAYERS]},
        "static_resources": {
            "clusters": [*clusters, *_extra(config, "envoy_extra_static_clusters_json")],
            "listeners": [*listeners, *_extra(config, "envoy_extra_static_listeners_json")],
        },
        "stats_sinks": [*_stats_sinks(options), *_extra(config, "envoy_extra_stats_sinks_json")],
        "stats_config": _stats_config(options),
        "cluster_manager": {
            "load_stats_config": {
                "api_type": "GRPC",
                "transport_api_version": "V3",
                "grpc_services": [agent],
            }
        },
        "dynamic_resources": {
            "lds_config": blocking_ads,
            "cds_config": blocking_ads,
            "ads_config": {
                "api_type": "DELTA_GRPC",
                "transport_api_version": "V3",
                "set_node_on_first_message_only": True,
                "grpc_services": [agent],
            },
        },
    }
    if options.parent_layer_path:
        polled = {"path": options.parent_layer_path, "poll_interval": "0.25s"}
        layer = {"name": PARENT_LAYER, "rtds_config": {"path_config_source": polled}}
        document["layered_runtime"]["layers"].append({"name": PARENT_LAYER, "rtds_layer": layer})
    if config.get("envoy_stats_flush_interval"):
        document["stats_flush_interval"] = duration(_seconds(config, "envoy_stats_flush_interval"))
    if tracing := config.get("envoy_tracing_json"):
        document["tracing"] = parse_json("envoy_tracing_json", tracing)
    return document


def config_warnings(config: Mapping[str, Any]) -> list[str]:
    """The warning for a ``Config`` from which no host can build a bootstrap."""
    anywhere = Address(host="127.0.0.1", port=0)
    # a sink's URL may name variables of Envoy's host
    fixed = {key: it for key, it in config.items() if not (key.endswith("_url") and "$" in str(it))}
    options = Options(
        proxy_id="",
        service="",
        agent=anywhere,
        admin=anywhere,
        fail_closed_after=None,
        config=fixed,
    )
    try:
        bootstrap(options)
    except BadSetting as error:
        return [f"Envoy cannot start with this Config: {error}"]
    return []


def token_secret(token: str) -> bytes:
    """The content of the file at :attr:`Options.token_path`."""
    return secret_file(
        {"name": TOKEN_SECRET, "generic_secret": {"secret": {"inline_string": token}}}
    )


def parse_address(what: str, text: str, *, host: str = "") -> Address:
    """Parse ``host:port``; ``host`` is the default. Raises BadSetting, naming ``what``."""
    given, colon, port = text.rpartition(":")
    if not (colon and port.isascii() and port.isdecimal() and len(port) < 6 and int(port) < 65536):
        raise BadSetting(f"{what} must be host:port, not {text!r}")
    if not (given or host):
        raise BadSetting(f"{what} has no host: {text!r}")
    return Address(host=given.strip("[]") or host, port=int(port))


def bind_address(what: str, text: str) -> Address:
    """Parse an address to listen on. Raises BadSetting."""
    found = parse_address(what, text, host="0.0.0.0")  # noqa: S104 - as in Go
    if not is_ip(found.host) and found.host != "localhost":
        raise BadSetting(f"{what} must have an IP address, not {found.host!r}")
    return found


def _text(config: Mapping[str, Any], key: str) -> str:
    value = config.get(key) or ""
    if not isinstance(value, str):
        raise BadSetting(f"{key} must be a string")
    return value


def _seconds(config: Mapping[str, Any], key: str) -> float:
    try:
        return durations.parse(str(config[key]))
    except durations.InvalidDuration as error:
        raise BadSetting(f"{key}: {error}") from error


def _lease(options: Options) -> float:
    key = "envoy_fail_closed_after"
    if options.fail_closed_after is not None:
        return options.fail_closed_after
    if options.config.get(key) is None:
        return FAIL_CLOSED_AFTER
    if (seconds := _seconds(options.config, key)) and seconds < MIN_LEASE:
        raise BadSetting(f"{key} must be 0, or at least {MIN_LEASE:g}s")
    return seconds


def _extra(config: Mapping[str, Any], key: str) -> list[JSON]:
    return parse_json_list(key, config.get(key) or "")


def _admin(options: Options) -> JSON:
    admin: JSON = {"address": address(options.admin)}
    if options.admin_access_log not in {"", "/dev/null"}:
        not_polling = {"header": {"name": PARENT_HEADER, "present_match": False}}
        admin["access_log"] = [
            extension(
                "envoy.access_loggers.file",
                "access_loggers.file.v3.FileAccessLog",
                path=options.admin_access_log,
            )
            | {"filter": {"header_filter": not_polling}}
        ]
    return admin


def _agent_cluster(options: Options) -> JSON:
    cluster = static_cluster(AGENT_CLUSTER, options.agent, protocol="http2")
    cluster["upstream_connection_options"] = {
        "tcp_keepalive": {"keepalive_time": 30, "keepalive_interval": 10, "keepalive_probes": 3}
    }
    if options.token_path:
        cluster |= protocol_options("http2", http_filters=_token_filters(options.token_path))
    if (tls := options.agent_tls) is None:
        return cluster
    # the CA signs other certificates too: with `use_auto_cert`, that of every service
    name = tls.server_name or options.agent.host
    names = [name] if name else sorted({"localhost", tls.https_name} - {""})
    context: JSON = {
        **tls.files.members(AGENT_CLUSTER, options.store, [host_san(each) for each in names]),
        "alpn_protocols": ["h2"],
        "tls_params": {"tls_maximum_protocol_version": "TLSv1_3"},
    }
    cluster["transport_socket"] = extension(
        "tls", "transport_sockets.tls.v3.UpstreamTlsContext", common_tls_context=context
    )
    return cluster


def _token_filters(path: str) -> list[JSON]:
    """The upstream filters that add the current token to each call."""
    credential = extension(
        "envoy.http.injected_credentials.generic",
        "http.injected_credentials.generic.v3.Generic",
        credential=polled_secret(TOKEN_SECRET, path, "0.25s"),
        header=TOKEN_HEADER,
    )
    injector = extension(
        "envoy.filters.http.credential_injector",
        "filters.http.credential_injector.v3.CredentialInjector",
        overwrite=True,
        allow_request_without_credential=True,
        credential=credential,
    )
    codec = "filters.http.upstream_codec.v3.UpstreamCodec"
    return [injector, extension("envoy.filters.http.upstream_codec", codec)]


# -- listeners in front of the admin API -----------------------------------------------------------


def _admin_clusters(options: Options) -> Iterator[JSON]:
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(options.admin.host, options.admin.host)  # noqa: S104
    yield static_cluster(
        ADMIN_CLUSTER, Address(host=host, port=options.admin.port, path=options.admin.path)
    )
    if options.prometheus_backend_port:
        backend = Address(host="127.0.0.1", port=options.prometheus_backend_port)
        yield static_cluster(PROMETHEUS_CLUSTER, backend)


def _admin_listeners(options: Options) -> Iterator[JSON]:
    config = options.config
    if text := _text(config, "envoy_prometheus_bind_addr"):
        tls = options.prometheus_tls
        cluster = PROMETHEUS_CLUSTER if options.prometheus_backend_port else ADMIN_CLUSTER
        yield _admin_listener(
            "envoy_prometheus_metrics",
            bind_address("envoy_prometheus_bind_addr", text),
            {"path": options.prometheus_path},
            {"cluster": cluster, "prefix_rewrite": "/stats/prometheus"},
            tls.members("prometheus", options.store, []) if tls else None,
        )
    if text := _text(config, "envoy_stats_bind_addr"):
        bind = bind_address("envoy_stats_bind_addr", text)
        only_stats = {"safe_regex": {"regex": "/stats(/prometheus)?"}}
        yield _admin_listener("envoy_metrics", bind, only_stats, {"cluster": ADMIN_CLUSTER})
    ready = options.ready
    if ready is None and (text := _text(config, "envoy_ready_bind_addr")):
        ready = bind_address("envoy_ready_bind_addr", text)
    if ready is not None:
        yield _admin_listener(
            "envoy_ready",
            ready,
            {"path": "/ready"},
            {"cluster": ADMIN_CLUSTER},
            unless=(REJECTED, EXPIRED),
        )


def _admin_listener(
    name: str,
    bind: Address,
    match: JSON,
    action: JSON,
    tls: JSON | None = None,
    *,
    unless: tuple[str, ...] = (),
) -> JSON:
    """A listener that forwards what ``match`` matches, and answers 404 to the rest.

    It answers 503 instead while one of the runtime keys ``unless`` is set.
    """
    routes = [
        {
            "match": match | {"runtime_fraction": {"runtime_key": key, "default_value": {}}},
            "direct_response": {"status": 503, "body": {"inline_string": f"{key}\n"}},
        }
        for key in unless
    ]
    routes += [
        {"match": match, "route": action},
        {"match": {"prefix": "/"}, "direct_response": {"status": 404}},
    ]
    manager = extension(
        "envoy.filters.network.http_connection_manager",
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix=name,
        route_config={"virtual_hosts": [{"name": name, "domains": ["*"], "routes": routes}]},
        http_filters=[ROUTER],
        request_headers_timeout="10s",
        common_http_protocol_options={"idle_timeout": "300s"},
    )
    chain: JSON = {"filters": [manager]}
    if tls is not None:
        chain["transport_socket"] = extension(
            "tls", "transport_sockets.tls.v3.DownstreamTlsContext", common_tls_context=tls
        )
        chain["transport_socket_connect_timeout"] = HANDSHAKE_TIMEOUT
    return {
        "name": f"{name}_listener",
        "address": address(bind),
        "enable_reuse_port": False,  # or another Envoy could answer for this one
        "filter_chains": [chain],
    }


# -- statistics ------------------------------------------------------------------------------------


def _stats_sinks(options: Options) -> Iterator[JSON]:
    for key, name, message in (
        ("envoy_statsd_url", "statsd", "StatsdSink"),
        ("envoy_dogstatsd_url", "dog_statsd", "DogStatsdSink"),
    ):
        if url := _text(options.config, key):
            yield {
                "name": f"envoy.stat_sinks.{name}",
                "typed_config": {
                    "@type": f"{TYPE_PREFIX}envoy.config.metrics.v3.{message}",
                    "address": _sink_address(key, url, options.environment),
                },
            }


def _sink_address(key: str, url: str, environment: Mapping[str, str]) -> JSON:
    """Parse a sink's URL. It may be one ``$VARIABLE``, or contain ``${HOST_IP}``."""
    if url.startswith("$") and not url.startswith("${"):
        shown, url = url, environment.get(url[1:], "")  # its value may be anything: do not show it
    else:
        shown, url = url, Template(url).safe_substitute(HOST_IP=environment.get("HOST_IP", ""))
    try:
        parts = urlsplit(url)
        if parts.scheme == "unix" and parts.path:
            return {"pipe": {"path": parts.path}}
        if parts.scheme == "udp" and parts.port and parts.hostname:
            found = bind_address(key, parts.netloc)
            return address(found)
    except ValueError as error:
        raise BadSetting(f"{key} must be udp://IP:port or unix:///path: {shown!r}") from error
    raise BadSetting(f"{key} must be udp://IP:port or unix:///path: {shown!r}")


def _stats_config(options: Options) -> JSON:
    config = options.config
    if given := config.get("envoy_stats_config_json"):
        return parse_json("envoy_stats_config_json", given)
    fixed = {
        "local_cluster": options.service,
        "consul.source.service": options.service,
        "consul.source.namespace": "default",
        "consul.source.partition": "default",
        "consul.source.datacenter": options.datacenter,
    }
    own = config.get("envoy_stats_tags") or []
    own = [own] if isinstance(own, str) else own  # Consul stores a list of one item as that item
    if not isinstance(own, list) or not all(isinstance(each, str) for each in own):
        raise BadSetting("envoy_stats_tags must be a list of strings")
    for tag in own:
        name, equals, value = tag.partition("=")
        fixed[name.lower()] = value if equals else "1"
    tags = [
        {"tag_name": f"consul.destination.{each}", "regex": _tag(each)} for each in _TARGET_TAGS
    ]
    tags.append(
        {"tag_name": "consul.upstream.service", "regex": r"^(?:tcp|http)\.upstream\.(([^.]+)\.)"}
    )
    tags += [{"tag_name": name, "fixed_value": value} for name, value in fixed.items() if value]
    return {"stats_tags": tags, "use_all_default_tags": True}


def _tag(name: str) -> str:
    """:data:`_TARGET` for a tag: Envoy cuts the first group out, and takes the second as value."""
    expression = _TARGET.replace(f"?P<{name}>", "")
    for other in (*_TARGET_TAGS, "trust_domain"):
        expression = expression.replace(f"?P<{other}>", "?:")
    return expression
