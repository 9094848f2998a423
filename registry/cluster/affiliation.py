"""The cluster that a client agent belongs to, and when another one counts as its successor.

Servers that are rebuilt from empty data directories, or recovered with ``peers.json``, have a new
cluster ID. Their client agents must follow them, but never any other cluster that they meet.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec
import structlog

from lictor.registry.config import Listen
from lictor.registry.membership.events import Member
from lictor.registry.model.server_tags import cluster_id_of, server_info
from lictor.runtime.interfaces import Disk

log = structlog.get_logger("cluster")

FILE_NAME: Final = "cluster.json"

MAX_SERVERS: Final = 9
"""Servers that are remembered; the one that was met first is dropped first."""


class KnownServer(msgspec.Struct, frozen=True):
    """A server of the agent's cluster."""

    name: str
    address: str
    """``host:port`` for gossip."""
    node_id: str
    raft_id: int


class Affiliation(msgspec.Struct, frozen=True):
    """A client agent's cluster, and the servers that it has known in it."""

    cluster_id: int = 0
    servers: tuple[KnownServer, ...] = ()

    def with_servers(self, members: Iterable[Member]) -> Affiliation:
        """This affiliation, with the servers of its cluster that are among ``members``."""
        servers = {each.name: each for each in self.servers}
        for member in members:
            info = server_info(member.name, member.address, member.tags)
            if info is not None and info.cluster_id == self.cluster_id:
                known = KnownServer(info.name, gossip_address(member), info.node_id, info.raft_id)
                servers[info.name] = known
        return Affiliation(self.cluster_id, tuple(servers.values())[-MAX_SERVERS:])

    def without(self, name: str) -> Affiliation:
        """This affiliation without a server that has left, unless it was the last one."""
        servers = tuple(each for each in self.servers if each.name != name)
        return Affiliation(self.cluster_id, servers or self.servers)

    def needs(self, servers: Collection[KnownServer]) -> bool:
        """Whether the other known servers are no majority without ``servers``."""
        return 2 * len(servers) >= len(self.servers)


def is_server(member: Member) -> bool:
    """Whether ``member`` is a server."""
    return server_info(member.name, member.address, member.tags) is not None


def gossip_address(member: Member) -> str:
    """``host:port`` at which ``member`` is joined."""
    return Listen(member.address, member.port).text


def replacement(affiliation: Affiliation, servers: Iterable[Member]) -> int:
    """The ID of a cluster that has taken over from the known servers; 0 if none has.

    It has the data of one of them, or has replaced so many that the rest have no quorum. A
    replacement has the same node ID, or the same name and address.
    """
    replaced: dict[int, set[KnownServer]] = {}
    for server in servers:
        info = server_info(server.name, server.address, server.tags)
        if info is None or info.cluster_id in (0, affiliation.cluster_id):
            continue
        for known in affiliation.servers:
            if known.raft_id == info.raft_id:
                return info.cluster_id
            is_in_place = (known.name, known.address) == (info.name, gossip_address(server))
            if is_in_place or "" != known.node_id == info.node_id:
                replaced.setdefault(info.cluster_id, set()).add(known)
    return next((each for each in replaced if affiliation.needs(replaced[each])), 0)


def destination(
    affiliation: Affiliation,
    found: Mapping[str, Sequence[Member]],
    configured: Collection[str],
    renewed_by: Collection[str] = (),
) -> int:
    """The ID of the cluster that an agent without servers belongs to.

    ``found`` has the live servers that are known at each address that has answered. The agent stays
    unless none is of its cluster, and another cluster has replaced its servers or is at every
    ``configured`` join address. One that has the addresses of a minority of them does not count,
    unless it has just verified this host's key: ``renewed_by`` has the addresses of such servers.
    """
    # what a server says of itself counts: after a quick restart, others may have its former tags
    own = {at: each for at in found for each in found[at] if gossip_address(each) == at}
    found = {at: [own.get(gossip_address(each), each) for each in found[at]] for at in found}
    ids = {at: {cluster_id_of(each.tags) for each in found[at]} - {0} for at in found}
    if any(affiliation.cluster_id in each for each in ids.values()):
        return affiliation.cluster_id
    if len(proven := {each for at in renewed_by for each in ids.get(at, ())}) == 1:
        return proven.pop()
    servers = [each for at in found for each in found[at]]
    if successor := replacement(affiliation, servers):
        return successor
    addresses = {gossip_address(each) for each in servers}
    taken = [each for each in affiliation.servers if each.address in addresses]
    if taken and not affiliation.needs(taken):
        return affiliation.cluster_id
    named = {each for address in configured for each in ids.get(address) or (0,)}
    return (len(named) == 1 and named.pop()) or affiliation.cluster_id


class AffiliationFile:
    """The affiliation in ``directory``, or only in memory without one."""

    def __init__(self, disk: Disk, directory: Path | None) -> None:
        self._disk = disk
        self._path = directory / FILE_NAME if directory is not None else None
        self._stored = Affiliation()

    def read(self) -> Affiliation:
        """The stored affiliation; an empty one if there is none, or it cannot be used."""
        if self._path is not None:
            try:
                self._stored = msgspec.json.decode(self._disk.read(self._path), type=Affiliation)
            except FileNotFoundError:
                pass  # it has not met a cluster yet
            except (OSError, ValueError) as error:
                log.warning("cluster ID not loaded", path=str(self._path), error=str(error))
        return self._stored

    def write(self, affiliation: Affiliation) -> None:
        """Store ``affiliation``. After a failure, the next call tries again."""
        if self._path is not None and affiliation != self._stored:
            try:
                self._disk.write_atomic(self._path, msgspec.json.encode(affiliation))
                self._stored = affiliation
            except OSError as error:
                log.warning("cluster ID not stored", path=str(self._path), error=str(error))

    def remove(self) -> None:
        """Delete the file, and write no other."""
        path, self._path = self._path, None
        if path is not None:
            try:
                self._disk.remove(path)
            except OSError as error:
                log.warning("cluster ID not deleted", path=str(path), error=str(error))
