"""The text of the files that ``lictor init`` writes. Sans-IO."""

from __future__ import annotations

import hashlib
import json
import shlex
from pathlib import Path

from .inventory import HTTPS_PORT, LOOPBACK, SIDECAR_PORTS, Host, Inventory

DNS_CACHE = """
# Known names still resolve while no server answers.
dns_config { use_cache = true }
"""


def agent_settings(inventory: Inventory, host: Host) -> str:
    """``agent.hcl``: what does not depend on the other hosts."""
    local = host.address if host.is_loopback else LOOPBACK
    if host.ip is None:
        bind, public = "{{ GetPrivateIP }}", "0.0.0.0"  # noqa: S104 - TLS only
    else:
        bind, public = host.address, " ".join(dict.fromkeys([local, host.address]))
    is_secondary = host.datacenter != inventory.primary
    replication = "  enable_token_replication = true\n" if is_secondary else ""
    dns = "" if host.is_server else DNS_CACHE
    sidecars = ""
    if host.is_loopback:
        sidecars = (
            "\n  # Each agent of this machine has its own range.\n"
            f"  sidecar_min_port = {host.sidecar_min_port}\n"
            f"  sidecar_max_port = {host.sidecar_min_port + SIDECAR_PORTS - 1}\n"
        )
    return f"""\
# The {host.role} {host.name}. Edit this file freely: `lictor init` never writes it again.
node_name          = "{host.name}"
datacenter         = "{host.datacenter}"
primary_datacenter = "{inventory.primary}"
server             = {json.dumps(host.is_server)}

# Paths in this file are relative to this folder, wherever it is.
file_relative_paths = true
data_dir            = "data"

# Plain HTTP (8500), gRPC (8502) and DNS (8600) are for this host only. Other hosts use TLS.
# gRPC is for Envoy, and needs the extra `envoy`.
bind_addr   = "{bind}"
client_addr = "{local}"
addresses {{
  https    = "{public}"
  grpc_tls = "{public}"
}}
ports {{
  https    = {HTTPS_PORT}
  grpc     = 8502
  grpc_tls = 8503
{sidecars}}}

tls {{
  defaults {{
    ca_file   = "tls/ca.pem"
    cert_file = "tls/cert.pem"
    key_file  = "tls/key.pem"
  }}
  internal_rpc {{
    verify_incoming        = true
    verify_outgoing        = true
    verify_server_hostname = true
  }}
}}

acl {{
  enabled        = true
  default_policy = "deny"
{replication}}}

connect {{ enabled = true }}
ui_config {{ enabled = true }}
telemetry {{
  prometheus_retention_time = "60s"
  disable_hostname          = true
}}
{dns}
# A restart keeps this host's services in the catalog. `lictor leave` retires the host.
leave_on_terminate = false
retry_interval     = "3s"
retry_interval_wan = "3s"
"""


def cluster_settings(inventory: Inventory, host: Host) -> str:
    """``cluster.hcl``: what changes when a server is added.

    Every server expects all of them, so added servers are too few to bootstrap a second cluster.
    """

    def addresses(datacenter: str) -> str:
        return json.dumps([server.address for server in inventory.servers(datacenter)])

    lines = [f"retry_join = {addresses(host.datacenter)}"]
    if host.is_server:
        lines.append(f"bootstrap_expect = {len(inventory.servers(host.datacenter))}")
        if host.datacenter != inventory.primary:
            lines.append(f"retry_join_wan = {addresses(inventory.primary)}")
    return _with_checksum("\n".join(lines) + "\n")


def secret_settings(inventory: Inventory, host: Host) -> str:
    """``secrets.hcl``: the gossip key and the agent's tokens."""
    tokens = {"agent": host.agent, "dns": host.dns, "agent_recovery": host.recovery}
    if host.is_server and host.datacenter == inventory.primary:
        tokens["initial_management"] = inventory.management
    elif host.is_server:
        tokens["replication"] = inventory.replication[host.datacenter]
    lines = "".join(f'    {kind} = "{token.secret}"\n' for kind, token in tokens.items())
    return f'encrypt = "{inventory.gossip_key}"\nacl {{\n  tokens {{\n{lines}  }}\n}}\n'


def operator_environment(inventory: Inventory, ca_file: Path, server_name: str) -> str:
    """``operator.env``, for a POSIX shell."""
    urls = [server.url for server in inventory.servers(inventory.primary)]
    variables = {
        "CONSUL_HTTP_ADDR": urls[0],
        "LICTOR_SERVER_ADDRS": " ".join(urls),
        "CONSUL_CACERT": str(ca_file),
        "CONSUL_HTTP_TOKEN": inventory.management.secret,
    }
    if server_name:
        variables["CONSUL_TLS_SERVER_NAME"] = server_name
    return _with_checksum(
        "".join(f"export {name}={shlex.quote(value)}\n" for name, value in variables.items())
    )


def is_unedited(text: str) -> bool:
    """Whether ``text`` still matches the checksum in its first line."""
    return text == _with_checksum(text.partition("\n")[2])


def with_replaced(text: str, old: str, new: str) -> str:
    """``text`` with ``new`` for ``old``. That does not count as an edit."""
    changed = text.replace(old, new)
    return _with_checksum(changed.partition("\n")[2]) if is_unedited(text) else changed


def _with_checksum(body: str) -> str:
    checksum = hashlib.sha256(body.encode(errors="surrogateescape")).hexdigest()[:12]
    return f"# `lictor init` updates this file unless it was edited. Checksum: {checksum}\n{body}"
