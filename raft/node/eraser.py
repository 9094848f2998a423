"""Clears the disk of data that the state machine has erased.

The data is still in the log entries that wrote it, and in earlier snapshots. The storage notes up
to which index it has removed both, so a member that was down, or crashed meanwhile, catches up.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import structlog

from lictor.raft.config import RaftConfig
from lictor.raft.core.raft import Core
from lictor.raft.errors import DiskFull, OutOfResources
from lictor.raft.machine import ErasingStateMachine, StateMachine
from lictor.raft.storage.interfaces import ErasableStorage, Storage
from lictor.raft.storage.thread import StorageThread
from lictor.runtime.interfaces import Clock

from .snapshotter import Snapshotter, is_sending_snapshot

log = structlog.get_logger("raft")

POLL_INTERVAL: Final = 0.5
MAX_SEND_WAIT: Final = 600.0
"""Seconds that a leader waits for a follower, which may be fetching a snapshot that is to go."""


class Eraser:
    """Does nothing unless both the state machine and the storage support it."""

    def __init__(
        self,
        config: RaftConfig,
        clock: Clock,
        storage: Storage,
        thread: StorageThread,
        machine: StateMachine,
        snapshots: Snapshotter,
        *,
        wake: Callable[[], None],
    ) -> None:
        """``wake`` makes the driver take a snapshot that is due."""
        self._delay = config.erase_delay
        self._clock = clock
        self._storage = storage if isinstance(storage, ErasableStorage) else None
        self._thread = thread
        self._machine = machine if isinstance(machine, ErasingStateMachine) else None
        self._snapshots = snapshots
        self._wake = wake
        self._is_running = False

    def is_due(self, applied: int) -> bool:
        """Whether :meth:`run` has work that is not under way."""
        if self._storage is None or self._machine is None or self._is_running:
            return False
        return self._storage.erased_index < self._machine.erased_at() <= applied

    async def run(self, core: Core, through: int) -> None:
        """Remove the log up to the applied index ``through``, and the snapshots before it.

        Raises:
            StorageError: the log's database failed.
        """
        assert self._storage is not None
        self._is_running = True
        try:
            await self._clock.sleep(self._delay)
            deadline = self._clock.now() + MAX_SEND_WAIT
            while is_sending_snapshot(core) and self._clock.now() < deadline:
                await self._clock.sleep(POLL_INTERVAL)
            self._snapshots.requested_index = through
            while self._snapshots.index < through or self._snapshots.is_taking:
                self._wake()
                await self._clock.sleep(POLL_INTERVAL)
            await self._thread.run(partial(self._storage.erase, through))
        except (DiskFull, OutOfResources) as error:
            log.warning("purged data is still on disk", error=str(error), retry_in=self._delay)
        else:
            core.log.compact(through)
            log.info("cleared the disk of purged data", index=through)
        finally:
            self._is_running = False
