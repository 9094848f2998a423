"""The leader's reconciliation of the catalog with gossip; ``server/reconcile.py`` decides."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
import structlog

from lictor.raft.errors import RaftError
from lictor.registry.config import AgentConfig
from lictor.registry.errors import InvalidRequest, Refused, RegistryError
from lictor.registry.membership.events import Member as PoolMember
from lictor.registry.membership.events import MemberChange, MemberEvent, MemberStatus
from lictor.registry.membership.pool import Pool
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.catalog import DeregisterEntity
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.records import CRITICAL
from lictor.registry.model.server_tags import FAILED_CHECKS, RESTART_GRACE, RESTARTING, server_info
from lictor.registry.rpc.protocol import Write
from lictor.registry.server.reconcile import (
    GRPC_PORTS,
    Member,
    gossiped_failures,
    health_of,
    is_registered,
    not_seen,
    registration,
    registrations,
    relocation,
)
from lictor.registry.server.server import Server
from lictor.registry.state.commands.catalog import owner_of
from lictor.registry.state.commands.hosts.lookup import host_named
from lictor.runtime.interfaces import Clock

from .failure_checks import FailureChecks

log = structlog.get_logger("cluster")

REJOIN_GRACE: Final = 60.0
"""Seconds after a restart in which gossip may lack live members: two push-pull intervals."""

REBUILD_GRACE: Final = 600.0
"""Seconds after a rebuild of the servers in which the snapshot's clients stay in the catalog.
Otherwise the first host to return would lose the instances on all the others."""

CONFLICT_HOLD: Final = 3600.0
"""Seconds for which a name conflict counts. The leader sees only some of its repetitions."""

ALIVE: Final = frozenset({MemberStatus.ALIVE, MemberStatus.LEAVING})
GONE: Final = frozenset({MemberChange.LEAVE, MemberChange.REAP})


class Reconciler:
    """Registers the members of ``pool`` with their health, except those that it ``excludes``."""

    def __init__(
        self,
        config: AgentConfig,
        clock: Clock,
        pool: Pool,
        server: Server,
        excludes: Callable[[PoolMember], bool],
        *,
        failures: FailureChecks,
        admits: Callable[[PoolMember], bool] = lambda _: True,
    ) -> None:
        """A live member waits until it ``admits`` it."""
        self._admits = admits
        self._failures = failures
        self._config = config
        self._clock = clock
        self._started_at = clock.now()
        self._pool = pool
        self._server = server
        self._excludes = excludes
        self.keeps_unknown_until = 0.0
        """Until then, the nodes of an imported snapshot stay, while their agents are replaced."""
        self.gone: dict[str, PoolMember] = {}
        """Members that left or were reaped, until they are deregistered."""
        self._touched: set[str] = set()
        """Members that changed and are not reconciled yet."""
        self._due_back: dict[str, float] = {}
        """When the grace of each restarting member ends."""
        self._refused_since: dict[str, float] = {}
        """Since when the catalog has refused each member."""

    def note(self, event: MemberEvent) -> None:
        """Queue a member for reconciliation."""
        member = event.member
        self._failures.note(member)
        self._due_back.pop(member.name, None)
        self._refused_since.pop(member.name, None)
        if event.change in GONE:
            self.gone[member.name] = member
            self._touched.discard(member.name)
        else:
            self.gone.pop(member.name, None)
            self._touched.add(member.name)

    def reset(self) -> None:
        """Forget the queued members: a new leader starts with a full reconciliation."""
        self._failures.reset()
        self.gone.clear()
        self._touched.clear()
        self._due_back.clear()
        self._refused_since.clear()

    async def reconcile(self, *, full: bool) -> None:
        """Update the catalog from gossip, for the changed members or with ``full`` for all."""
        self._failures.lead()
        if not (full or self._touched or self.gone):
            return
        # members come and go during the writes, so look each one up again
        names = [member.name for member in self._pool.members()] if full else sorted(self._touched)
        for name in names:
            self._touched.discard(name)  # first, because it may change again meanwhile
            member = self._pool.member(name)
            if member is None:
                continue
            try:
                await self._reconcile_member(member)
                self._refused_since.pop(name, None)
            except (Refused, InvalidRequest) as error:  # retried at the next full round
                self._refused_since.setdefault(name, self._clock.now())
                log.warning("member not reconciled", member=name, error=str(error))
            except RaftError, RegistryError:
                self._touched.add(name)
                raise
        for name in list(self.gone):
            if name in self.gone:
                await self._deregister(name)
                self.gone.pop(name, None)
        if full:
            await self._deregister_unknown()

    async def _deregister_unknown(self) -> None:
        """Deregister nodes that have a ``serfHealth`` check and are no longer members."""
        if self._pool.had_members and self._clock.now() < self._started_at + REJOIN_GRACE:
            return  # Raft can elect this server before it has rejoined the pool
        state = self._server.machine.state
        present = self._present()
        for node in list(state.nodes.rows.values()):
            name = node.name.lower()
            if name in present or (health := health_of(node.name, state)) is None:
                continue
            if self._is_consuls(name) or name in self._present():
                continue
            if not self._is_awaited(name):
                await self._deregister(node.name)
            elif command := not_seen(node, health):
                await self._write(command)

    def _is_awaited(self, name: str) -> bool:
        if self._clock.now() < self.keeps_unknown_until:
            return True
        state = self._server.machine.state
        host = host_named(state, self._config.datacenter, name)
        rebuilds = (end for it in state.host_trust.rows.values() for _, end in it.lost_periods)
        is_recent = any(0 <= self._clock.wall() - at < REBUILD_GRACE for at in rebuilds)
        return is_recent and host is not None and not host.server

    def _present(self) -> set[str]:
        """The names of all members, in lower case."""
        return {member.name.lower() for member in self._pool.members()}

    async def _reconcile_member(self, member: PoolMember) -> None:
        state = self._server.machine.state
        if self._excludes(member):
            return  # it was new when it joined the pool, and has chosen another cluster since
        if self._must_wait(member):
            self._touched.add(member.name)  # for the next round
        elif member.status in ALIVE:
            await self._register(member)
        elif member.status is MemberStatus.FAILED:
            check = health_of(member.name, state)
            if check is not None and check.status != CRITICAL:
                dead = msgspec.structs.replace(self._as_member(member), alive=False)
                await self._write(registration(dead, state))
        elif member.status is MemberStatus.LEFT:
            await self._deregister(member.name)

    async def _register(self, member: PoolMember) -> None:
        state, desired = self._server.machine.state, self._as_member(member)
        if relocation(desired, state):  # first, or the former address would be passing again
            await self._relocate(member)
        if not is_registered(desired, state):
            is_undisputed = self._is_undisputed(member.name)
            for command in registrations(desired, state, is_undisputed=is_undisputed):
                await self._write(command)
        if failures := gossiped_failures(desired, member.tags.get(FAILED_CHECKS, ""), state):
            log.warning("checks failed for an agent without a token", member=member.name)
            await self._write(failures)

    async def _relocate(self, member: PoolMember) -> None:
        state = self._server.machine.state
        node = state.nodes.rows.get(member.name.lower())
        is_there = await self._pool.answers(member)
        if not is_there or node is not state.nodes.rows.get(member.name.lower()):
            self._touched.add(member.name)  # until gossip has it elsewhere, or as failed
        elif command := relocation(self._as_member(member), state):
            log.info("node address corrected", member=member.name, address=member.address)
            await self._write(command)

    def _is_undisputed(self, name: str) -> bool:
        """Whether a refused member is alone with its name: a live owner would cause conflicts.

        Gossip never reports the failure of an owner that stopped together with the servers.
        """
        if (since := self._refused_since.get(name)) is None:
            return False
        quiet_at = self._pool.last_conflict_at + CONFLICT_HOLD
        return self._clock.now() >= max(since + REJOIN_GRACE, quiet_at)

    def _must_wait(self, member: PoolMember) -> bool:
        if self._is_consuls(member.name):
            return True  # until the migration hands the node over, or prunes the member
        if member.status in ALIVE:
            return not self._admits(member)
        return member.status is MemberStatus.FAILED and (
            self._is_restarting(member) or not self._failures.is_confirmed(member.name)
        )

    async def _write(self, command: AnyCommand) -> None:
        """Write as the leader, or raise: a deposed leader must not forward its view of gossip."""
        await self._server.execute_here(Write(command, SERVER))

    def _is_consuls(self, name: str) -> bool:
        return owner_of(self._server.machine.state, name) == "consul"

    def _is_restarting(self, member: PoolMember) -> bool:
        if RESTARTING not in member.tags:
            return False
        now = self._clock.now()
        return now < self._due_back.setdefault(member.name, now + RESTART_GRACE)

    async def _deregister(self, name: str) -> None:
        if name.lower() == self._config.node_name.lower():
            return  # a leader never deregisters itself
        if name.lower() in self._server.machine.state.nodes.rows and not self._is_consuls(name):
            log.info("member deregistered", member=name)
            await self._write(DeregisterEntity(name))

    def _as_member(self, member: PoolMember) -> Member:
        info = server_info(member.name, member.address, member.tags)
        return Member(
            node_id=member.tags.get("id", ""),
            name=member.name,
            address=member.address,
            datacenter=self._config.datacenter,
            server_port=info.port if info else 0,
            version=member.tags.get("build", "").partition(":")[0],
            read_replica=info is not None and info.read_replica,
            grpc_ports={name: member.tags[name] for name in GRPC_PORTS if name in member.tags},
        )
