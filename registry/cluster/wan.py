"""WAN federation: the gossip pool of the servers of all datacenters.

Servers that appear in the LAN are joined to the WAN at once (flood join), so an operator needs to
name only one server of each other datacenter.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from math import inf
from typing import Any, Final

import structlog

from lictor.raft.transport.handshake import OUTDATED
from lictor.registry.config import AgentConfig
from lictor.registry.membership.errors import MembershipError
from lictor.registry.membership.events import Member, MemberChange, MemberEvent, MemberStatus
from lictor.registry.membership.pool import Pool
from lictor.registry.model.records import NodeCoordinate
from lictor.registry.model.server_tags import ServerInfo, is_outdated, server_info
from lictor.registry.rpc.protocol import Area
from lictor.runtime.interfaces import Clock, Offload
from lictor.runtime.tasks import cancel_and_wait

from .cloud_join import join_addresses

log = structlog.get_logger("cluster")

FLOOD_INTERVAL: Final = 60.0
"""Seconds between two flood joins. Source: Consul."""

PRESENT: Final = frozenset({MemberStatus.ALIVE, MemberStatus.LEAVING})
KNOWN: Final = PRESENT | {MemberStatus.FAILED}


class WANPool:
    """One server's membership in the WAN pool."""

    def __init__(
        self,
        config: AgentConfig,
        clock: Clock,
        pool: Pool,
        *,
        neighbors: Callable[[], list[Member]],
        offload: Offload,
    ) -> None:
        """``neighbors`` returns the LAN members."""
        self._config = config
        self._clock = clock
        self.pool = pool
        self._offload = offload
        self._neighbors = neighbors
        self._outdated: set[str] = set()
        self._changed = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    # -- lifecycle ---------------------------------------------------------------------------------

    def start(self, *, give_up: Callable[[], None]) -> None:
        """Start the retry join and the flood join. The pool must be listening.

        ``give_up`` stops the agent when its join retries are exhausted.
        """
        if self._config.retry_join_wan:
            self._begin(self._retry_join(give_up))
        self._begin(self._flood_join())

    async def close(self, *, leave: bool = False) -> None:
        """Stop; with ``leave``, announce a graceful leave first."""
        await cancel_and_wait(*self._tasks)
        if leave:
            await self.pool.leave()
        await self.pool.close()

    def trigger_flood_join(self) -> None:
        """Trigger a flood join after a LAN member event."""
        self._changed.set()

    def note(self, event: MemberEvent) -> None:
        """Log an outdated server of another datacenter, once."""
        name, tags = event.member.name, event.member.tags
        if event.change is MemberChange.REAP or not is_outdated(tags):
            self._outdated.discard(name)
        elif name not in self._outdated and tags.get("dc") != self._config.datacenter:
            self._outdated.add(name)
            log.warning("outdated server refused", member=name, reason=OUTDATED)

    def _begin(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.get_running_loop().create_task(work))

    @property
    def _has_joined_managed_primary(self) -> bool:
        """Such a primary tells its hosts of new servers, so ``retry_join_wan`` may name none."""
        primary = self._config.primary_datacenter
        is_secondary = primary != self._config.datacenter
        return is_secondary and any(each.host_generation for each in self.servers(primary))

    async def _retry_join(self, give_up: Callable[[], None]) -> None:
        config = self._config
        attempts = 0
        while True:
            attempts += 1
            try:
                contacted = await self.pool.join(
                    await join_addresses(config.retry_join_wan, self._offload)
                )
            except (MembershipError, OSError) as error:
                if self._has_joined_managed_primary:
                    log.info("joined without retry_join", pool="wan", error=str(error))
                    return
                log.warning("join failed", pool="wan", error=str(error), attempt=attempts)
            else:
                log.info("joined", pool="wan", contacted=contacted)
                return
            if 0 < config.retry_max_wan < attempts:  # the first is not a retry
                log.error("giving up on joining: retry_max_wan is reached", pool="wan")
                give_up()
                return
            await self._clock.sleep(config.retry_interval_wan)

    async def _flood_join(self) -> None:
        while True:
            self._changed.clear()
            for name, address in self._missing():
                try:
                    await self.pool.join([address])
                except (MembershipError, OSError) as error:
                    log.debug("wan flood join failed", server=name, error=str(error))
            await self._clock.wait(self._changed, until=self._clock.now() + FLOOD_INTERVAL)

    def _missing(self) -> list[tuple[str, str]]:
        """Name and WAN address of each LAN server that is not in the WAN pool."""
        present = {member.name for member in self.pool.members() if member.status in PRESENT}
        found = []
        for member in self._neighbors():
            port = member.tags.get("wan_join_port", "")
            name = f"{member.name}.{self._config.datacenter}"
            if member.status is MemberStatus.ALIVE and port.isdigit() and name not in present:
                host = f"[{member.address}]" if ":" in member.address else member.address
                found.append((member.name, f"{host}:{port}"))
        return found

    # -- queries -----------------------------------------------------------------------------------

    def areas(self) -> list[Area]:
        """The datacenters that have servers, by median round-trip time and then by name."""
        own = self.pool.coordinate
        coordinates: dict[str, list[NodeCoordinate]] = {}
        distances: dict[str, list[float]] = {}
        for member in self.pool.members():
            datacenter = member.tags.get("dc", "")
            if member.status not in KNOWN or not datacenter:
                continue
            found = coordinates.setdefault(datacenter, [])
            is_own = member.name == f"{self._config.node_name}.{self._config.datacenter}"
            coordinate = own if is_own else self.pool.coordinate_of(member.name)
            if coordinate is not None:
                name = member.name.removesuffix(f".{datacenter}")
                found.append(NodeCoordinate(node=name, coord=coordinate))
                distances.setdefault(datacenter, []).append(own.distance(coordinate))

        def distance(datacenter: str) -> tuple[float, str]:
            known = sorted(distances.get(datacenter, ()))
            return (known[len(known) // 2] if known else inf, datacenter)

        return [Area(name, tuple(coordinates[name])) for name in sorted(coordinates, key=distance)]

    def remote_servers(self) -> list[tuple[str, bool]]:
        """The datacenter of each server elsewhere that has not left, and whether it is alive."""
        return [
            (datacenter, member.status in PRESENT)
            for member in self.pool.members()
            if member.status in KNOWN
            and (datacenter := member.tags.get("dc", "")) not in {"", self._config.datacenter}
        ]

    def servers(self, datacenter: str) -> list[ServerInfo]:
        """The live servers of ``datacenter``, without outdated ones."""
        found = [
            server_info(member.name, member.address, member.tags)
            for member in self.pool.members()
            if member.status is MemberStatus.ALIVE
        ]
        there = (each for each in found if each is not None and each.datacenter == datacenter)
        return [each for each in there if not each.is_outdated]
