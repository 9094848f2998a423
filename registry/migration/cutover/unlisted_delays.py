"""Finds the lock delays of keys that no snapshot of Consul names.

A recursive delete leaves only its prefix behind, but the delays of its keys go on. So for as long
as a delay can last after the switch, Consul is asked before the first lock of a new key under a
prefix that may have been deleted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Final

from lictor.registry.compat.durations import NANOSECONDS
from lictor.registry.errors import RegistryError
from lictor.registry.migration.context import Context
from lictor.registry.model.commands.kv import LockKey
from lictor.registry.model.commands.log_entry import AnyCommand
from lictor.registry.model.commands.migration import UpdateCutover
from lictor.registry.model.commands.txn import ApplyOperations, KeyOperation
from lictor.registry.rpc.timeouts import within
from lictor.registry.state.commands.sessions import MAX_LOCK_DELAY
from lictor.runtime.lru import LRUMap

from . import lock_delays

TIMEOUT: Final = 2.0
MAX_PROBES: Final = 8
"""At a time."""
MAX_REMEMBERED: Final = 10_000


class UnlistedDelays:
    """The server's :class:`~lictor.registry.server.server.LockCheck` after the switch."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._probes = asyncio.Semaphore(MAX_PROBES)
        self._checked: LRUMap[str, bool] = LRUMap(MAX_REMEMBERED)

    def unchecked(self, command: AnyCommand) -> Sequence[str]:
        """The keys that ``command`` locks, and that may have an unknown delay."""
        if isinstance(command, LockKey):
            keys = [command.key]
        elif isinstance(command, ApplyOperations):
            steps = (each for each in command.operations if isinstance(each, KeyOperation))
            keys = [each.key for each in steps if each.verb == "lock"]
        else:
            return ()
        now = self._context.runtime.clock.wall() * NANOSECONDS
        if now >= self._context.migration.phase_since + MAX_LOCK_DELAY:
            return ()
        return list(filter(self._is_unknown, keys))

    async def check(self, keys: Sequence[str]) -> None:
        """Store the delays of ``keys``. Without an answer, each has one until Consul denies it."""
        context = self._context
        try:
            found = await within(context.runtime.clock, TIMEOUT, self._probe(keys), peer="Consul")
        except RegistryError:
            found = set(keys)
        if found:
            await context.write(UpdateCutover(context.id, found_delays=tuple(sorted(found))))
        for key in keys:
            self._checked.put(key, value=True)

    def _is_unknown(self, key: str) -> bool:
        record, entry = self._context.migration.cutover, self._context.state.kv.rows.get(key)
        if not key.startswith(record.baseline.deleted_prefixes):
            return False
        if key in record.locks or self._checked.get(key, False):
            return False
        return entry is None or (entry.create_index > record.baseline.index and not entry.session)

    async def _probe(self, keys: Sequence[str]) -> set[str]:
        async with self._probes:
            return await lock_delays.running(self._context.consul, keys)
