"""The operator request that admits a server, or another datacenter."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from lictor.raft.errors import NotLeader
from lictor.registry.backend.membership import MembershipView
from lictor.registry.compat.url import quoted
from lictor.registry.errors import NotFound, Refused
from lictor.registry.model.operator.cluster import AdmitServer
from lictor.registry.server.operations.declarations import Sender, operation
from lictor.registry.server.server import Server
from lictor.registry.state.permissions.check import management
from lictor.runtime.interfaces import Clock

from .remote_roster import RemoteRosters
from .server_admission import ServerAdmission

JOIN_TIMEOUT: Final = 10.0
"""Seconds for autopilot to add a server that an operator has named."""

POLL_INTERVAL: Final = 0.05


class AdmissionEndpoint:
    """Serves :class:`AdmitServer`. ``wake_autopilot`` starts the leader's next round."""

    def __init__(
        self,
        server: Server,
        clock: Clock,
        *,
        membership: MembershipView,
        admission: ServerAdmission,
        rosters: RemoteRosters,
        wake_autopilot: Callable[[], None],
    ) -> None:
        self._raft = server.raft
        self._clock = clock
        self._membership = membership
        self._admission = admission
        self._rosters = rosters
        self._wake_autopilot = wake_autopilot

    @operation(acl=management, at="leader")
    async def admit_server(self, request: AdmitServer, _: Sender) -> bool:
        """Admit the server that has this name now. A later one of that name is not admitted."""
        local = {server.name: server for server in self._membership.servers()}
        if request.name in local:
            await self._add(local[request.name].raft_id)
            return True
        datacenter = request.name.rpartition(".")[2]
        if all(datacenter != server.datacenter for server in local.values()):
            for server in self._membership.wan_servers(datacenter):
                if server.name == request.name:
                    self._rosters.of(datacenter).add(server)
                    return True
        raise NotFound(
            f"no live server is named {quoted(request.name)}; `lictor members` lists those of this "
            "datacenter, and `lictor members -wan` those of the others"
        )

    async def _add(self, raft_id: int) -> None:
        """Wait until the server is a member, and has the server key."""
        until = self._clock.now() + JOIN_TIMEOUT
        self._admission.named[raft_id] = ""
        self._wake_autopilot()
        try:
            while not (
                raft_id in self._raft.configuration.members and self._admission.has_key(raft_id)
            ):
                if not self._raft.is_leader:
                    raise NotLeader(self._raft.leader_id)
                if self._clock.now() >= until:
                    reason = self._admission.named.get(raft_id) or "the leader's log says why"
                    raise Refused(f"the server was not added: {reason}")
                await self._clock.sleep(POLL_INTERVAL)
        finally:
            self._admission.named.pop(raft_id, None)
