"""The operator requests about the servers: Raft, autopilot, keyrings and the costliest callers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from lictor import phrases
from lictor.raft.errors import Busy, ChangeRefused, HandingOver, OutcomeUnknown
from lictor.registry.compat import durations
from lictor.registry.compat.timestamps import rfc3339
from lictor.registry.compat.url import quoted
from lictor.registry.errors import Overloaded, Refused, Unavailable
from lictor.registry.model.operator.agents import (
    AgentCallers,
    ReadCallers,
    ReadServers,
    SelfCheck,
    ServerReport,
)
from lictor.registry.model.operator.cluster import (
    ChangeKeyrings,
    HealthReport,
    Keyrings,
    ListKeyrings,
    ListPeers,
    Peer,
    Peers,
    ReadHealth,
    ReadState,
    RemovePeer,
    ServerHealth,
    ServerState,
    StateReport,
    TransferLeader,
)
from lictor.registry.server.operations.declarations import Sender, operation
from lictor.registry.server.server import Server
from lictor.registry.server.top import survey_callers
from lictor.registry.state.permissions.check import requires

from .autopilot import (
    UNKNOWN_CONTACT,
    Health,
    ServerMember,
    Stats,
    failure_tolerance,
    unknown_to_gossip,
)
from .autopilot_loop import AutopilotLoop
from .bootstrap import leaving
from .keyring import KeyringPool, operate_keyrings

UNKNOWN: Final = "(unknown)"
"""Source: Consul's name for a server that gossip does not know."""

RAFT_PROTOCOL: Final = "3"
"""The Consul Raft protocol version closest to ours: servers have IDs, and non-voters exist."""

NEVER: Final = "0001-01-01T00:00:00Z"
"""Go's zero time."""


class Operator:
    """The operator endpoint of one server."""

    def __init__(
        self,
        server: Server,
        *,
        autopilot: AutopilotLoop,
        seen: Callable[[], Sequence[ServerMember]],
        keyrings: Sequence[KeyringPool],
    ) -> None:
        self._server = server
        self._keyrings = keyrings
        self._autopilot = autopilot
        self._seen = seen

    # -- keyrings ----------------------------------------------------------------------------------

    @operation(acl=requires("keyring", access="read"), at="any")
    async def list_keyrings(self, request: ListKeyrings, _: Sender) -> Keyrings:
        """The gossip keys of the members."""
        return await operate_keyrings(self._keyrings, request)

    @operation(acl=requires("keyring"), at="any")
    async def change_keyrings(self, request: ChangeKeyrings, _: Sender) -> Keyrings:
        """Install, use or remove a key on the members."""
        return await operate_keyrings(self._keyrings, request)

    # -- queries -----------------------------------------------------------------------------------

    @operation(
        acl=requires("operator", access="read"),
        at=lambda request: "any" if request.stale else "leader",
    )
    async def list_peers(self, _request: ListPeers, _: Sender) -> Peers:
        """Raft's configuration."""
        return Peers(servers=tuple(self.peers()), index=0)

    def peers(self) -> list[Peer]:
        """The members of Raft's configuration, with their names from gossip."""
        raft = self._server.raft
        configuration = raft.configuration
        known = {each.raft_id: each for each in self._seen()}
        peers = []
        for member in configuration.members:
            server = known.get(member) or unknown_to_gossip(configuration, member)
            peers.append(
                Peer(
                    id=configuration.name(member) or server.node_id or f"{member:x}",
                    node=server.name or UNKNOWN,
                    address=configuration.address(member) or server.address,
                    leader=member == raft.leader_id,
                    protocol_version=RAFT_PROTOCOL if server.name else "unknown",
                    voter=member in configuration.all_voters,
                )
            )
        return peers

    @operation(acl=requires("operator", access="read"), at="leader")
    async def read_health(self, _request: ReadHealth, _: Sender) -> HealthReport:
        """Every server's health, as of autopilot's last round."""
        found = self._autopilot.health.values()
        return HealthReport(
            healthy=bool(found) and all(each.healthy for each in found),
            failure_tolerance=failure_tolerance(found),
            servers=tuple(self._server_health(each) for each in found) or None,
        )

    def _id_of(self, server: ServerMember) -> str:
        named = self._server.raft.configuration.name(server.raft_id)
        return named or server.node_id or f"{server.raft_id:x}"

    def _server_health(self, health: Health) -> ServerHealth:
        server, stats = health.server, health.last_known or Stats(UNKNOWN_CONTACT, 0, 0)
        return ServerHealth(
            id=self._id_of(server),
            name=server.name,
            address=server.address,
            serf_status=server.status,
            version=server.version,
            leader=health.leader,
            last_contact=durations.format(stats.last_contact),
            last_term=stats.last_term,
            last_index=stats.last_index,
            healthy=health.healthy,
            voter=health.voter,
            stable_since=_instant(health),
        )

    @operation(acl=requires("operator", access="read"), at="leader")
    async def read_state(self, _request: ReadState, _: Sender) -> StateReport:
        """Autopilot's state, as of its last round."""
        found = list(self._autopilot.health.values())
        servers = {self._id_of(each.server): self._server_state(each) for each in found}
        tolerance = failure_tolerance(found)
        return StateReport(
            healthy=bool(found) and all(each.healthy for each in found),
            failure_tolerance=tolerance,
            optimistic_failure_tolerance=tolerance,
            servers=servers,
            leader=next((self._id_of(each.server) for each in found if each.leader), ""),
            voters=tuple(self._id_of(each.server) for each in found if each.voter),
            read_replicas=tuple(
                self._id_of(each.server) for each in found if each.server.read_replica
            ),
        )

    def _server_state(self, health: Health) -> ServerState:
        server, stats = health.server, health.last_known or Stats(UNKNOWN_CONTACT, 0, 0)
        node = self._server.machine.state.nodes.rows.get(server.name.lower())
        voter = "voter" if health.voter else "non-voter"
        return ServerState(
            id=self._id_of(server),
            name=server.name,
            address=server.address,
            node_status=server.status,
            version=server.version,
            last_contact=durations.format(stats.last_contact),
            last_term=stats.last_term,
            last_index=stats.last_index,
            healthy=health.healthy,
            stable_since=_instant(health),
            status="leader" if health.leader else voter,
            meta=node.meta if node is not None else None,
            node_type="read-replica" if server.read_replica else "voter",
        )

    @operation(acl=requires("operator", access="read"), at="leader")
    async def read_servers(self, _request: ReadServers, _: Sender) -> list[ServerReport]:
        """Every server's health, with a new self-check of each that is reachable."""
        found = list(self._autopilot.health.values())
        if not found:
            raise Unavailable("the new leader has not checked the servers yet")
        checks = await asyncio.gather(*map(self._self_check, found))
        last_index = next((e.stats.last_index for e in found if e.leader and e.stats), 0)
        return [
            ServerReport(
                name=health.server.name,
                address=health.server.address,
                voter=health.voter,
                serf_status=health.server.status,
                reachable=health.stats is not None,
                healthy=health.healthy,
                reason=health.reason,
                entries_behind=max(0, last_index - health.stats.last_index) if health.stats else 0,
                storage_fault=health.stats.storage_fault if health.stats else "",
                format_version=health.server.format_version,
                self_check=check,
                answers_raft=health.leader or self._server.raft.hears(health.server.raft_id),
            )
            for health, check in zip(found, checks, strict=True)
        ]

    async def _self_check(self, health: Health) -> SelfCheck | None:
        if health.leader:
            return self._server.self_check()
        if health.stats is None:
            return None
        status = await self._server.status_of(health.server.address, self_check=True)
        return None if status is None else status.self_check

    @operation(acl=requires("operator", access="read"), at="any")
    async def read_callers(self, request: ReadCallers, sender: Sender) -> list[AgentCallers]:
        """The costliest callers of every server."""
        server = self._server
        callers = server.evaluator.workers.callers
        return await survey_callers(request, self.peers(), callers, server, secret=sender.secret)

    # -- changes -----------------------------------------------------------------------------------

    @operation(acl=requires("operator"), at="leader")
    async def remove_peer(self, request: RemovePeer, _: Sender) -> bool:
        """Remove a server from Raft's configuration, unless it is the last voter."""
        member = self._member(request.id, request.address)
        raft = self._server.raft
        change = leaving(raft.configuration, member)
        if change is None:
            raise Refused("that server is the last voter; add another before you remove it")
        self._autopilot.dismiss(member)
        try:
            await raft.propose_change(change)
        except ChangeRefused as error:
            raise Refused(str(error)) from error
        except HandingOver:
            raise  # retried on the next leader
        except Busy as error:
            raise Overloaded(str(error)) from error
        except OutcomeUnknown as error:
            raise Unavailable(str(error)) from error
        return True

    def _member(self, node_id: str | None, address: str | None) -> int:
        """The Raft id of the member with that ID or address; ``Refused`` if there is none."""
        raft = self._server.raft
        for member, peer in zip(raft.configuration.members, self.peers(), strict=True):
            if peer.address == address if node_id is None else peer.id == node_id:
                return member
        named = (
            f"id {quoted(node_id)}" if node_id is not None else f"address {quoted(address or '')}"
        )
        raise Refused(f"{named} {phrases.NOT_A_RAFT_PEER}")

    @operation(acl=requires("operator"), at="leader")
    async def transfer_leader(self, request: TransferLeader, _: Sender) -> bool:
        """Hand leadership to another voter."""
        to = self._member(request.id, None) if request.id else None
        raft = self._server.raft
        if to == raft.node_id:
            raise Refused("that server is the leader already")
        if to is None and raft.configuration.all_voters == (raft.node_id,):
            raise Refused(f"{phrases.NO_OTHER_PEER} to take over: no other server votes")
        try:
            done = await raft.hand_over(to)
        except ChangeRefused as error:
            raise Refused("the target server is not a voter") from error
        if not done:
            raise Refused("no other server took over in time; check their health and try again")
        return True


def _instant(health: Health) -> str:
    """When a server's health last changed, to the second, in Consul's format."""
    if health.since is None:
        return NEVER
    return rfc3339(health.since_wall)
