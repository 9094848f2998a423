"""Which servers are still to be upgraded; see ``registry/model/format_version.py``."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from lictor.raft.membership import Configuration
from lictor.registry.model.server_tags import FORMAT_VERSION
from lictor.registry.server.reconcile import SERVER_SERVICE
from lictor.registry.state.store import State

from .autopilot import ServerMember

OLDER_BUILD: Final = "1.8.7"
"""The Consul version that every server before format version 3 has in the catalog."""


def older_servers(
    configuration: Configuration, seen: Iterable[ServerMember], state: State
) -> tuple[str, ...]:
    """The names of the Raft members that have an older format version.

    For a member that gossip does not know, such as one that is down since this server started,
    the version comes from its last registration in the catalog.
    """
    known = {server.raft_id: server for server in seen if server.raft_id in configuration.members}
    names = {server.name for server in known.values() if server.format_version < FORMAT_VERSION}
    unseen = {configuration.name(each) for each in configuration.members if each not in known}
    for key, node in state.nodes.rows.items() if unseen else ():
        row = state.services.rows.get((key, SERVER_SERVICE)) if node.id in unseen else None
        if row is not None and (row.service.meta or {}).get("version") == OLDER_BUILD:
            names.add(node.name)
    return tuple(sorted(names))
