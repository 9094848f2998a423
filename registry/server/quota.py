"""The leader's enforcement of the quota on the state; ``registry/state/quota/`` has the rules.

The leader decides before the log. What is committed is applied at any size, so servers need not
agree on the quota, and stored data always opens.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

import structlog

from lictor.error_codes import ErrorCode
from lictor.registry.errors import Refused
from lictor.registry.fsm.fsm import FSM
from lictor.registry.limits.budget import offloaded
from lictor.registry.model.commands.base import Command
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.quota import (
    WARN_SHARE,
    QuotaStatus,
    StateOwner,
    mebibytes,
    records_of,
    usage,
)
from lictor.registry.state.declarations import COMMANDS
from lictor.registry.state.quota.growth import Growth, with_short_outputs
from lictor.registry.state.quota.owners import category_sizes, large_owners, owner_of
from lictor.registry.state.quota.reserve import Reserves, has_priority
from lictor.registry.state.quota.settings import QuotaSettings
from lictor.registry.state.store import State
from lictor.registry.state.weights import LOOP_RECORDS
from lictor.runtime.interfaces import Runtime
from lictor.runtime.tasks import cancel_and_wait, shield

log = structlog.get_logger("registry")

CREDIT_SHARE: Final = 1024
"""A credit is the quota divided by this. A record can take 60 times the bytes of its log entry."""

MAX_CREDITS: Final = 2
"""Credits whose entries may be in flight. They fit between ``WARN_SHARE`` and the quota."""

UNLIMITED_CREDIT: Final = 1 << 29

SCAN_DRIFT: Final = 1 / 16
SCAN_MAX_AGE: Final = 300.0
"""The owners are scanned again when the sizes have moved by this share, or after these seconds."""

LOOP_SCAN_BYTES: Final = 4 << 20
"""Bytes that a scan may encode on the event loop. It does not read the values of keys."""

LOG_INTERVAL: Final = 60.0
"""Seconds between two log lines about refusals."""


class Admitted(NamedTuple):
    """A write that may be proposed."""

    command: AnyCommand
    growths: Sequence[Growth] = ()
    credit: int = 0
    """Bytes of entries that may follow it unchecked."""


class _Scan(NamedTuple):
    owners: tuple[StateOwner, ...]
    sizes: Mapping[str, int]
    time: float


class StateQuota:
    """One server's quota. A proposer subtracts each entry's length from :attr:`credit`.

    Only when that is negative does it call :meth:`admit`, and then :meth:`proposed`. So a write
    costs one subtraction while the state is far from its quota.
    """

    def __init__(self, machine: FSM, runtime: Runtime) -> None:
        self._machine = machine
        self._runtime = runtime
        self._settings = QuotaSettings()
        self.own_memory_bytes = runtime.memory_limit()
        self.memory_bytes = self.own_memory_bytes
        """That of the smallest server; 0 if none is known."""
        self.max_bytes = self._settings.quota_bytes(self.memory_bytes)
        """The quota; 0 for none."""
        self.credit = 0
        self.refusals = 0
        self._in_flight: deque[tuple[asyncio.Future[object], Admitted]] = deque()
        self._pending: Counter[str] = Counter()
        """By category, what the writes in flight will add."""
        self._credits = 0
        self._reserves: Reserves | None = None
        self._scan: _Scan | None = None
        self._scanning: asyncio.Task[_Scan] | None = None
        self._next_log = 0.0

    def configure(self, settings: QuotaSettings) -> None:
        """Apply the settings of a start or a reload."""
        self._settings = settings
        self._resize()

    def set_server_memory(self, limits: Sequence[int]) -> None:
        """Take the memory limits of the other servers; 0 for one that reports none."""
        self.memory_bytes = min(filter(None, (self.own_memory_bytes, *limits)), default=0)
        self._resize()

    def _resize(self) -> None:
        max_bytes = self._settings.quota_bytes(self.memory_bytes)
        if max_bytes != self.max_bytes:
            self.max_bytes = max_bytes
            self.reset()

    def reset(self) -> None:
        """Forget what was concluded from the state: it was restored, or had another leader."""
        self.credit = 0 if self.max_bytes else UNLIMITED_CREDIT
        self._reserves = self._scan = None

    async def close(self) -> None:
        """Stop a scan."""
        if self._scanning is not None:
            await cancel_and_wait(self._scanning)

    # -- writes -----------------------------------------------------------------------------------

    def admit(self, command: AnyCommand, accessor: str) -> Admitted:
        """Decide on a write of the token ``accessor``. A check's result may lose some output.

        Raises:
            Refused: there is no room for it.
        """
        if not self.max_bytes:
            return Admitted(command, credit=UNLIMITED_CREDIT)
        state = self._machine.state
        self._settle()
        stored = category_sizes(state)
        sizes = {name: size + self._pending[name] for name, size in stored.items()}
        growths = growth_of(state, command)
        if _total(sizes, growths) < self.max_bytes * WARN_SHARE:
            self.reset()
            may_skip = self._credits < MAX_CREDITS
            return Admitted(command, growths, self.max_bytes // CREDIT_SHARE if may_skip else 0)
        if growths:
            self._refresh_owners(stored)
        reason = self._take_room(sizes, growths, accessor)
        if reason and (shorter := with_short_outputs(state, command)) != command:
            command, growths = shorter, growth_of(state, shorter)
            reason = self._take_room(sizes, growths, accessor)
        if reason:
            raise self._refusal(sizes, reason, accessor)
        return Admitted(command, growths)

    def proposed(self, admitted: Admitted, applied: asyncio.Future[object]) -> None:
        """Count an admitted write until ``applied`` is done."""
        self.credit = admitted.credit
        self._credits += bool(admitted.credit)
        for growth in admitted.growths:
            self._pending[growth.category] += growth.size_bytes
        self._in_flight.append((applied, admitted))
        applied.add_done_callback(lambda _: self._settle())

    def _settle(self) -> None:
        """Stop counting the writes that the state now shows, or that have failed."""
        while self._in_flight and self._in_flight[0][0].done():
            _, admitted = self._in_flight.popleft()
            self._credits -= bool(admitted.credit)
            for growth in admitted.growths:
                self._pending[growth.category] -= growth.size_bytes

    def _take_room(self, sizes: dict[str, int], growths: list[Growth], accessor: str) -> str:
        """Why there is no room for ``growths``; empty if there is."""
        if _total(sizes, growths) <= self.max_bytes:
            self._reserves = None
            return ""
        if self._reserves is None:
            self._reserves = Reserves(self.max_bytes, sizes)
        owners = () if self._scan is None else self._scan.owners
        for growth in growths:
            owner = owner_of(self._machine.state, owners, growth.name)
            if owner is not None and owner.largest and not has_priority(growth):
                # the write itself has this name, so the caller learns no new one
                return f"{records_of(owner)} take about {mebibytes(owner.size_bytes)}"
        if self._reserves.take(sizes, growths, accessor):
            return ""
        return "the reserve has no room for this write"

    def _refusal(self, sizes: dict[str, int], reason: str, accessor: str) -> Refused:
        self.refusals += 1
        cause = f"{usage(sum(sizes.values()), self.max_bytes, sizes)}, and {reason}"
        if (now := self._runtime.clock.now()) >= self._next_log:
            self._next_log = now + LOG_INTERVAL
            log.warning("state quota refused a write", accessor=accessor, quota=self.max_bytes)
        return Refused(
            f"state quota exceeded: {cause}; delete data, or raise limits.state_max_bytes",
            code=ErrorCode.QUOTA_EXCEEDED,
        )

    # -- owners -----------------------------------------------------------------------------------

    async def status(self, *, with_owners: bool) -> QuotaStatus:
        """The size and the quota. Near the quota it lists the owners in any case."""
        sizes = category_sizes(self._machine.state)
        size_bytes = sum(sizes.values())
        scan = None
        if with_owners or 0 < self.max_bytes * WARN_SHARE <= size_bytes:
            self._refresh_owners(sizes)
            scan = self._scan if self._scanning is None else await shield(self._scanning)
        return QuotaStatus(
            size_bytes=size_bytes,
            quota_bytes=self.max_bytes,
            memory_limit_bytes=self.memory_bytes,
            categories=sizes,
            owners=() if scan is None else scan.owners,
        )

    def _refresh_owners(self, sizes: Mapping[str, int]) -> None:
        """Scan again if that is due: a small state at once, a large one in the background."""
        if self._scanning is not None or self._is_scan_current(sizes):
            return
        state = self._machine.state
        records = sum(len(table.rows) for table in state.tables)
        if records <= LOOP_RECORDS and sum(sizes.values()) - sizes["keys"] <= LOOP_SCAN_BYTES:
            self._scan = _Scan(large_owners(state), sizes, self._runtime.clock.now())
        else:
            self._scanning = asyncio.create_task(self._scan_fork())

    def _is_scan_current(self, sizes: Mapping[str, int]) -> bool:
        scan = self._scan
        if scan is None or self._runtime.clock.now() - scan.time > SCAN_MAX_AGE:
            return False
        drift = sum(abs(size - scan.sizes[name]) for name, size in sizes.items())
        return drift <= sum(sizes.values()) * SCAN_DRIFT

    async def _scan_fork(self) -> _Scan:
        fork = self._machine.state.fork()
        try:
            owners = await self._runtime.offload(partial(offloaded, partial(large_owners, fork)))
            self._scan = _Scan(owners, category_sizes(fork), self._runtime.clock.now())
            return self._scan
        finally:
            self._scanning = None
            fork.release()


def growth_of(state: State, command: Command) -> list[Growth]:
    """The records that ``command`` adds or enlarges; empty if the quota never refuses it."""
    estimate = COMMANDS[type(command)].growth
    if estimate is None:
        return []
    return [growth for growth in estimate(state, command) if growth.size_bytes > 0]


def _total(sizes: Mapping[str, int], growths: Sequence[Growth]) -> int:
    return sum(sizes.values()) + sum(growth.size_bytes for growth in growths)
