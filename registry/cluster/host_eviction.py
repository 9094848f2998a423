"""Keeps removed hosts out of a server's connections, Raft configuration and gossip pools.

It acts on the state and not on events, so a new leader completes what an earlier one began.
"""

from __future__ import annotations

from typing import Final

import structlog

from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.events import Member, MemberChange, MemberEvent, MemberStatus
from lictor.registry.membership.pool import Pool
from lictor.registry.model.hosts import host_key
from lictor.registry.model.server_tags import HOST_GENERATION, HOST_KEY, ServerInfo, server_info
from lictor.registry.rpc.host_gate import HostGate
from lictor.registry.server.server import Server
from lictor.runtime.lru import LRUMap
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .host_records import ServerHostRecords

log = structlog.get_logger("cluster")

MAX_LOGGED: Final = 16
"""Refused servers that are remembered, so that each is logged once."""


class HostEviction:
    """One server's reactions to the hosts' records. It does nothing in an unmanaged cluster."""

    def __init__(self, server: Server, gate: HostGate, *, lan: Pool, wan: Pool | None) -> None:
        assert isinstance(gate.records, ServerHostRecords)
        self.records = gate.records
        self._server = server
        self._gate = gate
        self._lan = lan
        self._wan = wan
        self._reviewed: object = None
        self._failed: dict[str, Member] = {}
        self._servers: dict[str, Member] = {}
        """Including those that the cluster excludes."""
        self._logged: LRUMap[int, bool] = LRUMap(MAX_LOGGED)
        self._tasks = TaskSet()

    def start(self) -> None:
        """Begin, once gossip runs."""
        self.records.lan_member = self._lan.member
        self._server.raft.on_leadership(lambda _: self._review())

    def note(self, event: MemberEvent) -> None:
        """Follow a change of the LAN pool."""
        member = event.member
        self._failed.pop(member.name, None)
        self._servers.pop(member.name, None)
        if event.change is MemberChange.REAP:
            return
        if member.status is MemberStatus.FAILED:
            self._failed[member.name] = member
        if server_info(member.name, member.address, member.tags) is not None:
            self._servers[member.name] = member

    def run_round(self) -> None:
        """Apply the records. Call it every second."""
        if not self.records.is_managed:
            return
        self._review()
        if self.records.is_current:
            self._prune_failed()

    def _review(self) -> None:
        state, records = self._server.machine.state, self.records
        records.note_leadership()
        leadership = (self._server.raft.leader_id, records.is_current, records.is_stalled)
        version = (state.hosts.index, state.removed_keys.index, leadership)
        if version != self._reviewed and self.records.is_managed:
            self._reviewed = version
            self._gate.set_removed_keys(each.key_id for each in state.removed_keys.rows.values())
            self._gate.review()

    async def close(self) -> None:
        """Stop."""
        await cancel_and_wait(*self._tasks)
        await self._gate.close()

    # -- Raft --------------------------------------------------------------------------------------

    def may_join(self, server: ServerInfo) -> bool:
        """Whether ``server`` :meth:`is_recorded`, if the cluster keeps records."""
        if not self.records.is_managed or self.is_recorded(server):
            return True
        if not self._logged.get(server.raft_id):
            self._logged.put(server.raft_id, True)  # noqa: FBT003 - the map's value
            log.warning("server without a recorded key not added", member=server.name)
        return False

    def is_recorded(self, server: ServerInfo) -> bool:
        """Whether ``server``, which has just answered a call, has proved the key of its name."""
        caller = self._server.pool.open_caller(server.rpc_address)
        host = self._gate.host_at(caller.transport if caller is not None else None)
        return bool(host and host.server and host.key == host_key(server.datacenter, server.name))

    def removed_servers(self) -> set[int]:
        """The Raft ids of the removed servers that gossip still knows."""
        removed = filter(self._is_removed, self._servers.values())
        infos = (server_info(each.name, each.address, each.tags) for each in removed)
        return {each.raft_id for each in infos if each is not None}

    def _is_removed(self, member: Member) -> bool:
        if tag := member.tags.get(HOST_KEY):
            return tag in self._gate.removed_tags
        return self.records.is_removed_name(self.records.datacenter, member.name)

    # -- gossip ------------------------------------------------------------------------------------

    def without_removed(self, servers: list[ServerInfo]) -> list[ServerInfo]:
        """``servers`` of the WAN pool, which are known by name only.

        If none is left, the names may have been enrolled again since the records were replicated.
        """
        if not self._gate.removed_tags:
            return servers
        is_removed = self.records.is_removed_name
        kept = [it for it in servers if not is_removed(it.datacenter, it.name.rpartition(".")[0])]
        return kept or servers

    def _prune_failed(self) -> None:
        """Only a failed member can be taken out of gossip: a live one would refute it."""
        for member in list(self._failed.values()):
            if self.records.is_unknown(member):
                del self._failed[member.name]
                self._tasks.start(_prune(self._lan, member.name))
        if self._wan is not None:
            for member in self._wan.members():
                if member.status is MemberStatus.FAILED and self._has_lost_record(member):
                    self._tasks.start(_prune(self._wan, member.name))

    def _has_lost_record(self, wan_member: Member) -> bool:
        """Also after a rotation of the CA, which forgets the removed keys."""
        key = host_key(wan_member.tags.get("dc", ""), wan_member.name.rpartition(".")[0])
        if HOST_GENERATION in wan_member.tags:
            return key not in self._server.machine.state.hosts.rows
        return self.records.is_removed_name(*key)


async def _prune(pool: Pool, name: str) -> None:
    try:
        await pool.force_leave(name, prune=True)
    except MembershipError as error:  # the other members reap it in the end
        log.warning("force-leave failed", member=name, error=str(error))
