"""Refuses a container that is set up for Bitnami's image of Consul.

Its agent would start without the data, the cluster and the ACLs that were meant for it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from lictor.process.errors import Failure
from lictor.process.terminal import echo

from .folders import Folders

FOLDERS: Final = ("bitnami", "opt/bitnami")

GENERIC: Final = {
    "CONSUL_DATACENTER": "-datacenter",
    "CONSUL_DOMAIN": "-domain",
    "CONSUL_NODE_NAME": "-node",
}
"""Applications use these names too, and may share a file of variables with the agent."""

FLAGS: Final = GENERIC | {
    "CONSUL_AGENT_MODE": "-server, or no flag for a client",
    "CONSUL_SERVER_MODE": "-server, or no flag for a client",
    "CONSUL_BOOTSTRAP_EXPECT": "-bootstrap-expect",
    "CONSUL_RETRY_JOIN": "-retry-join",
    "CONSUL_RETRY_JOIN_ADDRESS": "-retry-join",
    "CONSUL_RETRY_JOIN_WAN_ADDRESS": "-retry-join-wan",
    "CONSUL_BIND_ADDR": "-bind",
    "CONSUL_CLIENT_LAN_ADDRESS": "-client",
    "CONSUL_SERF_LAN_ADDRESS": "-serf-lan-bind",
    "CONSUL_HTTP_PORT_NUMBER": "-http-port",
    "CONSUL_DNS_PORT_NUMBER": "-dns-port",
    "CONSUL_RPC_PORT_NUMBER": "-server-port",
    "CONSUL_SERF_LAN_PORT_NUMBER": "-serf-lan-port",
    "CONSUL_ENABLE_UI": "-ui",
    "CONSUL_GOSSIP_ENCRYPTION": "-encrypt",
    "CONSUL_GOSSIP_ENCRYPTION_KEY": "-encrypt",
    "CONSUL_DISABLE_KEYRING_FILE": "-disable-keyring-file",
    "CONSUL_RAFT_MULTIPLIER": "-hcl='performance { raft_multiplier = N }'",
}


def refuse_bitnami_setup(
    folders: Folders, env: Mapping[str, str], used: Sequence[Path], *, has_command: bool
) -> None:
    """Raise Failure for a mount or a variable of that image which the agent would ignore.

    ``used`` are its data and configuration. A command may have expanded the variables into flags.
    """
    paths = [path.resolve() for path in used]
    mounts = [
        point
        for point in sorted(folders.mounts.points)
        if any(point.is_relative_to(folders.root / name) for name in FOLDERS)
        and not any(it.is_relative_to(point) or point.is_relative_to(it) for it in paths)
    ]
    variables = {
        name: flag
        for known, flag in FLAGS.items()
        for name in (known, f"{known}_FILE")
        if env.get(name) and not has_command
    }
    advice = [f"{name} is not read; use {flag}." for name, flag in variables.items()]
    if not mounts and variables.keys() <= GENERIC.keys():
        for line in advice:
            echo(f"==> {line}", err=True)
        return
    lines = [
        "==> This container is set up for Bitnami's image of Consul, but this image follows"
        " HashiCorp's.",
        *(f"The mount at {point} is not used." for point in mounts),
        *advice,
        "Put the flags in the command, as in: agent -server -bootstrap-expect=1 -client=0.0.0.0",
        f"Mount an empty volume at {folders.data}, and the configuration at {folders.config}.",
        "To keep Consul's data, run `consul snapshot save` in the old image, and restore it here.",
    ]
    raise Failure("\n    ".join(lines))
