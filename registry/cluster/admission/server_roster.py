"""The servers of one datacenter to which an agent sends calls, and so tokens.

Any host can call itself a server in gossip. So each new connection is checked: its server must be
known already, or a known server must list it as a member of Raft.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from typing import Final, TypeAlias

from lictor import phrases
from lictor.registry.errors import RegistryError
from lictor.registry.model.server_tags import ServerInfo
from lictor.registry.rpc.codec import result_of
from lictor.registry.rpc.connection import Caller
from lictor.registry.rpc.pool import CONNECT_TIMEOUT, ConnectionPool
from lictor.registry.rpc.protocol import Outcome, Returned, ServerStatus, Status
from lictor.registry.rpc.timeouts import within
from lictor.runtime.interfaces import Clock

Addresses: TypeAlias = Mapping[int, str]
"""``host:port`` of servers, by Raft id."""

NOT_LISTED: Final = "the other servers do not list it as a member"

_STATUS: Final = Status(knows_cluster_id=True)


class ServerRoster:
    """The known servers of the agent's own datacenter. ``remote_roster.py`` has the others."""

    def __init__(
        self,
        clock: Clock,
        live: Callable[[], Sequence[ServerInfo]],
        new_pool: Callable[[], ConnectionPool],
    ) -> None:
        """``live`` are the servers in gossip. ``new_pool`` gives connections without this check."""
        self._clock = clock
        self._live = live
        self._new_pool = new_pool
        self.known: Addresses = {}

    async def check(self, address: str, caller: Caller) -> None:
        """Raise ConnectionRefusedError unless the server at the end of ``caller`` is a member."""
        status = await self._status(caller.call(_STATUS))
        if status is None:
            raise ConnectionRefusedError("it does not tell its status")
        if self.known.get(status.raft_id) == address:
            if status.raft_id in status.members:
                self._remember(self._listed_by(status))
        elif refusal := await self._refusal(address, status, caller):
            raise ConnectionRefusedError(refusal)
        else:
            self._remember({**self.known, **self._listed_by(status), status.raft_id: address})

    def _remember(self, servers: Addresses) -> None:
        self.known = servers

    def _listed_by(self, status: ServerStatus) -> Addresses:
        """The members of a server's Raft configuration."""
        return dict(zip(status.members, status.peers, strict=False))

    async def _refusal(self, address: str, status: ServerStatus, caller: Caller) -> str:
        """Why a server that is not known at ``address`` gets no calls; empty if it does."""
        is_listed = await self._is_listed_by_known(address, status.raft_id)
        if is_listed is None:
            return await self._first_contact_refusal(address, status)
        return "" if is_listed else NOT_LISTED

    async def _is_listed_by_known(self, address: str, raft_id: int) -> bool | None:
        """Whether a known server lists that member at ``address``; ``None`` if none answers."""
        live = self._live()
        answers = await self._ask(
            each for each in live if self.known.get(each.raft_id) == each.rpc_address
        )
        if not answers:
            return None
        return any(self._listed_by(each).get(raft_id) == address for each in answers)

    async def _first_contact_refusal(self, address: str, status: ServerStatus) -> str:
        """Without a known server, all servers that have a leader must list this one."""
        if status.raft_id not in status.members:
            return phrases.NO_LEADER  # its cluster has not formed, or has not added it
        answers = await self._ask(each for each in self._live() if each.rpc_address != address)
        with_leader = [each for each in answers if each.leader]
        is_listed = all(
            self._listed_by(each).get(status.raft_id) == address for each in with_leader
        )
        return "" if is_listed else NOT_LISTED

    async def _ask(self, servers: Iterable[ServerInfo]) -> list[ServerStatus]:
        """The status of those of ``servers`` that answer, and are members by their own account."""
        pool, asked = self._new_pool(), list(servers)
        try:
            calls = (self._status(pool.call(each.rpc_address, _STATUS)) for each in asked)
            answers = await asyncio.gather(*calls)
        finally:
            await pool.close()
        return [
            status
            for server, status in zip(asked, answers, strict=True)
            if status is not None and server.raft_id == status.raft_id in status.members
        ]

    async def _status(self, call: Coroutine[object, None, Outcome]) -> ServerStatus | None:
        try:
            outcome = await within(self._clock, CONNECT_TIMEOUT, call)
        except OSError, RegistryError:
            return None
        return result_of(outcome, ServerStatus) if isinstance(outcome, Returned) else None
