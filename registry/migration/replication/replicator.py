"""Runs the streams of replication at the leader, writes their changes and reports their state."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Literal, TypeAlias

import msgspec
import structlog

from lictor.registry.errors import RegistryError
from lictor.registry.migration.context import Context
from lictor.registry.migration.start.preflight import down_policy_refusals
from lictor.registry.model.commands.federation import StageChanges
from lictor.registry.model.commands.migration import ApplyConsulChanges
from lictor.registry.model.replication import ConsulChanges, StagedPart
from lictor.registry.server.federation.stream import PART_BYTES
from lictor.registry.snapshots.losses import Loss
from lictor.registry.state.commands.federation.replicated_changes import Row, changes_of, weight_of
from lictor.registry.state.commands.migration.replication import STAGED_AS
from lictor.registry.state.store import State
from lictor.runtime.interfaces import uuid4

from .acl import ACLSource
from .ca import CASource
from .edition import EditionSource
from .mesh import MeshSource
from .queries import QuerySource
from .reads import computed
from .stream import Source, Stream

log = structlog.get_logger("migration")

StreamName: TypeAlias = Literal["acl", "mesh", "queries", "ca", "edition"]

PART: Final = "replication"
LOSSES: Final = "losses"
"""The names under which problems are reported."""


class Replicator:
    """Follows what Consul owns, other than keys and sessions. A failing stream stops no other."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._staging = asyncio.Lock()
        sources: dict[StreamName, Callable[[Context], Source]] = {
            "mesh": MeshSource,
            "queries": QuerySource,
            "ca": CASource,
            "edition": EditionSource,
        }
        if context.config.acl.enabled:
            sources["acl"] = ACLSource
        self._streams = {
            name: Stream(context, source, partial(self._write, name), self._report)
            for name, source in sources.items()
        }
        self._access = [it for name, it in self._streams.items() if name not in {"queries", "ca"}]

    @property
    def confirmed_at(self) -> float | None:
        """When ACLs and mesh records were last equal to Consul's; ``None`` if not in this term."""
        times = [each.confirmed_at for each in self._access if each.confirmed_at is not None]
        return min(times) if len(times) == len(self._access) else None

    @property
    def is_failing(self) -> bool:
        """Whether the last round of one of their streams has failed."""
        return any(each.error for each in self._access)

    async def run(self) -> None:
        """Replicate until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                for stream in self._streams.values():
                    tasks.create_task(stream.run())
        finally:
            self._context.report(LOSSES)

    async def catch_up(self, *names: StreamName) -> None:
        """Wait until Lictor has what Consul has now, of the named streams or of all.

        Raises:
            RegistryError: it could not be read or written.
        """
        streams = [stream for name, stream in self._streams.items() if name in names or not names]
        for stream, ended in [(stream, stream.request_round()) for stream in streams]:
            await stream.wait(ended)

    async def losses(self) -> list[Loss]:
        """Consul's current losses that are not accepted. Raises ``RegistryError``."""
        await self.catch_up("acl", "mesh", "queries")
        return [loss for stream in self._streams.values() for loss in stream.losses]

    async def compare(self) -> list[str]:
        """The records that still differ after another round, a line each."""
        lines = []
        rounds = {name: stream.request_round() for name, stream in self._streams.items()}
        for name, stream in self._streams.items():
            try:
                await stream.wait(rounds[name])
            except RegistryError as error:
                lines.append(f"{name}: may differ: {error}")
            lines += await stream.differences()
        return lines

    async def _write(self, name: StreamName, rows: Sequence[Row]) -> None:
        """Apply ``rows`` in one command, however many they are."""
        context = self._context
        content, weight = await computed(context, partial(_encoded, rows))
        *parts, last = (content[at : at + PART_BYTES] for at in range(0, len(content), PART_BYTES))
        if not parts and context.state.staged_parts.rows and not self._staging.locked():
            parts = [b""]  # a new attempt discards what an interrupted one has left
        if parts:
            async with self._staging:
                attempt = uuid4(context.runtime.rng)
                for at, part in enumerate(parts):
                    staged = StagedPart(stream=STAGED_AS, attempt=attempt, number=at, content=part)
                    await context.write(StageChanges(staged))
                await context.write(
                    ApplyConsulChanges(context.id, last, weight, attempt, len(parts))
                )
        else:
            await context.write(ApplyConsulChanges(context.id, last, weight))
        log.debug("replicated from consul", stream=name, records=len(rows))

    def _report(self) -> None:
        context, streams = self._context, self._streams.values()
        errors = dict.fromkeys(str(each.error) for each in streams if each.error)
        context.report(PART, *errors, *down_policy_refusals(context.config))  # it may be set later
        if all(each.is_synced for each in streams):
            context.note_synced(PART)
        context.report(LOSSES, *(line for each in streams for line in each.loss_lines))


def _encoded(rows: Sequence[Row], state: State) -> tuple[bytes, int]:
    changes = changes_of(rows, ConsulChanges)
    return msgspec.msgpack.encode(changes), weight_of(state, changes)
