"""What the parts of a migration get from the server that they run on."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

import structlog

from lictor import phrases
from lictor.raft.errors import HandingOver, NotLeader
from lictor.registry.config import AgentConfig
from lictor.registry.errors import NoLeader, Refused
from lictor.registry.membership.pool import Pool
from lictor.registry.model.commands.base import SERVER, Origin
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.migration.record import Migration
from lictor.registry.rpc.protocol import Write
from lictor.registry.server.server import Server
from lictor.registry.state.commands.migration.lifecycle import migration_of
from lictor.registry.state.store import State
from lictor.registry.state.table import Topic
from lictor.runtime.interfaces import Runtime

from .consul import ConsulClient
from .continuity import ContinuityGuard, has_copies, read_fingerprint

log = structlog.get_logger("migration")


class Context:
    """One server's view of one migration."""

    def __init__(
        self, config: AgentConfig, runtime: Runtime, server: Server, lan: Pool, migration: Migration
    ) -> None:
        self.id = migration.id
        self.config = config
        self.datacenter = config.datacenter
        self.runtime = runtime
        self.server = server
        self.machine = server.machine
        self.members = lan.members
        self.force_leave = lan.force_leave
        self.consul = ConsulClient(runtime, migration.consul)
        self.consul.guard = ContinuityGuard(
            runtime.clock,
            migration=lambda: self.migration,
            fingerprint=lambda: read_fingerprint(self.consul, has_acls=config.acl.enabled),
            has_copies=lambda: has_copies(self.consul, self.id),
            write=self.write,
        ).check
        self.problems: dict[str, tuple[str, ...]] = {}
        """By part, what keeps it from working now."""
        self.synced_at: dict[str, float] = {}
        """By part, when it last had nothing left to copy."""

    @property
    def state(self) -> State:
        """The current state. Do not keep it across an ``await``."""
        return self.machine.state

    @property
    def migration(self) -> Migration:
        """The current record; raises ``Refused`` if a restore has removed it."""
        migration = migration_of(self.state)
        if migration is None or migration.id != self.id:
            raise Refused("this migration from Consul has ended")
        return migration

    async def write(self, command: AnyCommand, origin: Origin = SERVER) -> object:
        """Commit ``command``. A former leader's is not forwarded: that raises ``NoLeader``."""
        try:
            return await self.server.execute_here(Write(command, origin))
        except (NotLeader, HandingOver) as error:
            raise NoLeader(phrases.NO_LEADER) from error

    @contextmanager
    def notifying(self, event: asyncio.Event, *tables: str) -> Iterator[None]:
        """Set ``event`` whenever one of the named ``tables`` changes, while in the context."""
        wanted = {(name,) for name in tables}

        def on_change(topics: set[Topic]) -> None:
            if not topics or not wanted.isdisjoint(topics):
                event.set()

        self.machine.listen(on_change)
        try:
            yield
        finally:
            self.machine.unlisten(on_change)

    def report(self, part: str, *problems: str) -> None:
        """Replace the problems of ``part``, for the status and the doctor. New ones are logged."""
        known = set(self.problems.pop(part, ()))
        for problem in problems:
            if problem not in known:
                log.warning("migration has a problem", part=part, problem=problem)
        if problems:
            self.problems[part] = problems

    def note_synced(self, part: str) -> None:
        """Record that ``part`` has copied all that it knows of."""
        self.synced_at[part] = self.runtime.clock.now()
