"""Runs the parts of a migration that its phase and this server's leadership call for."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, Protocol, TypeAlias

import structlog

from lictor.raft.errors import NotLeader, RaftError
from lictor.registry.errors import RegistryError
from lictor.registry.model.commands.migration import SetMigrationPhase
from lictor.registry.model.migration.forwarding import Copy
from lictor.registry.model.migration.record import ACTIVE, Phase
from lictor.registry.state.commands.migration.lifecycle import require_phase
from lictor.runtime.backoff import Backoff
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .catalog.mirror import CatalogMirror
from .context import Context
from .cutover.cutover import Cutover
from .forwarding.forwarder import Forwarder
from .replication.replicator import Replicator

log = structlog.get_logger("migration")

Routine: TypeAlias = Callable[[], Awaitable[object]]

MAX_RETRY_DELAY: Final = 2.0


class Part(Protocol):
    """Keeps one kind of records equal on both sides."""

    async def run(self) -> None:
        """Work until cancelled."""

    async def catch_up(self) -> None:
        """Return when all that either side had at the call is across."""

    async def compare(self) -> Sequence[str]:
        """The differences between the sides, a line each."""


class Leadership:
    """The parts that run at the leader. Each term has new ones."""

    def __init__(self, driver: Driver) -> None:
        self._context = context = driver.context
        self.parts: dict[str, Part] = {}
        self.parts["catalog"] = self.mirror = CatalogMirror(context)
        self.parts["replication"] = self.replicator = Replicator(context)
        self.cutover = Cutover(context, self.mirror, self.replicator, driver.forwarder.hold)
        context.problems.clear()
        context.synced_at.clear()

    def routines(self, phase: Phase) -> dict[str, Routine]:
        """What runs in ``phase``. A routine that the next phase has too is not interrupted."""
        routines: dict[str, Routine] = {}
        if phase in ACTIVE:
            routines |= {name: part.run for name, part in self.parts.items()}
        if phase in {"mirroring", "finishing", "finished"}:
            routines["cutover"] = self.cutover.run
        if phase == "starting":
            routines["start"] = self._complete_start
        if phase == "aborting":
            routines["abort"] = self._complete_abort
        return routines

    async def _complete_start(self) -> None:
        for part in self.parts.values():
            await part.catch_up()
        await self._context.write(SetMigrationPhase(self._context.id, "mirroring"))

    async def _complete_abort(self) -> None:
        await self.cutover.discard()
        await self.mirror.remove_all()
        await self._context.write(SetMigrationPhase(self._context.id, "aborted"))


class Driver:
    """One migration on one server, until its credentials are erased."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.leadership: Leadership | None = None
        """``None`` on a follower."""
        self.forwarder = Forwarder(context, self)
        self._routines: dict[str, asyncio.Task[None]] = {}
        self._tasks = TaskSet()

    def update(self) -> None:
        """Follow a change of the record or of the leadership."""
        migration = self.context.migration
        self.context.consul.configure(migration.consul)
        if not migration.consul_owns:
            self.forwarder.stop()
        if not self.context.server.raft.is_leader:
            self.leadership = None
        elif self.leadership is None:
            self.leadership = Leadership(self)
        wanted = self.leadership.routines(migration.phase) if self.leadership else {}
        for name in [name for name in self._routines if name not in wanted]:
            self._routines.pop(name).cancel()
            self.context.report(name)
        for name, routine in wanted.items():
            if name not in self._routines:
                self._routines[name] = self._tasks.start(
                    self._run(name, routine), f"migration {name}"
                )

    async def close(self) -> None:
        """Stop all parts."""
        self.leadership = None
        await self.forwarder.close()
        await cancel_and_wait(*self._tasks)
        self.context.consul.close()

    async def catch_up(self, copy: Copy, nodes: Sequence[str]) -> None:
        """Return when Lictor has what Consul had of these records at the call."""
        leadership = self._active_leadership()
        if copy == "catalog":
            await leadership.mirror.catch_up_nodes(nodes)
        else:
            await leadership.replicator.catch_up(copy)

    async def ensure_node(self, name: str) -> bool:
        """Whether the node is Lictor's. If so, it is in Consul's catalog on return."""
        return await self._active_leadership().mirror.ensure_node(name)

    def _active_leadership(self) -> Leadership:
        if self.leadership is None:
            raise NotLeader(self.context.server.raft.leader_id)
        require_phase(self.context.state, self.context.id, *ACTIVE)
        return self.leadership

    async def _run(self, name: str, routine: Routine) -> None:
        """Repeat ``routine`` until it returns. Revocations need it, so a defect is retried too."""
        backoff = Backoff(0.1, MAX_RETRY_DELAY)
        while True:
            try:
                await routine()
            except (RegistryError, RaftError) as error:
                self.context.report(name, str(error))
            except Exception as error:
                log.exception("migration routine failed", routine=name)
                self.context.report(name, f"internal error: {type(error).__name__}")
            else:
                return
            await self.context.runtime.clock.sleep(backoff.next())
