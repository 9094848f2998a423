"""Notes when a Kubernetes sync stopped, and makes its instances critical if it asked for that.

Each leader counts the time anew, so a sync has time to return after an outage of the servers. All
writes are ordinary transactions that fail if a worker has written its status meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final, cast, override

import msgspec
import structlog
from msgspec.structs import replace

from lictor.registry.errors import RegistryError
from lictor.registry.model import sync_status as sync
from lictor.registry.model.commands.txn import (
    ApplyOperations,
    CheckOperation,
    KeyOperation,
    Operation,
)
from lictor.registry.model.records import CRITICAL, KVEntry
from lictor.registry.model.responses import Settled
from lictor.registry.state.store import State

from .routine import StateRoutine

log = structlog.get_logger("leader")

INTERVAL: Final = 2.0
FORGET_AFTER: Final = 72 * 3600
"""Seconds after which the keys of a stopped sync without instances are deleted."""
MAX_SYNCS: Final = 1024
BATCH: Final = 127
EXPIRED_OUTPUT: Final = "Unknown: the sync of its Kubernetes cluster has stopped"


@dataclass(slots=True)
class _Stop:
    noticed: float
    """On this leader's monotonic clock."""
    expired_index: int = -1
    """The index of the node's checks when none was left to expire."""


class StoppedSyncs(StateRoutine):
    """The leader routine."""

    name = "stopped syncs"

    @override
    async def _run(self) -> None:
        stops: dict[str, _Stop] = {}
        while True:
            await self._clock.sleep(INTERVAL)
            known, stops = stops, {}
            for entry, status in list(_stopped(self._machine.state)):
                earlier = known.get(entry.key) if status.stopped_at else None
                stops[entry.key] = earlier or _Stop(self._clock.now())
                try:
                    await self._advance(entry, status, stops[entry.key])
                except RegistryError as error:
                    log.warning("stopped sync not recorded", key=entry.key, error=str(error))

    async def _advance(self, entry: KVEntry, status: sync.SyncStatus, stop: _Stop) -> None:
        state, wall = self._machine.state, int(self._clock.wall())
        node, cluster = entry.key.split("/")[-3:-1]
        if not status.stopped_at:
            value = msgspec.json.encode(replace(status, stopped_at=wall))
            if await self._write(entry, KeyOperation("set", entry.key, value)):
                log.warning("kubernetes sync stopped", cluster=cluster)
            return
        if wall - status.stopped_at > FORGET_AFTER and not any(_instances(state, node, cluster)):
            await self._write(entry, KeyOperation("delete-tree", sync.prefix_of(node, cluster)))
            return
        index = state.checks.entry_index("node", node)
        is_due = 0 < status.critical_after <= self._clock.now() - stop.noticed
        if not is_due or stop.expired_index == index:
            return
        writes = [
            CheckOperation("cas", replace(check, status=CRITICAL, output=EXPIRED_OUTPUT))
            for id_ in _instances(state, node, cluster)
            for check in state.checks.by("instance", (node, id_))
            if check.output == sync.EXPIRING_OUTPUT
        ]
        for at in range(0, len(writes), BATCH):
            if not await self._write(entry, *writes[at : at + BATCH]):
                return
        stop.expired_index = index
        if writes:
            log.warning("unsynced instances made critical", cluster=cluster, count=len(writes))

    async def _write(self, status: KVEntry, *operations: Operation) -> bool:
        unchanged = KeyOperation("check-index", status.key, index=status.modify_index)
        result = await self._submit(ApplyOperations((unchanged, *operations)))
        return not cast(Settled, result).errors


def _stopped(state: State) -> Iterator[tuple[KVEntry, sync.SyncStatus]]:
    keys = state.kv
    nodes = (it for it in islice(keys.names(sync.PREFIX, "/"), MAX_SYNCS) if it.endswith("/"))
    for prefix in islice((it for node in nodes for it in keys.names(node, "/")), MAX_SYNCS):
        entry, lock = keys.rows.get(prefix + sync.STATUS_KEY), keys.rows.get(prefix + sync.LOCK_KEY)
        if entry is None or entry.key.count("/") != sync.PREFIX.count("/") + 2:
            continue
        status = sync.decode_status(entry.value)
        if status is not None and not sync.is_working(status, lock.session if lock else ""):
            yield entry, status


def _instances(state: State, node: str, cluster: str) -> Iterator[str]:
    for row in state.services.by("node", node):
        if (row.service.meta or {}).get(sync.CLUSTER_KEY) == cluster:
            yield row.service.id
