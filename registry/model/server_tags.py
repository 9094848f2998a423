"""The gossip tags by which agents advertise themselves.

Source: tags observed on Consul 1.8.7; ``raft_id`` is Lictor's own, and Consul ignores it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from lictor import phrases

from .format_version import FORMAT_VERSION, OLDEST_PEER_FORMAT

COMPATIBLE_VERSION: Final = "1.22.0"
"""The Consul version reported to clients by default; see ``docs/decisions/0003``."""

RAFT_ID: Final = "raft_id"
FORMAT: Final = "lictor_format"
CLUSTER_ID: Final = "lictor_cluster"
FAILED_CHECKS: Final = "lictor_failed"
HOST_KEY: Final = "lictor_key"
MEMORY: Final = "lictor_memory"
PRIMARY: Final = "lictor_primary"
REBOOTING: Final = "lictor_reboot"
RELEASE: Final = "lictor_v"
RESTARTING: Final = "lictor_restart"
HOST_GENERATION: Final = "lictor_hosts"
IMPORTING: Final = "lictor_snap"

OUTDATED_RELEASE: Final = "0.5.0 or earlier"
"""In the place of an outdated agent's release, which not all of them advertise."""

NO_SNAPSHOT: Final = "0.0"
"""In the place of the Raft term and index of a waiting server's snapshot."""

RESTART_GRACE: Final = 30.0
"""Seconds for which a failed member stays healthy in the catalog, if it announced a restart."""

CONSUL_SERVER: Final = phrases.CONSUL_SERVER
"""Why a server without a ``raft_id`` is foreign."""


class ServerInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A server as its tags describe it."""

    name: str
    node_id: str
    datacenter: str
    address: str
    port: int
    """The server port, for RPC and Raft."""
    raft_id: int
    expect: int
    """Its ``bootstrap_expect``; 0 if not set."""
    bootstrap: bool
    version: str
    format_version: int = FORMAT_VERSION
    cluster_id: int = 0
    read_replica: bool = False
    """Whether it is a permanent non-voter."""
    host_generation: int = 0
    """That of its ``HostTrust``; 0 if the cluster does not manage its hosts."""
    has_acls: bool = False

    @property
    def is_outdated(self) -> bool:
        """Whether it runs a release before the last one, and is therefore refused."""
        return self.format_version < OLDEST_PEER_FORMAT

    @property
    def rpc_address(self) -> str:
        """``host:port`` for RPC and Raft."""
        host = f"[{self.address}]" if ":" in self.address else self.address
        return f"{host}:{self.port}"


def is_own_tag(name: str) -> bool:
    """Whether a tag is Lictor's own, also of another release. Clients are not shown those."""
    return name == RAFT_ID or name.startswith("lictor_")


def cluster_id_of(tags: Mapping[str, str]) -> int:
    """The cluster ID that an agent advertises, in hexadecimal; 0 if it has none."""
    try:
        cluster_id = int(tags.get(CLUSTER_ID, "0"), 16)
    except ValueError:
        return 0
    return cluster_id if 0 < cluster_id < 1 << 63 else 0


def is_outdated(tags: Mapping[str, str]) -> bool:
    """Whether a member runs a release of Lictor before the last one. Consul's agents do not."""
    version = tags.get(FORMAT, "")
    return int(version) < OLDEST_PEER_FORMAT if version.isdecimal() else RAFT_ID in tags


def release_of(tags: Mapping[str, str]) -> str:
    """An agent's release of Lictor; empty if unknown."""
    return OUTDATED_RELEASE if is_outdated(tags) else tags.get(RELEASE, "")


def has_snapshot(tags: Mapping[str, str]) -> bool:
    """Whether a server waits for its ``import_snapshot``, and has that file."""
    return tags.get(IMPORTING, NO_SNAPSHOT) != NO_SNAPSHOT


def memory_of(tags: Mapping[str, str]) -> int:
    """The bytes that a server may use, which it advertises in MiB; 0 if it does not."""
    try:
        return max(0, int(tags.get(MEMORY, "0"))) << 20
    except ValueError:
        return 0


def server_info(name: str, address: str, tags: Mapping[str, str]) -> ServerInfo | None:
    """Parse a member's tags; ``None`` for a client agent or invalid tags."""
    if tags.get("role") != "consul":
        return None
    try:
        port, raft_id = int(tags["port"]), int(tags[RAFT_ID])
        expect, format_version = int(tags.get("expect", "0")), int(tags.get(FORMAT, "2"))
        host_generation = int(tags.get(HOST_GENERATION, "0"))
    except KeyError, ValueError:
        return None
    if not 0 < port < 65536 or not 0 < raft_id < 1 << 63 or expect < 0:
        return None
    return ServerInfo(
        name=name,
        node_id=tags.get("id", ""),
        datacenter=tags.get("dc", ""),
        address=address,
        port=port,
        raft_id=raft_id,
        expect=expect,
        bootstrap=tags.get("bootstrap") == "1",
        version=tags.get("build", "").partition(":")[0],
        format_version=format_version,
        cluster_id=cluster_id_of(tags),
        read_replica="read_replica" in tags or "nonvoter" in tags,
        host_generation=host_generation,
        has_acls=tags.get("acls") == "1",
    )
