"""The leader's steps from ``finishing`` to ``finished``: copy, hold, copy the rest, switch.

Invariants
    I1  Writes are held from before the last snapshot until the switch is committed, or can no
        longer be. So Consul has acknowledged no forwarded write that the copy lacks.
    I2  A key is probed for a lock delay after the snapshot that has its last change.
    I3  A new leader compares everything again. It relies on nothing that the former one knew.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from functools import partial
from typing import Final, Protocol, TypeAlias

import structlog

from lictor.registry.errors import InvalidRequest, Refused, RegistryError
from lictor.registry.limits.budget import offloaded
from lictor.registry.migration import archives
from lictor.registry.migration.context import Context
from lictor.registry.model.commands.base import Origin
from lictor.registry.model.commands.migration import BeginCutover, CompleteCutover, FailCutover
from lictor.registry.model.migration.cutover import MAX_HOLD, CutoverOptions
from lictor.registry.rpc.timeouts import within
from lictor.registry.snapshots.losses import line

from . import lock_delays, readiness, snapshot
from .delta import Delta, delta_of
from .monitor import Monitor

log = structlog.get_logger("migration")

Hold: TypeAlias = Callable[[], AbstractAsyncContextManager[object]]

SYNC_TIMEOUT: Final = 60.0
PRECOPY_ROUNDS: Final = 4
SMALL_DELTA: Final = 2_000
"""Changed keys of a round, below which the next one runs with writes held."""
HELD_ROUNDS: Final = 5
"""Sessions end while writes are held, and each end calls for another round."""
RETRY_DELAY: Final = 0.2


class Synced(Protocol):
    """A part of the migration that must be in sync at the switch."""

    async def catch_up(self) -> None:
        """Return when all that either side had at the call is across."""

    async def compare(self) -> Sequence[str]:
        """The differences between the sides."""


class Mirror(Synced, Protocol):
    """The part that has Consul's nodes in Lictor's catalog."""

    async def release(self) -> None:
        """Make them Lictor's, or remove them."""


class Cutover:
    """Finishes the migration whenever the record asks for it. One term of one leader."""

    def __init__(self, context: Context, mirror: Mirror, replicator: Synced, hold: Hold) -> None:
        """``hold`` waits for the forwarded writes in flight, and holds new ones until it exits."""
        self._context = context
        self._mirror = mirror
        self._parts = (mirror, replicator)
        self._hold = hold

    async def begin(self, options: CutoverOptions, origin: Origin) -> None:
        """Ask for an attempt, unless one is running. Raises ``RegistryError``."""
        context = self._context
        if not 0 < options.max_hold_seconds <= MAX_HOLD:
            raise InvalidRequest(f"MaxHoldSeconds must be above 0 and at most {MAX_HOLD:g}")
        if context.migration.phase == "mirroring":
            readiness.require_moved(await readiness.read_members(context.consul))
        await context.write(BeginCutover(context.id, options), origin)

    async def run(self) -> None:
        """Work until the migration has ended."""
        context, changed = self._context, asyncio.Event()
        with context.notifying(changed, "migration"):
            while (phase := context.migration.phase) != "finished":
                changed.clear()
                if phase == "finishing":
                    await _Attempt(context, self._parts, self._hold).run()
                    continue
                if phase == "mirroring":
                    await self.discard()
                context.report("cutover")
                await changed.wait()
        await self._mirror.release()
        await Monitor(context).run()

    async def discard(self) -> None:
        """Delete what a failed attempt has copied."""
        state = self._context.state
        everything = Delta(
            deleted_keys=list(state.kv.keys),
            deleted_sessions=list(map(str, state.staged_sessions.rows)),
        )
        for command in everything.commands(self._context.id):
            await self._context.write(command)


class _Attempt:
    """Ends in the phase ``finished``, or in ``mirroring`` with the reason in the record."""

    def __init__(self, context: Context, parts: Sequence[Synced], hold: Hold) -> None:
        self._context = context
        self._clock = context.runtime.clock
        self._parts = parts
        self._hold = hold
        self._options = context.migration.cutover.options
        self._probed_index = 0
        self._delayed: set[str] = set()

    async def run(self) -> None:
        async with AsyncExitStack() as held:
            try:
                await self._prepare()
                await self._switch(held)
            except RegistryError as error:
                await self._give_up(str(error))
            except Exception as error:  # a retry would hold writes again and again
                log.exception("migration routine failed", routine="cutover")
                await self._give_up(f"internal error: {type(error).__name__}")

    async def _prepare(self) -> None:
        """Find what speaks against the switch, and copy all that can be copied before the hold."""
        late = "The two sides did not get in sync. See: lictor migrate status"
        differences = await within(
            self._clock, SYNC_TIMEOUT, self._lasting_differences(), late=late
        )
        for _ in range(PRECOPY_ROUNDS):
            delta = await self._copy(await archives.fetch(self._context.consul))
            await self._require_ready(delta, differences)
            await self._probe(delta)
            if len(delta.keys) + len(delta.freed) < SMALL_DELTA:
                break

    async def _lasting_differences(self) -> list[str]:
        """What still differs after catching up twice, and so is not just on its way."""
        lasting: list[str] = []
        for part in self._parts:
            await part.catch_up()
            if first := set(await part.compare()):
                await part.catch_up()
                lasting += [each for each in await part.compare() if each in first]
        return lasting

    async def _switch(self, held: AsyncExitStack) -> None:
        began, limit = self._clock.now(), self._options.max_hold_seconds
        late = f"The last changes were not copied within {limit:g}s. Try again, or raise -max-hold."
        switch = await within(self._clock, limit, self._copy_rest(held), late=late)
        await self._context.write(switch)
        seconds = round(self._clock.now() - began, 3)
        log.info("migration finished", keys=switch.keys, sessions=switch.sessions, held=seconds)

    async def _copy_rest(self, held: AsyncExitStack) -> CompleteCutover:
        context = self._context
        await held.enter_async_context(self._hold())
        delta = Delta()
        for _ in range(HELD_ROUNDS):
            delta = await self._copy(await archives.fetch(context.consul))
            if not delta.is_applied(context.state):
                raise Refused("The copy differs from Consul's keys and sessions.")
            copied_at = context.state.kv.index
            await self._probe(delta)
            for part in self._parts:  # after the snapshot: what they miss is found as a late write
                await part.catch_up()
            await self._require_ready(delta)
            if await snapshot.last_write(context.consul, context.id) <= delta.baseline.index:
                return CompleteCutover(
                    context.id,
                    baseline=delta.baseline,
                    keys=delta.key_count,
                    sessions=delta.session_count,
                    copied_at=copied_at,
                    delayed=tuple(sorted(self._delayed)),
                )
        raise Refused(
            "Keys or sessions kept changing while writes were held: a program writes to Consul's "
            f"servers directly. Point it at Lictor. Last changed: {delta.summary()}"
        )

    async def _copy(self, archive: bytes) -> Delta:
        context = self._context
        fork = context.state.fork()
        try:
            since, now = self._probed_index, self._clock.wall()
            compare = partial(delta_of, fork, archive, context.migration, since=since, now=now)
            delta = await context.runtime.offload(partial(offloaded, compare))
        finally:
            fork.release()
        for command in delta.commands(context.id):
            await context.write(command)
        return delta

    async def _probe(self, delta: Delta) -> None:
        self._delayed = await lock_delays.running(self._context.consul, delta.freed | self._delayed)
        self._probed_index = delta.baseline.index  # I2

    async def _require_ready(self, delta: Delta, differences: Sequence[str] = ()) -> None:
        members = await readiness.read_members(self._context.consul)
        readiness.require_moved(members)
        readiness.require_no_server_sessions(self._context.state, members)
        left = readiness.left_behind(self._context.state, members)
        unreplicated = self._context.problems.get("losses", ())
        objections = [*left, *map(line, delta.losses), *unreplicated, *differences]
        readiness.require_accepted(objections, force=self._options.force)

    async def _give_up(self, reason: str) -> None:
        """Commit the failure, which also settles a switch whose outcome is unknown (I1)."""
        context = self._context
        while context.migration.phase == "finishing":
            try:
                await context.write(FailCutover(context.id, reason))
            except RegistryError as error:
                context.report("cutover", str(error))
                await self._clock.sleep(RETRY_DELAY)
            else:
                log.warning("migration not finished", reason=reason)
                return
