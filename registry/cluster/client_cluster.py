"""A client agent's cluster membership: it follows the servers, also to a rebuilt cluster."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, override

from lictor.raft.transport.handshake import OUTDATED
from lictor.registry.config import AgentConfig
from lictor.registry.membership.events import (
    MemberEvent,
)
from lictor.registry.model.server_tags import (
    RAFT_ID,
)
from lictor.runtime.interfaces import Runtime

from .cluster import Cluster, ClusterParts
from .server_search import ServerSearch

IS_ELSEWHERE: Final = (
    "the other agents have its node at another address; unless it has just moved, it is a copy"
)


class ClientCluster(Cluster):
    """The LAN pool of a client agent."""

    def __init__(self, config: AgentConfig, runtime: Runtime, parts: ClusterParts) -> None:
        super().__init__(config, runtime, parts)
        self._search = ServerSearch(config, runtime, parts.pool, parts.identity)

    @override
    async def start(self, *, give_up: Callable[[], None]) -> None:
        await self._start_gossip()
        if self._config.start_join:
            await self._start_join()
        self._begin(self._search.run())
        if self._config.retry_join:
            self._begin(self._retry_join(give_up))

    @override
    def _unready(self) -> str:
        if self._pool.may_be_clone:
            return IS_ELSEWHERE
        if not self.servers():
            return OUTDATED if self.identity.outdated_servers() else "it knows no server"
        return "" if self._pool.is_reached else "the other agents do not reach it by gossip"

    @override
    def _note(self, event: MemberEvent) -> None:
        if RAFT_ID in event.member.tags:
            self._learn_primary()

    @override
    def _learn_primary(self) -> None:
        self._primary_tag.learn(self.identity.excludes)

    @override
    async def _find_rebuilt_servers(self) -> bool:
        return self.identity.recheck_requested.is_set() and await self._search.search()

    @override
    async def _withdraw(self, *, leave: bool) -> None:
        if leave:
            await self._pool.leave()
