"""Validation rules for the configuration."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from lictor.registry.compat import durations
from lictor.registry.compat.error_text import problem_list
from lictor.registry.config_entries.validation import decode_entry, kind_of
from lictor.registry.errors import InvalidConfig, InvalidRequest

from .addresses import is_any
from .agent import AgentConfig
from .consul_directory import shared_directory
from .raft_timing import MAX_MULTIPLIER

MIN_LEAF_TTL: Final = 3600.0
MAX_LEAF_TTL: Final = 8760 * 3600.0
META_PAIRS: Final = 64
META_KEY: Final = 128
META_VALUE: Final = 512
_META_KEY: Final = re.compile(r"[a-zA-Z0-9_-]+")
_DATACENTER: Final = re.compile(r"[a-z0-9_-]+")
_ORIGIN: Final = re.compile(r"[a-z][a-z0-9+.-]*://[^/?#@*\s]+", re.IGNORECASE)
_CONTENT_PATH: Final = re.compile(r"[A-Za-z0-9/_-]+")
_PATH_PREFIX: Final = re.compile(r"(?!/v1(/|$))(/[A-Za-z0-9_-]+)*/?")
_VERSION: Final = re.compile(r"v[0-9]")
_RELEASE: Final = re.compile(r"[0-9]+\.[0-9]+\.[0-9]+([-+][0-9A-Za-z.+-]{1,32})?")
_BASE_URL: Final = re.compile(r"https?://[^/?#\s]+(/[^?#\s]*)?")
_HEADER_NAME: Final = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")

_LIMIT_MODES: Final = frozenset({"", "disabled", "permissive", "enforcing"})
_CA_PROVIDERS: Final = frozenset({"", "consul", "vault", "aws-pca"})


def check(config: AgentConfig, *, read: Callable[[Path], bytes]) -> None:
    """Validates ``config``.

    Raises:
        InvalidConfig: the first violated rule.
    """
    for problem in _problems(config, read):
        raise InvalidConfig(problem)


def _problems(config: AgentConfig, read: Callable[[Path], bytes]) -> Iterator[str]:
    yield from _early(config)
    yield from _cidrs(config)
    yield from _identity(config, read)
    yield from _servers(config)
    yield from _limits(config)
    yield from _history(config)
    yield from _meta(config)
    yield from _mesh(config)
    yield from _encryption(config)
    yield from _definitions(config)
    yield from _listeners(config)
    yield from (f"ui_config.metrics_proxy.{wrong}" for wrong in _metrics_proxy(config))


def _metrics_proxy(config: AgentConfig) -> Iterator[str]:
    """The messages do not echo values, which may be secrets."""
    proxy = config.ui_config.metrics_proxy
    if proxy.base_url and not _BASE_URL.fullmatch(proxy.base_url):
        yield "base_url must be an http or https URL without a query"
    if not all(path.startswith("/") for path in proxy.path_allowlist):
        yield "path_allowlist takes only paths that begin with a slash"
    for at, header in enumerate(proxy.add_headers):
        name, value = header.get("name"), header.get("value")
        is_named = isinstance(name, str) and _HEADER_NAME.fullmatch(name)
        if not (is_named and isinstance(value, str) and value.isprintable()):
            yield f"add_headers[{at}] must have the name and the value of a header"


def _early(config: AgentConfig) -> Iterator[str]:
    for name in ("sidecar", "expose"):
        low, high = (getattr(config.ports, f"{name}_{end}_port") for end in ("min", "max"))
        if high < low:
            yield (
                f"ports.{name}_min_port ({low}) is above ports.{name}_max_port ({high}); 0 for "
                "both turns the range off"
            )
    multiplier = config.performance.raft_multiplier
    if not 1 <= multiplier <= MAX_MULTIPLIER:
        yield f"performance.raft_multiplier is {multiplier}; use 1 to {MAX_MULTIPLIER}"
    if is_any(config.advertise_lan):
        yield (
            f"advertise_addr is the wildcard {config.advertise_lan}; give an address that other "
            "agents can reach"
        )
    if is_any(config.advertise_wan):
        yield (
            f"advertise_addr_wan is the wildcard {config.advertise_wan}; give an address that "
            "other datacenters can reach"
        )


def _cidrs(config: AgentConfig) -> Iterator[str]:
    for path, networks in (
        ("serf_lan_allowed_cidrs", config.serf_lan_allowed_cidrs),
        ("serf_wan_allowed_cidrs", config.serf_wan_allowed_cidrs),
        ("http_config.allow_write_http_from", config.http_config.allow_write_http_from),
    ):
        if wrong := [f'"{network}"' for network in networks if not _is_cidr(network)]:
            yield f"{path} takes networks such as 10.0.0.0/8, not {', '.join(wrong)}"
    if not _PATH_PREFIX.fullmatch(prefix := config.http_config.path_prefix):
        yield f"http_config.path_prefix: {prefix!r} is not of the form /name, or starts with /v1"
    if config.api_compatibility != "1.22":
        yield (
            f'api_compatibility is "{config.api_compatibility}", but agents give only the '
            'responses of Consul 1.22. Set "1.22" with Lictor 0.6.0, test your programs, and then '
            "upgrade."
        )
    for origin in config.http_config.trusted_origins:
        if not _ORIGIN.fullmatch(origin):
            yield f"http_config.trusted_origins: {origin!r} is not of the form scheme://host[:port]"


def _is_cidr(text: str) -> bool:
    try:
        ipaddress.ip_network(text, strict=False)
    except ValueError:
        return False
    return "/" in text


def _identity(config: AgentConfig, read: Callable[[Path], bytes]) -> Iterator[str]:
    if not config.datacenter:
        yield "datacenter is empty; give a name, or leave it out for dc1"
    if not _DATACENTER.fullmatch(config.datacenter):
        yield f'datacenter is "{config.datacenter}"; use letters, digits, dashes and underscores'
    if not config.data_dir and not config.dev:
        yield (
            "data_dir is not set. Set it or -data-dir, or try `lictor agent -dev`, which needs "
            "none."
        )
    if not config.dev and _is_file(Path(config.data_dir), read):
        yield f'data_dir "{config.data_dir}" is a file; give a directory'
    yield from _consul_data_dir(config, read)
    if not _DATACENTER.fullmatch(config.primary_datacenter):
        yield (
            f'primary_datacenter is "{config.primary_datacenter}"; use letters, digits, dashes '
            "and underscores"
        )
    if not _RELEASE.fullmatch(config.version):
        yield f'version is "{config.version}"; use the form 1.22.0'
    path = config.ui_config.content_path
    if not _CONTENT_PATH.fullmatch(path):
        yield (
            f'ui_config.content_path is "{path}"; use letters, digits, dashes, underscores and '
            "slashes"
        )
    if _VERSION.search(path):
        yield (
            f'ui_config.content_path is "{path}", but a "v" before a digit is reserved for the API'
        )


def _consul_data_dir(config: AgentConfig, read: Callable[[Path], bytes]) -> Iterator[str]:
    if config.consul_data_dir and (config.dev or (config.server and not config.import_snapshot)):
        yield (
            "consul_data_dir is for client agents, and for servers with import_snapshot; "
            'see "Start the servers" in docs/guides/migrating.md'
        )
    if config.import_snapshot and not config.server:
        yield "import_snapshot is for servers; remove it, or set server = true"
    if config.import_accept_loss and not config.import_snapshot:
        yield "import_accept_loss needs import_snapshot"
    if problem := shared_directory(config.data_dir, config.consul_data_dir, read):
        yield problem


def _is_file(path: Path, read: Callable[[Path], bytes]) -> bool:
    try:
        read(path)
    except OSError:
        return False
    return True


def _servers(config: AgentConfig) -> Iterator[str]:
    if config.bootstrap_expect < 0:
        yield f"bootstrap_expect is {config.bootstrap_expect}; use 0 or more"
    if config.advertise_reconnect_timeout and config.server:
        yield "advertise_reconnect_timeout is for client agents; remove it from this server"
    if config.bootstrap and not config.server:
        yield "bootstrap is for servers; remove it, or set server = true"
    if config.bootstrap_expect and not config.server:
        yield "bootstrap_expect is for servers; remove it, or set server = true"
    if config.bootstrap_expect and config.bootstrap:
        yield (
            "bootstrap and bootstrap_expect exclude each other; for several servers, keep "
            "bootstrap_expect"
        )


MAX_UDP_SOCKETS: Final = 16


def _history(config: AgentConfig) -> Iterator[str]:
    history = config.history
    if not (0 < history.max_age < 2**32 and 0 < history.max_bytes < 2**40):
        yield "history.max_age and history.max_bytes must be positive; history.enabled turns it off"
    if history.warn_below < 0:
        yield f"history.warn_below is {history.warn_below}; use 0 or more"
    if any(not prefix or prefix.startswith("/") for prefix in history.exclude):
        yield 'history.exclude takes prefixes of keys, not empty and without a leading "/"'
    if not 0 <= history.audit_max_bytes < 2**40:
        yield f"history.audit_max_bytes is {history.audit_max_bytes}; use 0 or more, below 1 TiB"
    if history.audit_file and not (config.server and history.enabled and history.audit_max_bytes):
        yield "history.audit_file needs a server with the audit log turned on"


def _limits(config: AgentConfig) -> Iterator[str]:
    for path, value in (
        ("autopilot.max_trailing_logs", config.autopilot.max_trailing_logs),
        ("advertise_reconnect_timeout", config.advertise_reconnect_timeout),
        ("server_rejoin_age_max", config.server_rejoin_age_max),
        ("http_config.read_header_timeout", config.http_config.read_header_timeout),
        ("http_config.read_timeout", config.http_config.read_timeout),
        ("http_config.write_timeout", config.http_config.write_timeout),
        ("http_config.idle_timeout", config.http_config.idle_timeout),
        ("dns_config.a_record_limit", config.dns_config.a_record_limit),
        ("dns_config.udp_answer_limit", config.dns_config.udp_answer_limit),
    ):
        if value < 0:
            yield f"{path} is {value}; use 0 or more"
    if not 1 <= (sockets := config.dns_config.udp_sockets) <= MAX_UDP_SOCKETS:
        limit = MAX_UDP_SOCKETS
        yield f"dns_config.udp_sockets is {sockets}; use 1 to {limit}"
    if (mode := config.limits.request_limits.mode) not in _LIMIT_MODES:
        yield f'limits.request_limits.mode is "{mode}"; use disabled, permissive or enforcing'
    if (strategy := config.dns_config.recursor_strategy) not in {"", "sequential", "random"}:
        yield f'dns_config.recursor_strategy is "{strategy}"; use sequential or random'
    if config.check_output_max_size < 1:
        yield (
            f"check_output_max_size is {config.check_output_max_size}; use 1 or more, or set "
            "discard_check_output to store none"
        )
    if config.cache.entry_fetch_max_burst <= 0:
        burst = config.cache.entry_fetch_max_burst
        yield f"cache.entry_fetch_max_burst is {burst}; use 1 or more"
    if config.cache.max_bytes and config.cache.max_bytes < 1 << 20:
        yield f"cache.max_bytes is {config.cache.max_bytes}; use 1 MiB or more, or 0"
    if config.cache.entry_fetch_rate < 0:
        rate = config.cache.entry_fetch_rate
        yield f"cache.entry_fetch_rate is {rate:g}; use a positive rate"


def _meta(config: AgentConfig) -> Iterator[str]:
    yield from (f"node_meta: {wrong}" for wrong in meta_problems(config.node_meta))


def meta_problems(meta: dict[str, str]) -> Iterator[str]:
    """Yields the problems in node or service metadata."""
    if len(meta) > META_PAIRS:
        yield f"it has {len(meta)} pairs, and the limit is {META_PAIRS}"
    for key, value in meta.items():
        if wrong := _meta_problem(key, value):
            yield f'the key "{key}" {wrong}'


def _meta_problem(key: str, value: str) -> str | None:
    if not key:
        return "is empty"
    if not _META_KEY.fullmatch(key):
        return "may have only letters, digits, dashes and underscores"
    if len(key) > META_KEY:
        return f"has more than {META_KEY} characters"
    if key.startswith("consul-"):
        return 'starts with "consul-", which the agent keeps for its own keys'
    if len(value) > META_VALUE:
        return f"has a value of more than {META_VALUE} characters"
    return None


def _mesh(config: AgentConfig) -> Iterator[str]:
    connect = config.connect
    if (policy := config.default_intention_policy) not in {"", "allow", "deny"}:
        yield f'default_intention_policy is "{policy}"; use allow or deny'
    if connect.enable_mesh_gateway_wan_federation and not connect.enabled:
        yield "connect.enable_mesh_gateway_wan_federation is set, but connect.enabled is off"
    if connect.enable_mesh_gateway_wan_federation and not config.server:
        yield "connect.enable_mesh_gateway_wan_federation is for servers only"
    if connect.enable_mesh_gateway_wan_federation and config.retry_join_wan:
        yield "connect.enable_mesh_gateway_wan_federation and retry_join_wan exclude each other"
    if connect.enabled and connect.ca_provider not in _CA_PROVIDERS:
        yield f'connect.ca_provider is "{connect.ca_provider}"; use consul or vault'
    if connect.enabled and connect.ca_provider == "consul":
        yield from _leaf_problems(connect.ca_config)
    for at, entry in enumerate(config.config_entries.bootstrap):
        try:
            decode_entry(*kind_of(entry))
        except InvalidRequest as error:
            yield f"config_entries.bootstrap[{at}]: {error}"


def _leaf_problems(ca_config: dict[str, Any]) -> Iterator[str]:
    given = {key.replace("_", "").lower(): value for key, value in ca_config.items()}
    text = given.get("leafcertttl")
    if not isinstance(text, str):
        return
    try:
        ttl = durations.parse(text)
    except durations.InvalidDuration as error:
        yield f"connect.ca_config.leaf_cert_ttl: {error}"
        return
    if ttl < MIN_LEAF_TTL:
        yield f"connect.ca_config.leaf_cert_ttl is {text}; use 1h or more"
    if ttl > MAX_LEAF_TTL:
        yield f"connect.ca_config.leaf_cert_ttl is {text}; use 8760h or less"


def _encryption(config: AgentConfig) -> Iterator[str]:
    if config.auto_encrypt.allow_tls and not config.server:
        yield "auto_encrypt.allow_tls is for servers; a client agent takes auto_encrypt.tls"
    if (at := base64_error(config.encrypt)) is not None:
        source = f"the key in {config.encrypt_file}" if config.encrypt_file else "encrypt"
        yield f"{source} is not valid base64 at offset {at}; `lictor keygen` makes a key"


_BASE64: Final = re.compile(r"[A-Za-z0-9+/]")


def base64_error(text: str) -> int | None:
    """The offset of the first base64 error; ``None`` if ``text`` is valid."""
    body = text.replace("\r", "").replace("\n", "")
    for at, char in enumerate(body):
        if _BASE64.fullmatch(char):
            continue
        padding = 4 - at % 4
        if char != "=" or padding > 2 or not body.startswith("=" * padding, at):
            return at
        return at + padding if len(body) > at + padding else None
    return len(body) // 4 * 4 if len(body) % 4 else None


def _definitions(config: AgentConfig) -> Iterator[str]:
    errors: list[str] = []
    for service in config.services:
        name = service.get("Name", "")
        errors += [
            f'service "{name}": meta: {wrong}' for wrong in meta_problems(service.get("Meta", {}))
        ]
        if wrong := _weights_problem(service.get("Weights", {})):
            errors.append(f'service "{name}": {wrong}')
    if errors:
        yield problem_list(errors)
    for service in config.services:
        if errors := list(_proxy_problems(service)):
            yield f'service "{service.get("Name", "")}": {problem_list(errors)}'


def _weights_problem(weights: dict[str, Any]) -> str | None:
    if weights.get("Passing", 1) < 1:
        return "weights.passing takes 1 or more"
    if any(not 0 <= weight <= 65_535 for weight in weights.values()):
        return "weights take numbers from 0 to 65535"
    return None


def _proxy_problems(service: dict[str, Any]) -> Iterator[str]:
    if service.get("Kind") != "connect-proxy":
        return
    if not service.get("Proxy", {}).get("DestinationServiceName"):
        yield "a connect-proxy needs proxy.destination_service_name"
    if not service.get("Port") and not service.get("SocketPath"):
        yield "a connect-proxy needs a port or a socket_path"


def _listeners(config: AgentConfig) -> Iterator[str]:
    """No two interfaces may share an address and a port."""
    listeners, ports = config.listeners, config.ports
    taken: dict[str, str] = {}
    for name, addresses in (
        ("DNS", listeners.dns),
        ("HTTP", listeners.http),
        ("HTTPS", listeners.https),
        ("gRPC", listeners.grpc),
        ("gRPC TLS", listeners.grpc_tls),
    ):
        for address in addresses:
            if address.text in taken:
                yield (
                    f"{taken[address.text]} and {name} both use {address.text}; give one of them "
                    "another port"
                )
            taken[address.text] = name
    advertised = [
        ("server RPC", config.advertise_lan, ports.server),
        ("LAN gossip", config.advertise_lan, ports.serf_lan),
    ]
    if config.server and ports.serf_wan > 0:
        advertised.append(("WAN gossip", config.advertise_wan, ports.serf_wan))
    for name, host, port in advertised:
        address_text = f"{host}:{port}"
        if address_text in taken:
            yield (
                f"{taken[address_text]} and {name} both use {address_text}; give one of them "
                "another port"
            )
        taken[address_text] = name
