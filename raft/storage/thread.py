"""Runs storage calls off the event loop."""

from __future__ import annotations

from collections.abc import Callable

from lictor.runtime.interfaces import Disk

from .interfaces import Storage


class StorageThread:
    """Runs calls on the disk's storage thread, or inline if the storage does not block."""

    def __init__(self, storage: Storage, disk: Disk) -> None:
        self._inline = storage.inline
        self._disk = disk

    async def run[T](self, action: Callable[[], T]) -> T:
        """Run ``action``; calls run in the order made."""
        return action() if self._inline else await self._disk.run(action)

    async def aside[T](self, action: Callable[[], T]) -> T:
        """Run a long ``action`` on a second thread, concurrently with :meth:`run`."""
        return action() if self._inline else await self._disk.run_aside(action)
