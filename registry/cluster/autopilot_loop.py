"""The autopilot loop on the leader: polls server health, and adds, promotes and removes servers.

It drives ``bootstrap.py`` and ``autopilot.py``, one round at a time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Final

import structlog

from lictor.raft.membership import Change, ChangeKind, ChangeSet, assigning
from lictor.registry.config import AgentConfig
from lictor.registry.membership.errors import MembershipError
from lictor.registry.model.commands.cluster import SetAutopilot
from lictor.registry.model.records import AutopilotSettings
from lictor.registry.model.server_tags import ServerInfo
from lictor.registry.rpc.protocol import ServerStatus
from lictor.registry.server.server import Server
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import cancel_and_wait

from .admission.server_admission import ServerAdmission
from .autopilot import (
    ALIVE,
    FAILED,
    Health,
    ServerMember,
    Stats,
    assess,
    failure_tolerance,
    overridden,
    promotion,
    removal,
    settings_of,
    unknown_to_gossip,
)
from .bootstrap import foreign_reason, joining, leaving, replaced, rollback_reason
from .metrics import AutopilotMetrics

log = structlog.get_logger("autopilot")

STATS_TIMEOUT: Final = 1.0
"""Seconds that a server has to report its stats."""

CLEANUP_INTERVAL: Final = 10.0
"""Seconds between two checks for dead servers. Source: Consul."""

MISSING_GRACE: Final = 60.0
"""Seconds that a Raft member may be missing from gossip: all may have just started."""

RETURN_GRACE: Final = 300.0
"""Seconds for which a failed server is not removed, if it announced a restart or a reboot."""

REJOIN_DELAY: Final = 60.0
"""Seconds for which a server that an operator removed is not added again.

Source: Consul, which reconciles all members that often.
"""


class AutopilotLoop:
    """Autopilot's state and actions. Empty on a follower."""

    def __init__(
        self,
        config: AgentConfig,
        runtime: Runtime,
        *,
        server: Server,
        force_leave: Callable[[str], Awaitable[None]],
        on_foreign: Callable[[str, str, str], None],
        admission: ServerAdmission,
        metrics: AutopilotMetrics,
    ) -> None:
        """``on_foreign`` gets the name, the address and the reason of a server that is refused."""
        self._on_foreign = on_foreign
        self._admission = admission
        self._rng = runtime.rng
        self._identified: set[int] = set()
        """The members that this leader has sent the cluster ID."""
        self._config = config
        self._clock = runtime.clock
        self._server = server
        self._force_leave = force_leave
        self._metrics = metrics
        self.health: dict[int, Health] = {}
        """By Raft id, as of the last round."""
        self._epochs: dict[str, float] = {}
        """By name, a server's wall clock minus our monotonic one, which no step of ours changes."""
        self._dismissed: dict[int, float] = {}
        self._missing: dict[int, float] = {}
        self._next_cleanup: float | None = None
        self._last_reason = ""
        self._first_round: float | None = None

    @property
    def leading_for(self) -> float:
        """Seconds since the first round of this leadership."""
        return 0.0 if self._first_round is None else self._clock.now() - self._first_round

    def clock_offset(self, name: str) -> float | None:
        """Seconds by which a live server's clock is ahead of ours, going by its last status."""
        epoch = self._epochs.get(name)
        return None if epoch is None else epoch + self._clock.now() - self._clock.wall()

    def reset(self) -> None:
        """Forget everything: this server is not the leader."""
        self._first_round = None
        self.health.clear()
        self._epochs.clear()
        self._dismissed.clear()
        self._missing.clear()
        self._identified.clear()
        self._admission.reset()
        self._next_cleanup = None
        self._last_reason = ""
        self._metrics.unknown()

    def dismiss(self, raft_id: int) -> None:
        """Do not add a server again right after an operator removed it."""
        self._dismissed[raft_id] = self._clock.now() + REJOIN_DELAY

    async def run_round(
        self, alive: Sequence[ServerInfo], seen: Sequence[ServerMember], gone: Collection[int]
    ) -> bool:
        """Run one round; return whether it changed something, so that another should follow.

        ``gone`` has the Raft ids of servers that left.

        Raises:
            RaftError, RegistryError: leadership was lost, or a change was refused.
        """
        if self._first_round is None:
            self._first_round = self._clock.now()
            if names := overridden(self._config.autopilot, await self.settings()):
                log.warning(
                    "configured autopilot settings have no effect after the bootstrap",
                    settings=",".join(names),
                    fix="lictor operator autopilot set-config",
                )
        settings = await self.settings()
        await self._examine(seen, settings)
        answering = [member for member, health in self.health.items() if health.stats is not None]
        if await self._identify(alive, seen) or await self._admission.distribute_key(
            alive, answering
        ):
            return True
        alive = await self._admitted(alive)
        now = self._clock.now()
        expect = max((each.expect for each in alive), default=0)
        change = self._membership_change(alive, gone, settings, now, expect)
        if change is not None:
            await self._make(change)
            return True
        if self._next_cleanup is None:
            self._next_cleanup = now + CLEANUP_INTERVAL
        if now < self._next_cleanup:
            return False
        self._next_cleanup = now + CLEANUP_INTERVAL
        if settings.cleanup_dead_servers:
            members = self._server.raft.configuration.members
            for each in seen:
                if each.status == FAILED and each.raft_id not in members:
                    await self._remove_from_gossip(
                        each.name
                    )  # it was replaced, or never was a member
        return await self._clean_up(settings, expect)

    async def settings(self) -> AutopilotSettings:
        """The cluster's settings; this agent's are written if there are none."""
        rows = self._server.machine.state.autopilot.rows
        for settings in rows.values():
            return settings
        given = settings_of(self._config.autopilot)
        await self._server.write(SetAutopilot(given, index=0))
        return next(iter(rows.values()), given)

    # -- health ------------------------------------------------------------------------------------

    async def _examine(self, seen: Sequence[ServerMember], settings: AutopilotSettings) -> None:
        """Poll all servers and assess their health."""
        raft = self._server.raft
        by_id = {each.raft_id: each for each in seen}
        others = (member for member in raft.configuration.members if member != raft.node_id)
        addresses = {member: raft.address_of(member) for member in others}
        statuses = await self.statuses({each: at for each, at in addresses.items() if at})
        alive = {it.raft_id: it.name for it in seen if it.status == ALIVE}
        self._epochs = {name: at for name, at in self._epochs.items() if name in alive.values()}
        for member, status in statuses.items():
            if member in alive:
                self._epochs[alive[member]] = status.wall - self._clock.now()
        stats = {
            member: Stats(each.last_contact, each.last_term, each.last_index, each.storage_fault)
            for member, each in statuses.items()
        }
        stats[raft.node_id] = Stats(0.0, raft.last_term, raft.last_index, raft.storage_fault)
        self.health = assess(
            self.health,
            raft.configuration,
            seen=by_id,
            stats=stats,
            leader=raft.node_id,
            settings=settings,
            now=self._clock.now(),
            wall=self._clock.wall(),
            matched={member: match for member, (match, _) in raft.progress().items()},
        )
        self._metrics.record(
            healthy=all(each.healthy for each in self.health.values()),
            tolerance=failure_tolerance(self.health.values()),
        )

    async def statuses(self, addresses: dict[int, str]) -> dict[int, ServerStatus]:
        """The status of the servers at ``addresses`` that answer in time."""
        found: dict[int, ServerStatus] = {}
        done = asyncio.Event()
        waiting = set(addresses)

        async def ask(member: int, address: str) -> None:
            status = await self._server.status_of(address)
            if status is not None and status.raft_id == member:
                found[member] = status
            waiting.discard(member)
            if not waiting:
                done.set()

        if not addresses:
            return found
        loop = asyncio.get_running_loop()
        tasks = [loop.create_task(ask(*each)) for each in addresses.items()]
        try:
            await self._clock.wait(done, until=self._clock.now() + STATS_TIMEOUT)
        finally:
            await cancel_and_wait(*tasks)
        return found

    # -- the cluster ID ----------------------------------------------------------------------------

    async def _identify(self, alive: Sequence[ServerInfo], seen: Sequence[ServerMember]) -> bool:
        """Commit the cluster ID if a voter lacks it, once gossip knows all; whether it did."""
        raft = self._server.raft
        configuration = raft.configuration
        voters = [each for each in alive if each.raft_id in configuration.all_voters]
        lacking = {each.raft_id for each in voters if not each.cluster_id} - self._identified
        if configuration.cluster_id and not lacking:
            return False
        if not {each.raft_id for each in seen}.issuperset(configuration.members):
            return False
        advertised = next(filter(None, (each.cluster_id for each in voters)), 0)
        cluster_id = raft.cluster_id or advertised or self._rng.getrandbits(63) or 1
        await raft.propose_change(assigning(cluster_id))
        self._identified.update(configuration.members)
        return True

    async def _admitted(self, alive: Sequence[ServerInfo]) -> list[ServerInfo]:
        """The servers that are members, or have shown that they may join."""
        raft = self._server.raft
        configuration, ids = raft.configuration, {each.raft_id for each in alive}
        unproven = [each for each in alive if each.raft_id not in configuration.members]
        statuses = await self.statuses({each.raft_id: each.rpc_address for each in unproven})
        candidates = []
        for server in unproven:
            if (status := statuses.get(server.raft_id)) is None:
                continue
            if 0 != server.cluster_id == configuration.cluster_id:
                last_index = raft.last_index
                reason = rollback_reason(configuration, status, alive=ids, last_index=last_index)
            else:
                reason = foreign_reason(configuration, status)
            if reason:
                self._on_foreign(server.name, server.address, reason)
            else:
                candidates.append(server)
        members = [each for each in alive if each not in unproven]
        return members + await self._admission.admitted(candidates)

    # -- changes -----------------------------------------------------------------------------------

    def _membership_change(
        self,
        alive: Sequence[ServerInfo],
        gone: Collection[int],
        settings: AutopilotSettings,
        now: float,
        expect: int,
    ) -> ChangeSet | None:
        """The next Raft configuration change, or ``None``.

        In order: remove a replaced server, add or readdress one, remove one that left, promote.
        """
        raft = self._server.raft
        change = replaced(raft.configuration, alive)
        if change is not None:
            return change
        members = raft.configuration.members
        welcome = [
            each
            for each in alive
            if self._dismissed.get(each.raft_id, 0.0) <= now
            # gossip may have an outdated address, or that of a clone
            and (each.raft_id not in members or each.rpc_address == raft.address_of(each.raft_id))
        ]
        change = joining(raft.configuration, welcome, datacenter=self._config.datacenter)
        if change is not None:
            return change
        for raft_id in sorted(gone):
            change = leaving(raft.configuration, raft_id)
            if change is not None:
                return change
        promoted = promotion(raft.configuration, self.health, settings, now=now, expect=expect)
        if promoted.raft_id is None:
            return None
        log.info("promoting server to voter", reason=promoted.reason)
        self._next_cleanup = now  # it may replace a dead voter, which raises the quorum meanwhile
        address = raft.address_of(promoted.raft_id) or ""
        return ChangeSet((Change(ChangeKind.ADD_VOTER, promoted.raft_id, address),))

    async def _make(self, change: ChangeSet) -> None:
        raft = self._server.raft
        for each in change.changes:
            if each.address and each.member not in raft.configuration.members:
                raft.introduce(each.member, each.address)
        first = change.changes[0]
        log.info(
            "changing raft configuration", change=first.kind.name.lower(), raft_id=first.member
        )
        await raft.propose_change(change)

    # -- the dead ----------------------------------------------------------------------------------

    async def _clean_up(self, settings: AutopilotSettings, expect: int) -> bool:
        """Remove one dead server if that is safe; return whether one was removed."""
        decision = removal(self._server.raft.configuration, self._dead(), settings, expect=expect)
        server = decision.server
        if server is None:
            if decision.reason != self._last_reason:
                log.info("dead server cleanup skipped", reason=decision.reason)
            self._last_reason = decision.reason
            return False
        self._last_reason = ""
        log.info("removing dead server", member=server.name, reason=decision.reason)
        if server.name:
            await self._remove_from_gossip(server.name)
        change = leaving(self._server.raft.configuration, server.raft_id)
        if change is not None:
            await self._make(change)
        self._next_cleanup = self._clock.now()  # there may be more
        return True

    async def _remove_from_gossip(self, name: str) -> None:
        try:
            await self._force_leave(name)
        except MembershipError as error:  # Raft need not wait until gossip has spread it
            log.warning("force-leave failed", member=name, error=str(error))

    def _dead(self) -> list[ServerMember]:
        """Raft members that failed, or that gossip has not known for a long time.

        One that answers RPC is alive, whatever gossip says: UDP may fail while TCP works.
        """
        configuration = self._server.raft.configuration
        now = self._clock.now()
        dead = []
        for member in configuration.members:
            found = self.health.get(member)
            server = found.server if found is not None else unknown_to_gossip(configuration, member)
            if found is not None and found.stats is not None:
                self._missing.pop(member, None)
            elif server.status == FAILED:
                away = now - self._missing.setdefault(member, now)
                if away >= RETURN_GRACE or not server.will_return:
                    dead.append(server)
            elif server.name:
                self._missing.pop(member, None)
            elif now - self._missing.setdefault(member, now) >= MISSING_GRACE:
                dead.append(server)
        return dead
