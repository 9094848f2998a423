"""The settings and units of the servers that run on a host during a live migration. Sans-IO.

Only a client agent can be swapped. So a second server of Consul takes over the vote, and the first
starts again as a client. Lictor's server runs beside both, until the swapped agent can replace it.
"""

from __future__ import annotations

import base64
import hmac
import json
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from lictor.cli.commands.install.layout import UNITS
from lictor.registry.config import AgentConfig, Listen
from lictor.registry.config.legacy import put, take

from .record import MOVE, Replaced

LOOPBACK: Final = "127.0.0.1"
GRPC_TLS_SINCE: Final = (1, 14)
"""The first version of Consul with the port ``grpc_tls``. Older ones refuse the setting."""

_HEADER: Final = "# Part of a live move. `lictor install` removes it afterwards.\n"
_OF_THE_FIRST_AGENT: Final = re.compile(
    r"services|checks|watches|node_(id|meta)|addresses|unix_sockets|ports|telemetry|snapshot_agent"
    r"|(pid|log)_file|ui(_\w+)?|(start|retry)_join|bootstrap\w*|auto_reload_config|recursors"
)


class Side(NamedTuple):
    """A temporary server of Consul or of Lictor, whose ports are the usual ones plus ``offset``."""

    name: str
    offset: int

    @property
    def unit(self) -> str:
        """The name of the server's unit."""
        return f"lictor-move-{self.name}.service"

    @property
    def data_dir(self) -> Path:
        """The server's data directory."""
        return Path(f"/var/lib/lictor-move-{self.name}")

    @property
    def config_file(self) -> Path:
        """The file with all the server's settings."""
        return MOVE / f"{self.name}.json"

    @property
    def http(self) -> str:
        """The server's HTTP address on this host."""
        return f"{LOOPBACK}:{8500 + self.offset}"

    @property
    def gossip_port(self) -> int:
        """The server's port for LAN gossip."""
        return 8301 + self.offset

    def join_addresses(self, hosts: Sequence[str]) -> list[str]:
        """Where the servers of this kind gossip."""
        return [Listen(host, self.gossip_port).text for host in hosts]


CONSUL: Final = Side("consul", 10_000)
LICTOR: Final = Side("lictor", 20_000)


def derived_key(consul_key: str) -> str:
    """A gossip key that differs from Consul's, and that each host finds by itself."""
    digest = hmac.digest(base64.b64decode(consul_key), b"lictor live move", "sha256")
    return base64.b64encode(digest).decode()


def consul_settings(
    given: Mapping[str, Any], config: AgentConfig, hosts: Sequence[str], version: tuple[int, ...]
) -> dict[str, Any]:
    """The settings of Consul's second server. Its API gets the address and TLS of its RPC."""
    settings, rpc = _side_settings(CONSUL, given, config, hosts), config.tls.internal_rpc
    settings["retry_join"].append(Listen(config.advertise_lan, config.ports.serf_lan).text)
    if version >= GRPC_TLS_SINCE:
        settings["ports"]["grpc_tls"] = -1
    bind = config.listeners.rpc.host
    if not rpc.cert_file:
        is_covered = bind in {LOOPBACK, "0.0.0.0", "::"}  # noqa: S104
        return settings | {"addresses": {"http": bind if is_covered else f"{LOOPBACK} {bind}"}}
    settings["ports"]["https"] = 8501 + CONSUL.offset
    settings["addresses"] = {"https": bind}
    if "tls" in settings:
        names = ("ca_file", "ca_path", "cert_file", "key_file", "verify_incoming")
        put(settings, "tls.https", {name: getattr(rpc, name) for name in names})
    else:
        settings["verify_incoming_https"] = rpc.verify_incoming
    return settings


def lictor_settings(
    given: Mapping[str, Any], config: AgentConfig, hosts: Sequence[str], *, management: str
) -> dict[str, Any]:
    """The settings of Lictor's server, which accepts the token ``management`` before the import."""
    settings = _side_settings(LICTOR, given, config, hosts)
    settings["bootstrap_expect"] = len(hosts)
    settings["ports"]["grpc_tls"] = -1
    if config.acl.enabled:
        take(settings, "acl_master_token")
        take(settings, "acl.tokens.master")
        put(settings, "acl.tokens.initial_management", management)
    return settings


def _side_settings(
    side: Side, given: Mapping[str, Any], config: AgentConfig, hosts: Sequence[str]
) -> dict[str, Any]:
    kept = {name: value for name, value in given.items() if not _OF_THE_FIRST_AGENT.fullmatch(name)}
    ports = {"server": 8300, "serf_lan": 8301, "serf_wan": 8302, "http": 8500}
    return kept | {
        "node_name": f"{config.node_name}-{side.name}",
        "disable_host_node_id": True,
        "data_dir": str(side.data_dir),
        "client_addr": LOOPBACK,
        "ports": {name: port + side.offset for name, port in ports.items()} | {"dns": -1},
        "retry_join": side.join_addresses(hosts),
        "retry_interval": "5s",
        "leave_on_terminate": False,
    }


def side_files(
    side: Side, settings: Mapping[str, Any], program: str, old: Replaced
) -> dict[str, str]:
    """The settings and the unit of ``side``, by path. The unit copies Consul's sandbox."""
    lines = (it for it in old.service_lines if not it.startswith(("RuntimeDirectory", "Exec")))
    unit = [
        "[Unit]",
        f"Description=The server of {side.name.title()} during a live move",
        "Wants=network-online.target",
        "After=network-online.target",
        "StartLimitIntervalSec=0",
        "[Service]",
        "LimitNOFILE=65536",
        *lines,
        f"ExecStart={_command([program, 'agent', f'-config-file={side.config_file}'])}",
        f"StateDirectory={side.data_dir.name}",
        "StateDirectoryMode=0700",
        "Restart=on-failure",
        "RestartSec=5",
        "[Install]",
        "WantedBy=multi-user.target",
    ]
    return {
        str(side.config_file): json.dumps(settings, indent=2) + "\n",
        str(UNITS / side.unit): _HEADER + "\n".join(unit) + "\n",
    }


def client_drop_in(words: Sequence[str], config: AgentConfig, hosts: Sequence[str]) -> str:
    """The drop-in that makes Consul's agent a client. Its flags come last, and so override."""
    flags = [f"-retry-join={it}" for it in CONSUL.join_addresses(hosts)]
    if config.auto_encrypt.tls:  # it asks for its certificate before it gossips
        flags.append(f"-server-port={8300 + CONSUL.offset}")
    if config.server:
        flags += ["-server=false", "-bootstrap=false", "-bootstrap-expect=0"]
    if config.auto_encrypt.allow_tls:
        flags.append("-hcl=auto_encrypt { allow_tls = false }")
    return f"{_HEADER}[Service]\nExecStart=\nExecStart={_command([*words, *flags])}\n"


def start_flags(config: AgentConfig, hosts: Sequence[str], directory: Path) -> tuple[str, ...]:
    """The flags of ``lictor migrate start`` on a server's host, without the token's."""
    rpc = config.tls.internal_rpc
    scheme, port = ("https", 8501) if rpc.cert_file else ("http", 8500)
    flags = [f"-consul-addr={scheme}://{Listen(it, port + CONSUL.offset).text}" for it in hosts]
    if rpc.cert_file:
        name = f"server.{config.datacenter}.{config.domain.strip('.')}"
        files = {"ca-file": rpc.ca_file}
        if rpc.verify_incoming:
            files |= {"client-cert": rpc.cert_file, "client-key": rpc.key_file}
        flags += [f"-consul-{flag}={directory / path}" for flag, path in files.items() if path]
        flags += [f"-consul-tls-server-name={name}"] if rpc.verify_server_hostname else []
    return tuple(flags)


def is_moving(gossip_log: str) -> bool:
    """Whether Consul's agent knows a live second server."""
    events = re.findall(r"^(?:alive: (.+) \S+:(\d+)|not-alive: (.+))$", gossip_log, re.MULTILINE)
    ports = {name or gone: port for name, port, gone in events}
    return any(
        name.endswith(f"-{CONSUL.name}") and port == str(CONSUL.gossip_port)
        for name, port in ports.items()
    )


def _command(words: Sequence[str]) -> str:
    """Source: systemd.service(5), "Command lines"."""
    escaped = (it.replace("%", "%%").replace("$", "$$") for it in words)
    return " ".join(json.dumps(it, ensure_ascii=False) for it in escaped)
