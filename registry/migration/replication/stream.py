"""Keeps one group of records equal to Consul's, in rounds: read all, and write the difference.

Invariants
    I1  Nothing is written unless the migration's token could see everything while it was read.
        The exception is the revocation of that token itself, which no list can show.
    I2  One round runs at a time, so an older copy never follows a newer one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, Protocol, TypeAlias

import structlog

from lictor import phrases
from lictor.raft.errors import RaftError
from lictor.registry.errors import NoLeader, RegistryError, Unavailable
from lictor.registry.migration.consul import TIMEOUT, WATCH_WAIT, ConsulRefused
from lictor.registry.migration.context import Context
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.commands.federation.replicated_changes import Row
from lictor.runtime.backoff import Backoff
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .copies import Copy, changed_rows, described, revoked_rows
from .losses import new_losses, problem_lines
from .reads import RightsLost, aside, computed, is_mesh_disabled, require_management

log = structlog.get_logger("migration")

Urgent: TypeAlias = Callable[[Sequence[Row]], Awaitable[None]]
"""Writes rows at once, whatever becomes of the rest of the round."""

SPACING: Final = 0.2
"""Seconds between two requests of a watch. It bounds what a stream of changes costs both sides."""

MAX_RETRY: Final = 1.0


class Source(Protocol):
    """Reads and converts a group of records."""

    watched: tuple[str, ...]
    """The targets whose blocking queries show a change."""
    interval: float
    """Seconds between two rounds while they show none."""

    async def read(self, urgent: Urgent, /) -> Copy:
        """What Lictor should have now. Raises ``RegistryError`` unless that is certain."""


class Stream:
    """The rounds of one source."""

    def __init__(
        self,
        context: Context,
        new_source: Callable[[Context], Source],
        write: Urgent,
        on_round: Callable[[], None],
    ) -> None:
        self._context = context
        self._clock = context.runtime.clock
        self._new_source = new_source
        self._source = new_source(context)
        self._accepted = context.migration.accepted, context.migration.known_losses
        self._write = write
        self._on_round = on_round
        self._due = asyncio.Event()
        self._next = asyncio.Event()
        """Set at the end of the next round that begins."""
        self._is_stopped = False
        self.is_synced = False
        self.confirmed_at: float | None = None
        """When the last good round began."""
        self.error: RegistryError | None = None
        """Why the last round failed."""
        self._copy = Copy({})
        """The last that was read completely."""
        self.losses: Sequence[Loss] = ()
        """Those of its losses that the operator has not accepted."""
        self.loss_lines: Sequence[str] = ()

    async def run(self) -> None:
        """Replicate until cancelled."""
        watches, backoff = TaskSet(), Backoff(0.1, MAX_RETRY)
        for target in self._source.watched:
            watches.start(self._watch(target))
        self._is_stopped = False
        ended = self._next
        try:
            while True:
                self._due.clear()
                ended, self._next = self._next, asyncio.Event()
                began = self._clock.now()
                self.error = await self._attempt()
                self.is_synced = self.error is None
                self._on_round()
                ended.set()
                if self.is_synced:
                    self.confirmed_at = began
                    backoff.reset()
                    until = self._clock.now() + self._source.interval
                    await self._clock.wait(self._due, until=until)
                else:
                    await self._clock.sleep(backoff.next())
        finally:
            self._is_stopped = True
            ended.set()
            self._next.set()
            self._next = asyncio.Event()
            await cancel_and_wait(*watches)

    def request_round(self) -> asyncio.Event:
        """Have a round begin soon; pass the result to :meth:`wait`. Callers share rounds."""
        self._due.set()
        return self._next

    async def wait(self, ended: asyncio.Event) -> None:
        """Wait for that round. Raises ``RegistryError`` if it failed."""
        if not self._is_stopped:
            await ended.wait()
        if self._is_stopped:
            raise Unavailable("this server no longer replicates from Consul")
        if self.error is not None:
            raise self.error.detached()

    async def differences(self) -> list[str]:
        """The records that differ from what the last round has read."""
        copy = self._copy
        return await computed(
            self._context, lambda state: list(described(changed_rows(copy, state), state))
        )

    async def _attempt(self) -> RegistryError | None:
        try:
            await self._round()
        except RegistryError as error:
            return error.detached()
        except RaftError:
            return NoLeader(phrases.NO_LEADER)
        except Exception as error:  # an unforeseen record must not stop the other streams
            problem = f"Consul's records cannot be converted ({type(error).__name__})"
            if str(self.error) != problem:
                log.exception("replication from consul failed")
            return Unavailable(problem)
        return None

    async def _round(self) -> None:
        await self._context.server.raft.read_index(by_lease=True)  # earlier writes are applied
        migration = self._context.migration
        accepted = migration.accepted, migration.known_losses
        if accepted != self._accepted:  # what the source remembers no longer holds
            self._source, self._accepted = self._new_source(self._context), accepted
        version = await self._token_version()

        async def urgent(rows: Sequence[Row]) -> None:
            if rows:
                await self._require_same_token(version)
                await self._write(rows)

        copy = await self._source.read(urgent)
        await self._require_same_token(version)
        self._copy = copy
        if rows := await computed(self._context, partial(changed_rows, copy)):
            await self._write(rows)
        self.losses = await aside(
            self._context, partial(new_losses, copy.losses, set(migration.known_losses))
        )
        self.loss_lines = await aside(self._context, partial(problem_lines, self.losses))

    async def _token_version(self) -> object:
        context = self._context
        if not context.config.acl.enabled:
            return None
        secret = context.migration.consul.token
        try:
            return await require_management(context.consul)
        except RightsLost:
            if rows := await computed(context, partial(revoked_rows, secret)):
                await self._write(rows)
            raise

    async def _require_same_token(self, before: object) -> None:
        if await self._token_version() != before:  # I1
            raise Unavailable("the token for Consul was changed during a read")

    async def _watch(self, target: str) -> None:
        """Start a round at each change, and at a failure, which the round then reports."""
        index = 0
        while True:
            previous, pause = index, SPACING
            try:
                blocking = f"{target}&wait={WATCH_WAIT}s&index={index}"
                read = self._context.consul.read(blocking, timeout=WATCH_WAIT + TIMEOUT)
                index = max((await read).consul_index, 1)
            except RegistryError as error:
                is_disabled = isinstance(error, ConsulRefused) and is_mesh_disabled(error)
                index, pause = 0, 2 * WATCH_WAIT if is_disabled else MAX_RETRY
            if index != previous or not index:
                self._due.set()
            await self._clock.sleep(pause)
