"""Which cluster an agent belongs to, and which agents are therefore foreign.

A server's cluster ID is in its Raft configuration. A client agent takes that of the first servers
it meets, and stores it (``affiliation.py``). Both advertise it in gossip and in the RPC handshake.
An agent without an ID is new, and is foreign to none.

A server of a release before the last one is outdated. It stays in the gossip pool, where operators
see it, but no agent works with it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import structlog

from lictor.raft.transport.handshake import OUTDATED
from lictor.registry.membership.events import Member, MemberChange, MemberEvent, MemberStatus
from lictor.registry.model.server_tags import (
    CLUSTER_ID,
    HOST_KEY,
    ServerInfo,
    cluster_id_of,
    server_info,
)
from lictor.registry.rpc.host_gate import HostGate
from lictor.runtime.interfaces import Clock
from lictor.runtime.lru import LRUMap

from .affiliation import Affiliation, AffiliationFile, is_server, replacement

log = structlog.get_logger("cluster")

MAX_FOREIGN: Final = 16
"""Foreign agents that are remembered for the doctor."""

FOREIGN_AGE: Final = 15 * 60.0
"""Seconds for which one is remembered, and not logged again."""


class ClusterIdentity:
    """The cluster of one agent; the :class:`~.membership.serf.Boundary` of its LAN pool."""

    def __init__(self, clock: Clock, file: AffiliationFile | None) -> None:
        """``file`` holds the affiliation of a client agent; a server has none."""
        self._clock = clock
        self._file = file
        self.affiliation = file.read() if file is not None else Affiliation()
        self.of_raft: Callable[[], int] = int
        """Gives a server's cluster ID, once Raft has started."""
        self.wan_members: Callable[[], Sequence[Member]] = tuple
        """Gives the members of a server's WAN pool."""
        self.on_change: Callable[[], None] = lambda: None
        """Called when a client agent has adopted an ID."""
        self.gate: HostGate | None = None
        """Knows this agent's key, and those of removed hosts."""
        self.recheck_requested = asyncio.Event()
        """Set when there is a sign that a client agent's servers may be gone."""
        self.renewed_by: Sequence[str] = ()
        """Where the servers gossip that have just renewed this host; good for one recheck."""
        self._servers: dict[str, Member] = {}
        """The live servers in the pool."""
        self._alive: dict[str, Member] = {}
        self._outdated: dict[str, ServerInfo] = {}
        """The outdated servers in the pool by name, also the failed ones."""
        self.outdated_ids: set[int] = set()
        """The Raft ids of those servers. Raft's handshake holds this very set."""
        self._foreign: LRUMap[str, tuple[float, str]] = LRUMap(MAX_FOREIGN)

    @property
    def cluster_id(self) -> int:
        """The ID of this agent's cluster; 0 while it has none."""
        return self.affiliation.cluster_id or self.of_raft()

    def tagged(self, tags: Mapping[str, str]) -> dict[str, str]:
        """``tags`` with the cluster ID and the host's key."""
        if self.gate is not None and self.gate.own_tag:
            tags = {**tags, HOST_KEY: self.gate.own_tag}
        return {**tags, CLUSTER_ID: f"{self.cluster_id:016x}"} if self.cluster_id else dict(tags)

    @property
    def _boundary_id(self) -> int:
        """The ID, or for a new server that of the servers it has met: it must not bridge two."""
        if self.cluster_id or self._file is not None:
            return self.cluster_id
        return next(filter(None, (cluster_id_of(each.tags) for each in self._servers.values())), 0)

    # -- foreign agents ----------------------------------------------------------------------------

    def excludes(self, member: Member) -> bool:
        """Whether ``member`` belongs to another cluster, or was removed from this one."""
        if self.gate is not None and member.tags.get(HOST_KEY) in self.gate.removed_tags:
            return True
        theirs = cluster_id_of(member.tags)
        return theirs != 0 and self._boundary_id not in (0, theirs)

    def screen(self, members: Sequence[Member]) -> str | None:
        """Why the pool of ``members`` is not merged: it has foreign agents, and none of ours."""
        if not self._servers:
            self._adopt_first(members)
        ours = self._boundary_id
        foreign = [each for each in members if cluster_id_of(each.tags) not in (0, ours)]
        if not ours or not foreign or any(cluster_id_of(each.tags) == ours for each in members):
            return None
        member = max(foreign, key=is_server)
        reason = f"is part of cluster {cluster_id_of(member.tags):016x}, not of {ours:016x}"
        self.report(member.name, member.address, f"it {reason}")
        self.request_recheck()
        return f"Member '{member.name}' {reason}"

    def report(self, name: str, address: str, reason: str) -> None:
        """Log that an agent of another cluster was refused, and remember it for the doctor."""
        subject = f"{name} ({address})"
        if subject not in self._refused():
            log.warning("agent of another cluster refused", member=subject, reason=reason)
        self._foreign.put(subject, (self._clock.now(), reason))

    def foreign_agents(self) -> dict[str, str]:
        """Why each agent that was refused recently is foreign; none that has joined since."""
        found = self._refused()
        for each in self._alive.values() if found else ():  # outdated gossip may have named it
            for subject in self._own_subjects(each):
                found.pop(subject, None)
        for each in self.wan_members() if found else ():  # it may have another address there
            if each.status is MemberStatus.ALIVE and is_server(each):
                found.pop(f"{each.name} ({each.address})", None)
        return found

    def _own_subjects(self, member: Member) -> list[str]:
        """How a report from either pool names ``member``; empty unless it is of this cluster."""
        if not self.cluster_id or cluster_id_of(member.tags) != self.cluster_id:
            return []
        names = (member.name, f"{member.name}.{member.tags.get('dc')}")
        return [f"{name} ({member.address})" for name in names]

    def _refused(self) -> dict[str, str]:
        since = self._clock.now() - FOREIGN_AGE
        return {subject: reason for subject, (at, reason) in self._foreign.items() if at > since}

    def _note_member(self, event: MemberEvent) -> None:
        member = event.member
        for subject in self._own_subjects(member):
            self._foreign.pop(subject, None)
        self._alive.pop(member.name, None)
        if member.status is MemberStatus.ALIVE and event.change is not MemberChange.REAP:
            self._alive[member.name] = member

    # -- outdated servers --------------------------------------------------------------------------

    def outdated_servers(self) -> list[ServerInfo]:
        """The outdated servers that are alive."""
        return [each for name, each in sorted(self._outdated.items()) if name in self._alive]

    def _note_release(self, event: MemberEvent) -> None:
        member = event.member
        was_outdated = self._outdated.pop(member.name, None) is not None
        info = server_info(member.name, member.address, member.tags)
        if info is None or member.status is MemberStatus.LEFT or event.change is MemberChange.REAP:
            return
        if info.is_outdated:
            self._outdated[member.name] = info
            if not was_outdated:
                log.warning("outdated server refused", member=member.name, reason=OUTDATED)
        elif member.status is MemberStatus.ALIVE:  # it may have been upgraded under a new name
            others = self._outdated.items()
            self._outdated = {name: each for name, each in others if each.raft_id != info.raft_id}

    # -- the servers -------------------------------------------------------------------------------

    def observe(self, event: MemberEvent) -> None:
        """Follow a change of the pool."""
        member = event.member
        self._note_member(event)
        self._note_release(event)
        self.outdated_ids.clear()
        self.outdated_ids.update(each.raft_id for each in self._outdated.values())
        is_gone = member.status is MemberStatus.LEFT or event.change is MemberChange.REAP
        if is_gone and is_server(member) and self.affiliation.servers:
            self._store(self.affiliation.without(member.name))
        was_live = self._servers.pop(member.name, None) is not None
        is_live = member.status in (MemberStatus.ALIVE, MemberStatus.LEAVING)
        if is_server(member) and is_live and event.change is not MemberChange.REAP:
            if was_live or not self._servers:
                self._adopt_first([member])
            self._servers[member.name] = member
        elif not was_live:
            return
        if self._file is None:
            return
        servers = list(self._servers.values())
        successor, has_own = replacement(self.affiliation, servers), self.has_own_server
        if successor and not has_own:
            self.move(successor)
            return
        if has_own and self.cluster_id:
            self._store(self.affiliation.with_servers(servers))
        if successor or not has_own:  # what gossip has said of the other servers may be outdated
            self.request_recheck()

    @property
    def has_own_server(self) -> bool:
        """Whether the pool has a live server with this agent's cluster ID, if it has one."""
        ours = self.cluster_id
        return any(ours in (0, cluster_id_of(each.tags)) for each in self._servers.values())

    def servers(self) -> list[ServerInfo]:
        """The live servers that this agent works with, by name.

        A client agent uses one without an ID only if it has no other, and has known it before.
        """
        members = [each for _, each in sorted(self._servers.items()) if not self.excludes(each)]
        found = [server_info(each.name, each.address, each.tags) for each in members]
        servers = [each for each in found if each is not None and not each.is_outdated]
        if not self.affiliation.cluster_id:
            return servers
        known = {each.raft_id for each in self.affiliation.servers}
        own = [each for each in servers if each.cluster_id]
        return own or [each for each in servers if each.raft_id in known]

    # -- a client agent's affiliation --------------------------------------------------------------

    def request_recheck(self) -> None:
        """Have a client agent check whether its cluster still exists."""
        self.recheck_requested.set()

    def _adopt_first(self, members: Sequence[Member]) -> None:
        if self._file is None or self.cluster_id:
            return
        ids = (cluster_id_of(each.tags) for each in members if is_server(each))
        if cluster_id := next(filter(None, ids), 0):
            self._adopt(cluster_id, members)

    def move(self, cluster_id: int) -> None:
        """Follow the cluster that has replaced this client agent's."""
        log.warning(
            "the servers were rebuilt or recovered; following the new cluster",
            previous=f"{self.cluster_id:016x}",
            cluster_id=f"{cluster_id:016x}",
        )
        self._foreign.clear()
        self._adopt(cluster_id, list(self._servers.values()))

    def _adopt(self, cluster_id: int, members: Sequence[Member]) -> None:
        self._store(Affiliation(cluster_id).with_servers(members))
        self.on_change()

    def _store(self, affiliation: Affiliation) -> None:
        self.affiliation = affiliation
        if self._file is not None:
            self._file.write(affiliation)

    def forget(self) -> None:
        """Let a client agent that leaves for good join any cluster at its next start."""
        if self._file is not None:
            self._file.remove()
