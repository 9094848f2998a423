"""Replicates one stream: a blocking read of the changes after a cursor, then one command.

Invariant
    Changes are applied only to the state that they were read for (``ApplyChanges.base``), and only
    if they come from the primary that the cursor names.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from math import inf
from typing import Final, TypeAlias

import msgspec
import structlog
from msgspec.structs import replace

from lictor.error_codes import ErrorCode
from lictor.registry.errors import PermissionDenied, Refused, RegistryError
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.federation import ApplyChanges, InitializeIdentity, StageChanges
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.federation import StreamState
from lictor.registry.model.questions.cluster import ReadReplicated
from lictor.registry.model.replication import Batch, Changes, Cursor, StagedPart, Stream
from lictor.registry.rpc.timeouts import within
from lictor.registry.server.replica import Replica
from lictor.registry.state.commands.federation.promotion import was_replaced
from lictor.registry.state.commands.federation.replicated_changes import (
    checksum_after,
    difference,
    size_of,
    weight_of,
)
from lictor.registry.state.commands.federation.replication import follows, was_written_here
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Runtime, uuid4

from .health import StreamHealth
from .primary import Primary

log = structlog.get_logger("replication")

Submit: TypeAlias = Callable[[AnyCommand, Origin], Awaitable[object]]

HEARTBEAT: Final = 5.0
"""Seconds that a read blocks in the primary. Each answer confirms that the stream is current."""

TIMEOUT: Final = 10.0
"""Seconds that a small answer may take."""

TRANSFER_TIMEOUT: Final = 600.0
"""Seconds that an answer with all records may take. The pool notices a dead server far sooner."""

FIRST_RETRY: Final = 0.25
SHORT_RETRY: Final = 1.0
MAX_RETRY: Final = 4.0
"""Seconds between attempts. The delay doubles; it stays short while the primary has no leader."""

VERIFY_INTERVAL: Final = 600.0
"""Seconds between two comparisons of checksums. One also follows each error and election."""

PART_BYTES: Final = 512 * 1024
"""The most encoded changes in one log entry."""

JOIN: Final = "run `lictor operator federation join` to see the differences and to federate it"


class NeedsJoin(Refused):
    """Replication would lose records of this datacenter, so an operator must decide."""

    def __init__(self, state: StreamState, reason: str) -> None:
        super().__init__(f"{reason}; {JOIN}")
        self.state = state


def report(health: StreamHealth, error: Exception) -> None:
    """Note that ``error`` stopped the stream."""
    if not isinstance(error, RegistryError):
        log.error("replication crashed", stream=health.name, exc_info=error)
        error = RegistryError(str(error), code=ErrorCode.INTERNAL)
    health.failed(error, error.state if isinstance(error, NeedsJoin) else "failing")


class StreamFollower:
    """Keeps the records of one stream equal to the primary's, while :meth:`run` runs."""

    def __init__(
        self, stream: Stream, replica: Replica, runtime: Runtime, submit: Submit, primary: Primary
    ) -> None:
        self.stream = stream
        self.health = StreamHealth(stream, runtime.clock)
        self.before_apply: Callable[[Changes], Awaitable[None]] | None = None
        self.primary_has_hosts = asyncio.Event()
        self._replica = replica
        self._machine = replica.machine
        self._runtime = runtime
        self._clock = runtime.clock
        self._submit = submit
        self._primary = primary
        self._reached: Cursor | None = None
        """Ahead of the stored cursor after batches that changed nothing here."""
        self._checked = 0
        """The local index up to which only replication has written the records."""
        self._verify_at = -inf
        self._progress = asyncio.Event()
        self._retry_now = asyncio.Event()

    @property
    def position(self) -> Cursor | None:
        """The primary's state that the records here are equal to; ``None`` before the first."""
        stored, reached = self._machine.state.cursors.rows.get(self.stream), self._reached
        if stored is None or reached is None or reached.modify_index != stored.modify_index:
            return stored
        return reached

    async def run(self, *, replaces_records: bool = False) -> None:
        """Follow the primary. ``replaces_records``: those without a cursor are copies too."""
        self._reached, self._checked, self._verify_at = None, 0, -inf
        delay = FIRST_RETRY
        while True:
            self._retry_now.clear()
            token = self._primary.token
            try:
                await self._round(replaces_records=replaces_records)
                delay = FIRST_RETRY
            except Exception as error:  # noqa: BLE001 - the stream must not stop unnoticed
                if isinstance(error, PermissionDenied) and self._primary.token != token:
                    continue
                report(self.health, error)
                self._verify_at = -inf
                await self._clock.wait(self._retry_now, until=self._clock.now() + delay)
                delay = min(2 * delay, MAX_RETRY if isinstance(error, Refused) else SHORT_RETRY)

    async def _round(self, *, replaces_records: bool) -> None:
        await self._replica.confirm()
        state, position = self._machine.state, self.position
        if position is None:
            if not replaces_records and not follows(state, self.stream):
                reason = "this datacenter has a CA, ACLs, intentions or config entries of its own"
                if was_replaced(state):
                    reason = f'"{self._primary.datacenter}" was promoted in place of this primary'
                raise NeedsJoin("not-federated", reason)
        elif was_written_here(state, self.stream, max(position.modify_index, self._checked)):
            raise NeedsJoin("halted", "replicated records were changed in this datacenter")
        base = self._checked = state.index
        if position is not None and self._clock.now() < self._verify_at:
            batch = await self._read(self._after(position), TIMEOUT, after=position.index)
            self._require_identity(batch.cursor)
            await self._apply(batch, base)
        else:
            await self._resume(position, base)
            self._verify_at = self._clock.now() + VERIFY_INTERVAL

    async def _resume(self, position: Cursor | None, base: int) -> None:
        """Catch up without blocking, and make sure that the result is the primary's state."""
        await self._connect(initializes=not self._machine.state.cursors.rows)
        question = self._after(position)
        batch = await self._read(replace(question, with_checksum=True), TRANSFER_TIMEOUT)
        self._require_identity(batch.cursor)
        if batch.checksum is not None:
            ours = partial(checksum_after, stream=self.stream, changes=batch.content)
            if await self._replica.compute(ours) != batch.checksum:
                log.info("records differ from the primary's, reading all", stream=self.stream)
                batch = await self._read(self._after(None), TRANSFER_TIMEOUT)
                self._require_identity(batch.cursor)
        await self._apply(batch, base)

    async def _connect(self, *, initializes: bool) -> None:
        """Check that the primary can be followed; if ``initializes``, give it an identity."""
        await within(self._clock, TIMEOUT, self._primary.check())
        if not (await self.head()).identity and initializes:
            command = InitializeIdentity(uuid4(self._runtime.rng))
            await within(self._clock, TIMEOUT, self._primary.for_replication().write(command))

    def _require_identity(self, theirs: Cursor) -> None:
        cursors = self._machine.state.cursors.rows
        ours = cursors.get(self.stream) or next(iter(cursors.values()), theirs)
        if not theirs.identity or theirs.identity != ours.identity:
            raise NeedsJoin(
                "halted",
                f'"{self._primary.datacenter}" is not the cluster that was replicated: it is new, '
                "or has another one's data. Restore its snapshot there",
            )

    def _after(self, position: Cursor | None) -> ReadReplicated:
        question = ReadReplicated(self.stream, self._replica.format_version)
        if position is None:
            return question
        return replace(
            question,
            identity=position.identity,
            restored_at=position.restored_at,
            index=position.index,
        )

    async def _read(self, question: ReadReplicated, seconds: float, *, after: int = -1) -> Batch:
        """Read from the primary; with ``after``, block until its index is greater."""
        index, wait = (max(after, 1), HEARTBEAT) if after >= 0 else (0, 0.0)
        reading = self._primary.for_replication().read(question, index=index, wait=wait)
        batch: Batch = (await within(self._clock, seconds + wait, reading)).value
        return batch

    async def head(self) -> Cursor:
        """The primary's current position."""
        return (await self._read(replace(self._after(None), cursor_only=True), TIMEOUT)).cursor

    async def fetch(self) -> Batch:
        """All records of the stream in the primary, whichever cluster that is now."""
        await self._connect(initializes=True)
        return await self._read(self._after(None), TRANSFER_TIMEOUT)

    async def _apply(self, batch: Batch, base: int) -> None:
        await self.write(batch, base, Origin(batch.accessor))
        stored = self._machine.state.cursors.rows.get(self.stream)
        if stored is not None:
            self._reached = replace(batch.cursor, modify_index=stored.modify_index)
        self.health.succeeded(batch.cursor.index)
        if batch.has_hosts:
            self.primary_has_hosts.set()
        self._progress.set()
        self._progress = asyncio.Event()

    async def write(self, batch: Batch, base: int, origin: Origin) -> None:
        """Write what ``batch`` changes here, unless the records changed after the index ``base``.

        Raises:
            RegistryError: nothing was changed, or the outcome is unknown.
        """
        changes = batch.content
        if size_of(changes) or batch.is_complete:
            changes = await self._replica.compute(partial(_missing, batch))
        if not size_of(changes) and not batch.is_complete:
            return
        if self.before_apply is not None:
            await self.before_apply(changes)
        content, attempt = msgspec.msgpack.encode(changes), uuid4(self._runtime.rng)
        *parts, last = (content[at : at + PART_BYTES] for at in range(0, len(content), PART_BYTES))
        for number, part in enumerate(parts):
            staged = StagedPart(stream=self.stream, attempt=attempt, number=number, content=part)
            await self._submit(StageChanges(staged), origin)
        weight = weight_of(self._machine.state, changes)
        command = ApplyChanges(
            batch.cursor, base, last, weight, attempt if parts else "", len(parts)
        )
        await self._submit(command, origin)
        write_log = log.info if batch.is_complete else log.debug
        write_log(
            "replicated", stream=self.stream, index=batch.cursor.index, records=size_of(changes)
        )

    async def catch_up(self) -> None:
        """Wait until all that the primary has now is here. It may never end: use a timeout."""
        self._retry_now.set()
        head = await self.head()
        while not _has_reached(self.position, head):
            await self._progress.wait()


def _missing(batch: Batch, state: State) -> Changes:
    return difference(state, batch.cursor.stream, batch.content, is_complete=batch.is_complete)


def _has_reached(position: Cursor | None, head: Cursor) -> bool:
    return position is not None and position.index >= head.index
