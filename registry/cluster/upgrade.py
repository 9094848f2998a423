"""Which servers are still to be upgraded; see ``registry/model/format_version.py``."""

from __future__ import annotations

from collections.abc import Iterable

from lictor.raft.membership import Configuration
from lictor.registry.model.format_version import FORMAT_VERSION, OLDEST_PEER_FORMAT
from lictor.registry.state.store import State

from .autopilot import ServerMember


def older_servers(
    configuration: Configuration, seen: Iterable[ServerMember], state: State
) -> dict[str, int]:
    """The format version of each Raft member that may be older than this server, by name.

    Gossip may not know a member, such as one that is down since this server started. It then counts
    as a server of the last release, and so does an outdated one, which must be upgraded to return.
    """
    known = {server.raft_id: server for server in seen}
    versions = {}
    for member in configuration.members:
        if member in known:
            name, version = known[member].name, known[member].format_version
        else:
            nodes = state.nodes.by("id", configuration.name(member))
            name, version = next((node.name for node in nodes), ""), OLDEST_PEER_FORMAT
        if version < FORMAT_VERSION:
            versions[name or configuration.address(member) or f"{member:x}"] = version
    return versions
