"""The rules that a valid configuration must also meet before an agent starts with it."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterator
from typing import Final

from lictor.registry.errors import InvalidConfig

from .addresses import is_ip
from .agent import AgentConfig
from .cloud_join import parse_query

LOG_LEVELS: Final = ("TRACE", "DEBUG", "INFO", "WARN", "ERR", "ERROR")
KEY_SIZES: Final = frozenset({16, 24, 32})
"""Bytes in a gossip key: AES-128, 192 or 256."""

PROTOCOLS: Final = (2, 3)
RAFT_PROTOCOLS: Final = (1, 3)
_TLS_VERSIONS: Final = frozenset({"", "TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3", "TLS_AUTO"})
_DOWN_POLICIES: Final = frozenset({"allow", "deny", "extend-cache", "async-cache"})
_UUID: Final = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_DNS_NAME: Final = re.compile(r"[A-Za-z0-9*_.-]{1,253}")


def check_start(config: AgentConfig) -> None:
    """Rejects a valid configuration that an agent cannot run with.

    Raises:
        InvalidConfig: the first problem found.
    """
    for problem in _problems(config):
        raise InvalidConfig(problem)


def _problems(config: AgentConfig) -> Iterator[str]:
    if config.log_level.upper() not in LOG_LEVELS:
        known = ", ".join(LOG_LEVELS)
        yield f'log_level is "{config.log_level}"; use one of {known}'
    yield from _auto_encrypt(config)
    yield from _tls(config)
    yield from _joining(config)
    if config.node_id and not _UUID.fullmatch(config.node_id):
        yield f'node_id "{config.node_id}" is not a UUID; leave it out to have one generated'
    if config.encrypt and len(base64.b64decode(config.encrypt)) not in KEY_SIZES:
        source = f"encrypt_file {config.encrypt_file}" if config.encrypt_file else "encrypt"
        yield f"{source} needs a key of 16, 24 or 32 bytes; `lictor keygen` makes one"
    low, high = PROTOCOLS
    if not low <= config.protocol <= high:
        yield f"protocol is {config.protocol}; use {low} to {high}, or leave it out"
    if config.raft_protocol and not RAFT_PROTOCOLS[0] <= config.raft_protocol <= RAFT_PROTOCOLS[1]:
        yield (
            f"raft_protocol is {config.raft_protocol}; use {RAFT_PROTOCOLS[0]} to "
            f"{RAFT_PROTOCOLS[1]}, or leave it out"
        )
    if config.acl.enabled and config.acl.default_policy not in {"allow", "deny"}:
        yield f'acl.default_policy is "{config.acl.default_policy}"; use allow or deny'
    if config.acl.enabled and config.acl.down_policy not in _DOWN_POLICIES:
        yield (
            f'acl.down_policy is "{config.acl.down_policy}"; use allow, deny, extend-cache or '
            "async-cache"
        )
    if lacks_default_policy(config):
        yield (
            'a server with ACLs needs acl.default_policy. Set it to "deny" to refuse what no rule '
            'grants, or to "allow" to keep everything open that no rule denies'
        )


def lacks_default_policy(config: AgentConfig) -> bool:
    """Whether the agent is a server with ACLs that does not say what happens without a rule."""
    return config.server and config.acl.enabled and not config.has_default_policy


def _joining(config: AgentConfig) -> Iterator[str]:
    for path, addresses in (
        ("retry_join", config.retry_join),
        ("retry_join_wan", config.retry_join_wan),
    ):
        for address in addresses:
            try:
                parse_query(address)
            except InvalidConfig as error:
                yield f"{path}: {error}"
    if any("=" in address for address in (*config.start_join, *config.start_join_wan)):
        yield "cloud auto-join works in retry_join and retry_join_wan only"


def _auto_encrypt(config: AgentConfig) -> Iterator[str]:
    settings, rpc = config.auto_encrypt, config.tls.internal_rpc
    if settings.tls and config.server:
        yield "auto_encrypt.tls is for client agents; a server takes auto_encrypt.allow_tls"
    if settings.tls and not (rpc.ca_file or rpc.ca_path):
        yield "auto_encrypt.tls needs ca_file or ca_path, to verify the servers."
    if settings.allow_tls and not (rpc.cert_file and rpc.key_file):
        yield "auto_encrypt.allow_tls needs the server's own cert_file and key_file."
    for address in settings.ip_san:
        if not is_ip(address):
            yield f'auto_encrypt.ip_san: "{address}" is not an IP address'
    for name in settings.dns_san:
        if not _DNS_NAME.fullmatch(name):
            yield f'auto_encrypt.dns_san: "{name}" is not a DNS name'


def _tls(config: AgentConfig) -> Iterator[str]:
    for interface in (config.tls.internal_rpc, config.tls.https, config.tls.grpc):
        if interface.tls_min_version not in _TLS_VERSIONS:
            yield (
                f'tls_min_version is "{interface.tls_min_version}"; use TLSv1_0, TLSv1_1, '
                "TLSv1_2 or TLSv1_3"
            )
        has_ca = bool(interface.ca_file or interface.ca_path)
        given = config.auto_encrypt.tls  # the servers provide a certificate
        outgoing = interface.verify_outgoing or interface.verify_server_hostname
        if outgoing and interface is config.tls.internal_rpc and not has_ca:
            yield (
                "verify_outgoing and verify_server_hostname need ca_file or ca_path, to verify "
                "the servers"
            )
        if interface.verify_incoming and not has_ca:
            yield "verify_incoming needs ca_file or ca_path, to verify the callers"
        if interface.verify_incoming and not (
            (interface.cert_file and interface.key_file) or given
        ):
            yield (
                "verify_incoming needs the agent's own cert_file and key_file, or auto_encrypt.tls"
            )
