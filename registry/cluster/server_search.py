"""A client agent's search for its servers, or for the cluster that has replaced them.

Serf tries one random failed member every 30 s, which is too rare when no request can be served.
"""

from __future__ import annotations

import asyncio
from math import inf
from typing import Final

import structlog

from lictor.registry.config import AgentConfig
from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.events import Member, MemberStatus
from lictor.registry.membership.pool import Pool
from lictor.registry.model.server_tags import cluster_id_of
from lictor.runtime.backoff import Backoff
from lictor.runtime.interfaces import Runtime

from .affiliation import destination, gossip_address, is_server
from .cloud_join import join_addresses
from .identity import ClusterIdentity

log = structlog.get_logger("cluster")

FIRST_PAUSE: Final = 0.25
MAX_PAUSE: Final = 1.0
"""Bounds of the backoff between two searches, in seconds."""

PAUSE_PER_MEMBER: Final = 0.25
"""Seconds of jitter for each member. The first agents to find the servers spread it by gossip."""


class ServerSearch:
    """Asks the known servers and the join addresses which cluster they belong to."""

    def __init__(
        self, config: AgentConfig, runtime: Runtime, pool: Pool, identity: ClusterIdentity
    ) -> None:
        self._entries = (*config.start_join, *config.retry_join)
        self._retry_interval = config.retry_interval
        self._addresses: list[str] = []
        self._resolve_at = -inf
        self._runtime = runtime
        self._pool = pool
        self._identity = identity

    async def run(self) -> None:
        """Search whenever the agent may have lost its servers, until cancelled."""
        identity, clock, rng = self._identity, self._runtime.clock, self._runtime.rng
        is_searching, backoff = False, Backoff(FIRST_PAUSE, MAX_PAUSE)
        while True:
            if identity.has_own_server or not is_searching:
                backoff.reset()
                await identity.recheck_requested.wait()
            elif not await clock.wait(
                identity.recheck_requested, until=clock.now() + backoff.delay
            ):
                backoff.next()
            await clock.sleep(FIRST_PAUSE + rng.uniform(0, PAUSE_PER_MEMBER * self._pool.size))
            identity.recheck_requested.clear()
            is_searching = True
            await self.search()

    async def search(self) -> bool:
        """Join the agent's cluster or its successor; return whether one was found."""
        identity = self._identity
        configured = await self._configured()
        renewed_by, identity.renewed_by = identity.renewed_by, ()
        known = [each.address for each in identity.affiliation.servers]
        failed = (each for each in self._pool.members() if each.status is MemberStatus.FAILED)
        known += [gossip_address(each) for each in failed if is_server(each)]
        addresses = list(dict.fromkeys([*renewed_by, *known, *configured]))
        answers = await asyncio.gather(*map(self._servers_at, addresses))
        found = dict(zip(addresses, answers, strict=True))
        cluster_id = identity.cluster_id and destination(
            identity.affiliation, found, configured, renewed_by
        )
        if cluster_id != identity.cluster_id:
            identity.move(cluster_id)
        for address, servers in found.items():
            if any(cluster_id in (0, cluster_id_of(each.tags)) for each in servers):
                try:
                    await self._pool.join([address], ignore_old=False)
                except MembershipError as error:
                    log.warning("join failed", error=str(error))
                else:
                    return True
        return False

    async def _configured(self) -> list[str]:
        """The join addresses. A cloud provider is asked at most once in ``retry_interval``."""
        now = self._runtime.clock.now()
        if self._entries and now >= self._resolve_at:
            self._resolve_at = now + self._retry_interval
            try:
                self._addresses = await join_addresses(self._entries, self._runtime.offload)
            except MembershipError as error:
                log.warning("join addresses not found", error=str(error))
        return self._addresses

    async def _servers_at(self, address: str) -> list[Member]:
        try:
            members = await self._pool.members_at(address)
        except (OSError, MembershipError) as error:
            log.debug("server search failed", address=address, error=str(error))
            return []
        return [each for each in members if is_server(each)]
