"""Warnings about implemented settings that the rest of a configuration leaves without effect."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from operator import attrgetter
from typing import Any, Final, TypeAlias

from lictor.raft.config import RaftConfig

from .agent import AgentConfig
from .ignored_settings import no_effect
from .keys import table
from .legacy import lookup
from .raft_timing import DEFAULT_MULTIPLIER

Unused: TypeAlias = tuple[str | tuple[str, ...], str]
"""One or more prefixes of settings, and why they have no effect."""

_SERVERS_ONLY: Final = (
    "acl.token_ttl",
    "autopilot.",
    "connect.flows.",
    "gossip_wan.",
    "history.",
    "limits.request_limits.",
    "limits.rpc_handshake_timeout",
    "limits.rpc_max_conns_per_client",
    "limits.state_max_bytes",
    "raft_",
    "reconnect_timeout_wan",
    "retry_max_wan",
    "server_rejoin_age_max",
    "snapshot_agent.",
)
"""Without ``retry_interval_wan``, which ``lictor init`` writes for every host."""


def unused_settings(config: AgentConfig, given: Mapping[str, Any]) -> Iterator[str]:
    """One warning for each of the ``given`` settings that is not the default, and is not used."""
    rules = [*_by_role(config), *_by_feature(config), *_by_value(config)]
    rules += [*_by_listener(config), *_by_tls(config), *_by_dns(config)]
    for path, _, default, key in table(AgentConfig):
        is_given = key.support == "implemented" and lookup(given, path) is not None
        if is_given and attrgetter(path)(config) != default:
            reasons = [why for prefixes, why in rules if path.startswith(prefixes)]
            if reasons:
                yield no_effect(path, reasons[0])
    if lookup(given, "ports.grpc") and _has_only_plaintext_grpc(config):
        yield (
            f"ports.grpc ({config.ports.grpc}) is always plaintext, although this agent has a TLS "
            "certificate, and it carries tokens and private keys. For TLS, set ports.grpc_tls."
        )


def _has_only_plaintext_grpc(config: AgentConfig) -> bool:
    listeners = config.listeners
    has_certificate = config.tls.grpc.cert_file or config.auto_encrypt.tls
    return bool(has_certificate and listeners.grpc and not listeners.grpc_tls)


def _by_role(config: AgentConfig) -> Iterator[Unused]:
    if not config.server:
        yield _SERVERS_ONLY, "Only servers use it."
        return
    yield ("limits.rpc_rate", "limits.rpc_max_burst"), "Servers use `limits.request_limits`."
    if config.primary_datacenter == config.datacenter:
        yield "acl.token_ttl", "In the primary datacenter, a change to a token applies at once."
    if config.dev:
        yield "server_rejoin_age_max", "Dev mode stores nothing."


def _by_feature(config: AgentConfig) -> Iterator[Unused]:
    limits = config.limits
    if not config.log_file:
        yield "log_rotate_", "It needs `log_file`."
    if not config.snapshot_agent.local_storage.path:
        yield "snapshot_agent.snapshot.", "It needs `snapshot_agent.local_storage.path`."
    if not config.history.enabled:
        yield ("history.max_", "history.audit_", "history.warn_"), "It needs `history.enabled`."
    if not config.acl.enabled:
        yield "acl.token_ttl", "It needs `acl.enabled`."
    if not config.connect.flows.max_count:
        yield "connect.flows.max_age", "`connect.flows.max_count` is 0, so no flows are stored."
    if limits.rpc_rate <= 0:
        yield "limits.rpc_max_burst", "It needs `limits.rpc_rate`."
    if limits.request_limits.mode in {"", "disabled"}:
        rates = ("limits.request_limits.read_rate", "limits.request_limits.write_rate")
        yield rates, "`limits.request_limits.mode` is disabled."


def _by_value(config: AgentConfig) -> Iterator[Unused]:
    limits = config.limits
    if config.performance.raft_multiplier < DEFAULT_MULTIPLIER:
        yield "performance.raft_multiplier", "The default of 5 already has the shortest timeouts."
    if config.history.warn_below > config.history.max_age / 10:
        yield "history.warn_below", "A tenth of `history.max_age` is less, and applies."
    if limits.txn_max_req_len < limits.kv_max_value_size:
        yield "limits.txn_max_req_len", "`limits.kv_max_value_size` is larger, and applies."
    if limits.kv_max_value_size > (most := RaftConfig().max_entry_bytes):
        yield "limits.kv_max_value_size", f"The limit of any write applies: {most} bytes."


def _by_listener(config: AgentConfig) -> Iterator[Unused]:
    listeners = config.listeners
    if not listeners.grpc_tls:
        yield ("tls.grpc.", "addresses.grpc_tls"), "It needs `ports.grpc_tls`."
    if not listeners.https:
        yield ("tls.https.verify_", "tls.https.tls_", "addresses.https"), "It needs `ports.https`."
        if not config.enable_agent_tls_for_checks:  # checks use its files
            yield "tls.https.", "It needs `ports.https`."
    if not (listeners.https or listeners.grpc_tls):
        why = "It needs `ports.https` or `ports.grpc_tls`."
        yield "limits.https_handshake_timeout", why
        if not config.server:
            yield "tls.defaults.verify_incoming", why


def _by_dns(config: AgentConfig) -> Iterator[Unused]:
    dns = config.dns_config
    if not config.recursors:
        yield "dns_config.recursor_", "It needs `recursors`."
    if not dns.use_cache:
        yield "dns_config.cache_max_age", "It needs `dns_config.use_cache`."
    if not (dns.allow_stale or dns.use_cache):
        yield "dns_config.max_stale", "It needs `dns_config.allow_stale`."
    if dns.cache_max_age > dns.max_stale:
        yield "dns_config.cache_max_age", "`dns_config.max_stale` is less, and applies."


def _by_tls(config: AgentConfig) -> Iterator[Unused]:
    if not config.auto_encrypt.tls:
        paths = ("tls.grpc.use_auto_cert", "auto_encrypt.dns_san", "auto_encrypt.ip_san")
        yield paths, "It needs `auto_encrypt.tls`."
    tls = config.tls
    for name, users in {
        "defaults": (tls.internal_rpc, tls.https, tls.grpc),
        "internal_rpc": (tls.internal_rpc,),
        "https": (tls.https,),
        "grpc": (tls.grpc,),
    }.items():
        if not any(each.cert_file and each.key_file for each in users):
            pair = (f"tls.{name}.cert_file", f"tls.{name}.key_file")
            yield pair, "TLS needs both `cert_file` and `key_file`."
        if all(each.ca_file for each in users):
            yield f"tls.{name}.ca_path", "`ca_file` is set, and replaces it."
        if all(each.tls_min_version == "TLSv1_3" for each in users):
            yield f"tls.{name}.tls_cipher_suites", "The suites of TLS 1.3 are fixed."
