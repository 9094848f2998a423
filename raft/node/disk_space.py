"""Periodic check of the free disk space."""

from __future__ import annotations

import structlog

from lictor.raft.errors import DiskFull
from lictor.raft.storage.interfaces import Storage
from lictor.raft.storage.thread import StorageThread

log = structlog.get_logger("raft")

SPACE_CHECK_INTERVAL = 5.0
"""Seconds between two checks."""
LARGEST_SHARE = 16
"""The reserve is at most the disk size divided by this, so that small disks remain usable."""
SHORT_CHECK_INTERVAL = 1.0
"""Seconds between two checks while space is short."""
IDLE_BEFORE_CHECKPOINT = 1.0
"""Seconds without a write after which the storage is checkpointed."""


class DiskSpace:
    """The free space of a member's disk, which counts as full below ``min_free`` bytes."""

    def __init__(self, storage: Storage, thread: StorageThread, *, min_free: int) -> None:
        self._storage = storage
        self._thread = thread
        self._min_free = min_free
        self._next_check = 0.0
        self.is_short = False
        """Whether the disk is almost full, as of the last check."""

    def mark_full(self, error: DiskFull) -> None:
        """Record that a write failed for lack of space."""
        if not self.is_short:
            self.is_short = True
            log.error("disk is full", error=str(error))

    def check_soon(self) -> None:
        """Make a check due."""
        self._next_check = 0.0

    def is_due(self, now: float) -> bool:
        """Whether a check is due."""
        return now >= self._next_check

    async def check(self, *, now: float, idle: float) -> None:
        """Check the space, and checkpoint a storage that has been ``idle`` for long enough."""
        self._next_check = now + (SHORT_CHECK_INTERVAL if self.is_short else SPACE_CHECK_INTERVAL)
        storage = self._storage

        def check() -> tuple[int, int]:
            if idle > IDLE_BEFORE_CHECKPOINT:
                storage.checkpoint()
            return storage.free_bytes(), storage.disk_bytes()

        free, size = await self._thread.run(check)
        was_short, self.is_short = self.is_short, free < min(self._min_free, size // LARGEST_SHARE)
        if self.is_short and not was_short:
            log.error("disk is almost full", free_bytes=free)
