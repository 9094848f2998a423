"""The operator requests that remove a host.

A server loses its vote before its record, because of two voters both must agree to that. If the
second step is never taken, autopilot adds the server again, and the removal can be repeated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final

import structlog
from msgspec.structs import replace

from lictor import phrases
from lictor.error_codes import ErrorCode
from lictor.raft.errors import NotLeader
from lictor.registry.errors import NotFound, PermissionDenied, Refused, RegistryError, Unavailable
from lictor.registry.hosts.removal import exposed_invitations, known_secrets, quorum_refusal
from lictor.registry.model.commands.hosts import RemoveHost
from lictor.registry.model.hosts import Host, RemovedKey, host_key
from lictor.registry.model.operator.cluster import RemovePeer
from lictor.registry.model.operator.hosts import ExpelHost, ExpelVoter, HostRemoval
from lictor.registry.model.operator.union import AnyOperatorRequest
from lictor.registry.rpc.timeouts import within
from lictor.registry.server.operations.declarations import Sender, operation
from lictor.registry.server.server import Server
from lictor.registry.state.commands.hosts.lookup import host_named, require_managed
from lictor.registry.state.permissions.check import management
from lictor.runtime.interfaces import Clock

from .autopilot import ServerMember
from .host_eviction import HostEviction
from .operator import Operator

log = structlog.get_logger("cluster")

REMOTE_TIMEOUT: Final = 20.0
"""Seconds that another datacenter has to take a server's vote."""


class HostRemovalEndpoint:
    """Removes hosts on the primary's leader, and their votes on the leader of their datacenter."""

    def __init__(
        self,
        server: Server,
        clock: Clock,
        *,
        operator: Operator,
        eviction: HostEviction,
        seen: Callable[[], Sequence[ServerMember]],
    ) -> None:
        self._server = server
        self._clock = clock
        self._operator = operator
        self._eviction = eviction
        self._seen = seen
        self._datacenter = eviction.records.datacenter
        self._changing_voters = asyncio.Lock()
        """Each removal is checked against the configuration that the one before has left."""

    @operation(acl=management, at="leader")
    async def expel_host(self, request: ExpelHost, sender: Sender) -> HostRemoval:
        """End a host's vote, record, tokens and connections."""
        server = self._server
        request = replace(request, datacenter=request.datacenter or self._datacenter)
        if (replicator := server.leader.replicator) is not None:
            replicator.primary.servers_for_writes()  # raises unless it is a reachable primary
            result: HostRemoval = await self._send(replicator.primary.datacenter, request, sender)
            if server.raft.is_leader:  # else it may be the removed one, and must answer at once
                await self._eviction.records.catch_up()
        else:
            result = await self._expel(request, sender)
        self._eviction.run_round()
        return result

    async def _expel(self, request: ExpelHost, sender: Sender) -> HostRemoval:
        await self._server.confirm()
        state = self._server.machine.state
        require_managed(state)
        host = host_named(state, request.datacenter, request.name)
        if host is None:
            return self._result(self._removed_earlier(request), removed=False)
        if host.server and host.datacenter == self._datacenter:
            await self.expel_voter(ExpelVoter(host.name), sender)
        elif host.server:
            await self._expel_remote_voter(host, sender, force=request.force)
        write = RemoveHost(datacenter=host.datacenter, name=host.name)
        scoped = self._server if sender.secret is None else self._server.with_token(sender.secret)
        removed = await scoped.write(write, request.origin)
        log.info("host removed", host=host.name, datacenter=host.datacenter)
        return self._result(host, removed=bool(removed))

    def _result(self, host: Host | RemovedKey, *, removed: bool) -> HostRemoval:
        invitations = self._server.machine.state.invitations.rows.values()
        return HostRemoval(
            name=host.name,
            datacenter=host.datacenter,
            server=host.server,
            removed=removed,
            known_secrets=known_secrets(server=host.server),
            invitations=exposed_invitations(host, invitations, now=self._clock.wall()),
        )

    def _removed_earlier(self, request: ExpelHost) -> RemovedKey:
        key = host_key(request.datacenter, request.name)
        removed = self._server.machine.state.removed_keys.rows.values()
        if found := [each for each in removed if host_key(each.datacenter, each.name) == key]:
            return max(found, key=lambda each: each.removed_at)
        raise NotFound(
            f'{request.datacenter} has no host named "{request.name}": it was removed already, '
            "or the name is wrong; `lictor host list` shows the hosts"
        )

    async def _expel_remote_voter(self, host: Host, sender: Sender, *, force: bool) -> None:
        sending = self._send(host.datacenter, ExpelVoter(host.name), sender)
        try:
            await within(self._clock, REMOTE_TIMEOUT, sending, peer=host.datacenter)
        except RegistryError as error:
            if error.code is ErrorCode.QUORUM_NEEDED or isinstance(error, PermissionDenied):
                raise
            if not force:
                raise Refused(
                    f"the quorum of {host.datacenter} cannot be checked: {error}; if that "
                    "datacenter is gone for good, use -force",
                    code=ErrorCode.DATACENTER_UNREACHABLE,
                ) from error
            log.warning("quorum not checked", datacenter=host.datacenter, error=str(error))

    async def _send(self, datacenter: str, request: AnyOperatorRequest, sender: Sender) -> Any:
        servers = self._server.for_datacenter(datacenter)
        if servers is None:
            raise Refused(phrases.NO_PATH, code=ErrorCode.DATACENTER_UNREACHABLE)
        secret = servers.forwarded_token(sender.secret or "")
        return await servers.with_token(secret).operate(request)

    # -- the vote ----------------------------------------------------------------------------------

    @operation(acl=management, at="leader")
    async def expel_voter(self, request: ExpelVoter, sender: Sender) -> bool:
        """Take a server out of Raft's configuration; return whether it was in it."""
        raft = self._server.raft
        async with self._changing_voters:
            working = await self._working()
            if not raft.is_leader:
                raise NotLeader(raft.leader_id)
            peers = dict(zip(raft.configuration.members, self._operator.peers(), strict=True))
            members = self._members_named(request.name)
            voters = {member: peer.node for member, peer in peers.items() if peer.voter}
            if reason := quorum_refusal(voters, members, working=working):
                raise Refused(
                    f'"{request.name}" was not removed: {reason}', code=ErrorCode.QUORUM_NEEDED
                )
            if raft.node_id in members:
                if not await raft.hand_over():
                    raise Unavailable("no other server took over the leadership; try again")
                raise NotLeader(raft.leader_id)  # the request follows to the new leader
            for member in members:
                await self._operator.remove_peer(RemovePeer(id=peers[member].id), sender)
            return bool(members)

    async def _working(self) -> set[int]:
        """The voters that can store entries now. Autopilot's last round may be outdated."""
        raft = self._server.raft
        others = (each for each in raft.configuration.all_voters if each != raft.node_id)
        addresses = filter(None, map(raft.address_of, others))
        statuses = await asyncio.gather(*map(self._server.status_of, addresses))
        return {raft.node_id} | {it.raft_id for it in statuses if it and not it.storage_fault}

    def _members_named(self, name: str) -> list[int]:
        """By gossip, or by the catalog for a server that gossip has forgotten."""
        configuration = self._server.raft.configuration
        seen = {each.raft_id: each.name.lower() for each in self._seen()}
        node = self._server.machine.state.nodes.rows.get(name.lower())
        return [
            member
            for member in configuration.members
            if seen.get(member) == name.lower()
            or (member not in seen and node and node.id and node.id == configuration.name(member))
        ]
