"""Committed entries become state: in order, in slices, and whoever waits for one is told."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import inf

from .config import RaftConfig
from .core import Core
from .machine import StateMachine
from .messages import Entry, EntryKind, size_of
from .metrics import RaftMetrics
from .office import Office
from .pace import Pace
from .runtime import Clock
from .waiting import Appliers, Proposals

APPLY_AT_ONCE = 256
"""Entries handed to the state machine in one call."""
APPLY_BYTES = 128 * 1024
"""Bytes of commands handed to it in one call, about: a large command takes long to apply."""


class Applying:
    """How far one member's state has come. An entry of its own term makes a leader take office."""

    def __init__(
        self,
        config: RaftConfig,
        clock: Clock,
        machine: StateMachine,
        *,
        index: int,
        proposals: Proposals,
        appliers: Appliers,
        office: Office,
        pace: Pace,
        metrics: RaftMetrics,
    ) -> None:
        self.index = index
        """The last index applied."""
        self._config = config
        self._clock = clock
        self._machine = machine
        self._proposals = proposals
        self._appliers = appliers
        self._office = office
        self._pace = pace
        self._metrics = metrics

    async def apply(self, core: Core, entries: Sequence[Entry]) -> None:
        """Apply ``entries``, ascending, giving the loop back in between."""
        began = self._clock.now()
        for some in _slices(entries):
            self._apply_some(core, some)
            worked = self._clock.now() - began
            if worked > self._config.apply_slice:
                await self._clock.sleep(self._pace.rest(worked, index=self.index))
                began = self._clock.now()
        self._metrics.applied += len(entries)

    def _apply_some(self, core: Core, entries: Sequence[Entry]) -> None:
        command = int(EntryKind.COMMAND)
        results = self._machine.apply(
            [(entry.index, entry.data) for entry in entries if entry.kind == command]
        )
        if len(results) < len(entries):
            of_commands = iter(results)
            results = [
                next(of_commands) if entry.kind == command else _apply_own(core, entry)
                for entry in entries
            ]
        self._proposals.resolve(entries, results, core.leader)
        self.index = entries[-1].index
        if not self._office.is_held and core.leadership and entries[-1].term == core.term:
            self._office.take(core.term)
        self._appliers.applied(self.index)

    def jump(self, index: int) -> None:
        """The state is that of a snapshot at ``index`` now."""
        self.index = index
        self._appliers.applied(index)

    async def reach(self, index: int, *, patience: float = inf) -> None:
        """Wait until ``index`` is applied.

        Raises:
            NotLeader: the member ends before that, or ``patience`` seconds do.
        """
        if index > self.index:
            await self._appliers.wait(index, deadline=self._clock.now() + patience)


def _apply_own(core: Core, entry: Entry) -> object:
    """The result of an entry that is Raft's own."""
    return core.apply_change(entry) if entry.kind == EntryKind.CHANGE else None


def _slices(entries: Sequence[Entry]) -> Iterator[Sequence[Entry]]:
    """``entries`` in pieces that are neither long nor large."""
    if 0 < len(entries) <= APPLY_AT_ONCE and size_of(entries) <= APPLY_BYTES:
        yield entries
        return
    start = size = 0
    for at, entry in enumerate(entries):
        size += len(entry.data)
        if at - start == APPLY_AT_ONCE or (size > APPLY_BYTES and at > start):
            yield entries[start:at]
            start, size = at, len(entry.data)
    if start < len(entries):
        yield entries[start:]
