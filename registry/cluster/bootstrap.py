"""Bootstrap, and Raft configuration changes for the servers that gossip reports. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable

import msgspec

from lictor.raft.membership import Change, ChangeKind, ChangeSet, Configuration, identified
from lictor.registry.model.server_tags import ServerInfo
from lictor.registry.rpc.protocol import ServerStatus


class BootstrapPeers(msgspec.Struct, frozen=True):
    """The servers that bootstrap a cluster together."""

    servers: tuple[ServerInfo, ...]
    """Ascending by Raft id."""

    @property
    def configuration(self) -> Configuration:
        """The initial Raft configuration, the same on every one of them."""
        configuration = Configuration(
            voters=tuple(server.raft_id for server in self.servers),
            addresses=tuple((server.raft_id, server.rpc_address) for server in self.servers),
            names=tuple((each.raft_id, each.node_id) for each in self.servers if each.node_id),
        )
        return identified(configuration)

    @property
    def ids(self) -> list[int]:
        """Their Raft ids, ascending."""
        return [server.raft_id for server in self.servers]


def bootstrap_peers(
    me: ServerInfo,
    alive: Iterable[ServerInfo],
    *,
    failed: Collection[str] = (),
    has_joined_all: bool = True,
) -> BootstrapPeers | str:
    """The servers that bootstrap a cluster with ``me``, or why it must wait.

    The servers that set ``bootstrap_expect`` must agree on it. They are chosen first, and the
    others fill the remaining places. If none sets it, as in dev mode, all are chosen. The caller
    then asks each for its own list, and bootstraps only if all lists are equal.

    A server without the setting counts only while there is no sign of a partition, whose other side
    could have a cluster: ``me`` has reached each of its join addresses (``has_joined_all``), and no
    server has ``failed``.
    """
    servers = {
        server.raft_id: server
        for server in (*alive, me)
        if server.datacenter == me.datacenter and not server.read_replica
    }.values()
    if any(server.bootstrap for server in servers):
        return "a server of this datacenter is in bootstrap mode"
    expect = me.expect or max(server.expect for server in servers)
    wrong = [server.name for server in servers if server.expect not in {0, expect}]
    if wrong:
        return f"{', '.join(sorted(wrong))} expects another number of servers"
    if len(servers) < expect:
        return f"{len(servers)} of {expect} expected servers are here"
    chosen = sorted(servers, key=lambda each: (not each.expect, each.raft_id))[: expect or None]
    if me not in chosen:
        return "other servers bootstrap the cluster"
    if not all(server.expect for server in chosen):
        if not has_joined_all:
            return "not every join address has answered, and not every server has bootstrap_expect"
        if failed:
            return f"{', '.join(sorted(failed))} has failed; start it again, or use force-leave"
    return BootstrapPeers(tuple(sorted(chosen, key=lambda server: server.raft_id)))


def expecting_all(servers: Collection[ServerInfo]) -> list[ServerInfo]:
    """Servers that replace Consul's count differently, since Consul drops those that have moved."""
    expect = max((each.expect for each in servers), default=0)
    return [msgspec.structs.replace(each, expect=expect) for each in servers]


def foreign_reason(configuration: Configuration, status: ServerStatus) -> str:
    """Why a server without this cluster's ID may not be added; empty if it may.

    It may be new, or have been removed before it learned the ID. Then the members that it knows
    are mostly ours, and it follows no other leader. To know some is no proof: data from before
    format 4 can name any server that a leader has met.
    """
    if not status.members:
        return ""
    ours = set(status.members).intersection(configuration.members)
    if not ours or len(ours) < min(len(status.members) // 2 + 1, len(status.members) - 1):
        return "it has the data of another cluster"
    addresses = {"", *(address for _, address in configuration.addresses)}
    return "" if status.leader in addresses else f"it follows another leader, at {status.leader}"


def rollback_reason(
    configuration: Configuration, status: ServerStatus, *, alive: Collection[int], last_index: int
) -> str:
    """Why a server with this cluster's ID may not be added; empty if it may.

    It was removed, or else this leader runs on a copy of its data directory from before that server
    joined. To add it then would replace the cluster's log with the copy.
    """
    if status.commit_index > last_index:
        return "it has committed more than this leader, whose data directory was rolled back"
    outside = set(status.voters).intersection(alive).difference(configuration.members)
    if 2 * len(outside) > len(status.voters):
        return "it has a quorum among servers that this leader does not know"
    return ""


def joining(
    configuration: Configuration, alive: Iterable[ServerInfo], *, datacenter: str
) -> ChangeSet | None:
    """The next change that adds a server or updates its address or name; ``None`` if none.

    One at a time, lowest Raft id first. A server joins as a learner, which autopilot promotes. A
    voter that has become a read replica is demoted.
    """
    known = {
        member: (address, configuration.name(member)) for member, address in configuration.addresses
    }
    for server in sorted(alive, key=lambda each: each.raft_id):
        if server.datacenter != datacenter:
            continue
        if server.raft_id not in configuration.members:
            kind = ChangeKind.ADD_LEARNER
        elif (
            server.read_replica
            and server.raft_id in configuration.voters
            and len(configuration.voters) > 1
        ):
            kind = ChangeKind.ADD_LEARNER  # demote it
        elif known.get(server.raft_id) != (
            server.rpc_address,
            server.node_id or configuration.name(server.raft_id),
        ):
            kind = ChangeKind.UPDATE
        else:
            continue
        change = Change(kind, server.raft_id, server.rpc_address, server.node_id)
        return ChangeSet((change,))
    return None


def replaced(configuration: Configuration, alive: Iterable[ServerInfo]) -> ChangeSet | None:
    """The change that removes a server which another has replaced; ``None`` if none.

    A server with a member's address or node ID but another Raft id was restarted with an empty data
    directory, so that member is gone for good. A voter or read replica that has moved to a member's
    address replaces nothing: that member may return at another address.
    """
    servers = list(alive)
    here = {server.raft_id for server in servers}
    identities = {server.node_id for server in servers if server.node_id} | {
        server.rpc_address
        for server in servers
        if server.raft_id not in configuration.all_voters and not server.read_replica
    }
    for member in configuration.members:
        if member in here:
            continue
        if configuration.address(member) in identities or configuration.name(member) in identities:
            return leaving(configuration, member)
    return None


def leaving(configuration: Configuration, raft_id: int) -> ChangeSet | None:
    """The change that removes a server; ``None`` if it is no member, or the last voter."""
    if raft_id not in configuration.members:
        return None
    if configuration.voters == (raft_id,):
        return None
    return ChangeSet((Change(ChangeKind.REMOVE, raft_id),))
