"""Which servers are still to be upgraded; see ``registry/model/format_version.py``."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from lictor.raft.membership import Configuration
from lictor.registry.model.format_version import FORMAT_VERSION
from lictor.registry.server.reconcile import SERVER_SERVICE
from lictor.registry.state.store import State

from .autopilot import ServerMember

OLDER_BUILD: Final = "1.8.7"
"""The Consul version that every server before format version 3 has in the catalog."""


def older_servers(
    configuration: Configuration, seen: Iterable[ServerMember], state: State
) -> dict[str, int]:
    """The format version of each Raft member that may be older than this server, by name.

    Gossip may not know a member, such as one that is down since this server started. It then counts
    as the oldest version that its last registration in the catalog allows.
    """
    known = {server.raft_id: server for server in seen}
    versions = {}
    for member in configuration.members:
        if member in known:
            name, version = known[member].name, known[member].format_version
        else:
            name, version = _last_registered(configuration.name(member), state)
        if version < FORMAT_VERSION:
            versions[name or configuration.address(member) or f"{member:x}"] = version
    return versions


def _last_registered(node_id: str, state: State) -> tuple[str, int]:
    """The name and the lowest possible format version of the server with ``node_id``."""
    for node in state.nodes.by("id", node_id):
        row = state.services.rows.get((node.name.lower(), SERVER_SERVICE))
        build = (row.service.meta or {}).get("version") if row is not None else None
        return node.name, 2 if build == OLDER_BUILD else 3
    return "", 3
