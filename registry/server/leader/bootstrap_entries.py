"""Writes each entry of ``config_entries.bootstrap`` once, so that a deleted one stays deleted."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from typing import TYPE_CHECKING, Any, Final

import structlog

from lictor.connect.discovery.config_entries import KIND_OF
from lictor.registry.config_entries.bootstrap import EntryWrite
from lictor.registry.errors import RegistryError
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.cluster import RecordSeeds
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.mesh import SetConfigEntry
from lictor.registry.state.commands.seeds import is_used
from lictor.registry.state.consul_owned import consul_owns
from lictor.registry.state.store import State
from lictor.registry.state.table import Table, Topic
from lictor.runtime.interfaces import Clock

from .routine import LeaderRoutine

if TYPE_CHECKING:
    from lictor.registry.server.federation.forwarding import WriteForwarder

log = structlog.get_logger("server")

RETRY: Final = 2.0
"""Seconds between attempts to record the names, which fail while a server is older."""


def _seed(write: EntryWrite) -> str:
    kind = KIND_OF[type(write.entry)] if isinstance(write, SetConfigEntry) else "service-intentions"
    return f"{kind}/{write.entry.name.lower()}"


def _location(state: State, write: EntryWrite) -> tuple[Table[Any], Hashable]:
    if isinstance(write, SetConfigEntry):
        return state.config_entries, state.config_entries.key_of(write.entry)
    return state.intentions, state.intentions.key_of(write.entry)


class BootstrapEntries:
    """The leader routine. It runs after an election, a restore and a change of the setting."""

    def __init__(
        self,
        machine: FSM,
        clock: Clock,
        submit: Callable[[AnyCommand], Awaitable[object]],
        writes: tuple[EntryWrite, ...],
        to_primary: WriteForwarder | None,
    ) -> None:
        self._machine = machine
        self._clock = clock
        self._submit = submit
        self._writes = writes
        self._to_primary = to_primary
        self._added: set[str] = set()
        """The entries that a reload of this leader has just added to the setting."""
        self.is_initializing = True
        """Whether this server has yet to try each entry once."""
        self._changed = asyncio.Event()
        self._routine = LeaderRoutine("bootstrap entries")
        machine.listen(self._on_change)

    def set_primary(self, to_primary: WriteForwarder | None) -> None:
        """Take the way to another primary; ``None`` if this is it."""
        self._to_primary = to_primary

    def lead(self) -> None:
        """Start the routine."""
        self._added = set()
        self._routine.begin(self._run)

    def step_down(self) -> Coroutine[Any, Any, None]:
        """Stop; see :meth:`LeaderRoutine.end`."""
        return self._routine.end()

    def reload(self, writes: tuple[EntryWrite, ...]) -> None:
        """Replace the configured entries."""
        if writes != self._writes:
            self._added |= set(map(_seed, writes)) - set(map(_seed, self._writes))
            self._writes = writes
            self._changed.set()

    def _on_change(self, topics: set[Topic]) -> None:
        if not topics or ("migration",) in topics:  # a restore, or perhaps a new owner
            self._changed.set()

    async def _run(self) -> None:
        while True:
            self._changed.clear()
            if consul_owns(self._machine.state):
                await self._changed.wait()
                continue
            added, self._added = self._added, set()
            names = []
            for write in self._writes:
                try:
                    await self._write(write, is_added=_seed(write) in added)
                except RegistryError as error:
                    log.warning("config entry not written", entry=_seed(write), error=str(error))
                else:
                    names.append(_seed(write))
            await self._record(tuple(names))
            self.is_initializing = False
            await self._changed.wait()

    async def _write(self, write: EntryWrite, *, is_added: bool) -> None:
        name = _seed(write)
        if self._to_primary is not None and await self._to_primary.is_forwarded("mesh"):
            log.warning("config_entries.bootstrap is ignored in a secondary datacenter", entry=name)
            return
        state = self._machine.state
        table, key = _location(state, write)
        if key in table.rows:
            return
        # an older release records no names, but leaves a tombstone
        if is_used(state, name) or (table.tombstone_of(key) is not None and not is_added):
            log.warning(
                "entry of config_entries.bootstrap was deleted, and is not written again",
                entry=name,
                fix="remove it from the file, or write it with `lictor config write`",
            )
        elif await self._submit(write):
            log.info("config entry written", entry=name)

    async def _record(self, names: tuple[str, ...]) -> None:
        while not all(is_used(self._machine.state, name) for name in names):
            try:
                await self._submit(RecordSeeds(names))
            except RegistryError as error:
                log.debug("bootstrap entries not recorded yet", error=str(error))
                if await self._clock.wait(self._changed, until=self._clock.now() + RETRY):
                    return
