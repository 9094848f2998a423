"""What an agent's configuration exposes to other hosts, for ``lictor doctor``."""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from lictor.raft.config import DIVERGED
from lictor.registry.model.operator.agents import IN_USE, SelfCheck
from lictor.runtime.interfaces import Disk

from .agent import AgentConfig
from .tls_files import TLSFiles, is_issued, periods, read_tls_files

LAN_KEYRING: Final = Path("serf/local.keyring")


def self_check(
    config: AgentConfig, disk: Disk, *, foreign: dict[str, str], in_use: tuple[TLSFiles, ...] = ()
) -> SelfCheck:
    """The exposure of an agent with this configuration, and what its files show.

    ``foreign`` has the agents of other clusters that it has refused, and ``in_use`` what its TLS
    files held when it loaded them.
    """
    is_anonymous = not config.acl.enabled or config.acl.default_policy == "allow"
    listeners = config.listeners.http
    if not config.tls.https.verify_incoming:
        listeners += config.listeners.https
    remote = [each.text for each in listeners if not (each.is_unix or _is_loopback(each.host))]
    is_open = is_anonymous and not config.http_config.allow_write_http_from
    why = open_port_reason(config, disk.names)
    valid = periods(read_tls_files(config.tls, disk))
    substituted = {path for files in in_use for path in files.substituted}
    valid |= {path: used for path, used in periods(in_use).items() if path in substituted}
    loaded = ((path, used) for path, used in periods(in_use).items() if any(used))
    valid |= {path + IN_USE: used for path, used in loaded if used != valid.get(path)}
    return SelfCheck(
        open_server_port=why and f"its server port {config.listeners.rpc.text} is open: {why}",
        open_api=remote[0] if remote and is_open else "",
        connect_enabled=config.connect.enabled,
        foreign_agents=foreign,
        diverged=_diverged(config, disk),
        certificates={path: end for path, (_, end) in valid.items()},
        issued_certificates=tuple(sorted({it.cert_path for it in in_use if is_issued(it.chain)})),
        certificate_starts={path: start for path, (start, _) in valid.items()},
    )


def _diverged(config: AgentConfig, disk: Disk) -> tuple[str, ...]:
    if not config.server or config.dev or not config.data_dir:
        return ()
    directory = Path(config.data_dir) / "raft"
    try:
        names = disk.names(directory)
    except OSError:
        return ()  # such a disk is reported as a storage fault
    return tuple(str(directory / name) for name in names if name.startswith(DIVERGED))


def open_port_reason(config: AgentConfig, names: Callable[[Path], Sequence[str]]) -> str:
    """Why any host that reaches the server port can become a server; empty if it cannot.

    ``names`` lists a directory: a keyring in the data directory counts as a gossip key.
    """
    if not config.server or config.acl.enabled or config.tls.internal_rpc.verify_incoming:
        return ""
    if _is_loopback(config.listeners.rpc.host):
        return ""
    if not config.encrypt and not _has_keyring(config, names):
        return "there is neither a gossip key (encrypt) nor tls.internal_rpc.verify_incoming"
    if not config.encrypt_verify_incoming:
        return (
            "encrypt_verify_incoming = false admits peers without the gossip key, and "
            "tls.internal_rpc.verify_incoming is off"
        )
    return ""


def serves_other_networks(config: AgentConfig) -> bool:
    """Whether HTTP or gRPC listens beyond loopback, or on a socket that a container can mount."""
    of = config.listeners
    return not all(_is_loopback(it.host) for it in (*of.http, *of.https, *of.grpc, *of.grpc_tls))


def _is_loopback(host: str) -> bool:
    with suppress(ValueError):
        return ipaddress.ip_address(host).is_loopback
    return False


def _has_keyring(config: AgentConfig, names: Callable[[Path], Sequence[str]]) -> bool:
    if config.dev or not config.data_dir or config.disable_keyring_file:
        return False
    with suppress(OSError):  # not there yet, or not readable by the user who validates
        return LAN_KEYRING.name in names(Path(config.data_dir) / LAN_KEYRING.parent)
    return False
