"""Scheduled snapshots, saved to a directory on the leader.

Files are written atomically, by rename, and named by their time. The oldest are pruned.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import structlog

from lictor.registry.errors import RegistryError
from lictor.runtime.interfaces import Runtime

from .save import Export

log = structlog.get_logger("snapshot")

RETRY_INTERVAL: Final = 60.0
"""Seconds until a failed snapshot is retried, or the interval if that is shorter."""

LEADER_POLL_INTERVAL: Final = 5.0
"""Seconds between checks of whether this server is the leader."""


class Schedule(msgspec.Struct, frozen=True, kw_only=True):
    """The configuration of scheduled snapshots."""

    directory: Path
    interval: float = 3600.0
    """Seconds."""

    retain: int = 30
    """How many files to retain; 0 for all."""

    prefix: str = "consul"


def file_name(schedule: Schedule, wall: float) -> str:
    """The name of a file saved at ``wall``. Names sort chronologically."""
    return f"{schedule.prefix}-{int(wall * 1e9):019d}.snap"


def made_at(schedule: Schedule, name: str) -> float | None:
    """The time in a file's name; ``None`` if the file does not belong to the schedule."""
    found = re.fullmatch(rf"{re.escape(schedule.prefix)}-(\d{{1,20}})\.snap", name)
    return int(found[1]) / 1e9 if found else None


class SnapshotScheduler:
    """Saves snapshots on a schedule while this server is the leader."""

    def __init__(
        self,
        schedule: Schedule,
        runtime: Runtime,
        *,
        export: Callable[[], Awaitable[Export]],
        leads: Callable[[], bool],
    ) -> None:
        """``export`` creates an archive; ``leads`` returns whether this server is the leader."""
        self._schedule = schedule
        self._clock = runtime.clock
        self._disk = runtime.disk
        self._export = export
        self._leads = leads

    async def run(self) -> None:
        """Save whenever it is due, until cancelled."""
        interval = self._schedule.interval
        while True:
            try:
                wait = await self._until_due()
                if wait > 0 or not self._leads():
                    await self._clock.sleep(min(max(wait, LEADER_POLL_INTERVAL), interval))
                    continue
                await self.save()
            except (RegistryError, OSError) as error:
                # the message is enough; a traceback would not help the operator
                log.error("scheduled snapshot failed", error=str(error))  # noqa: TRY400
                await self._clock.sleep(min(RETRY_INTERVAL, interval))

    async def _until_due(self) -> float:
        """Seconds until the next snapshot, from the newest file, even one from before a restart."""
        newest = max(map(self._made_at, await self._names()), default=0.0)
        return newest + self._schedule.interval - self._clock.wall()

    def _made_at(self, name: str) -> float:
        """The time of a file for scheduling and pruning.

        A future time means that the clock was set back: the file delays nothing and is pruned
        first.
        """
        time = made_at(self._schedule, name)
        return time if time is not None and time <= self._clock.wall() else 0.0

    async def _names(self) -> list[str]:
        return await self._disk.run_aside(lambda: self._disk.names(self._schedule.directory))

    async def save(self) -> Path:
        """Save once; return the file.

        Raises:
            RegistryError: no archive could be made.
            OSError: the disk failed; there is no new file.
        """
        export = await self._export()
        path = self._schedule.directory / file_name(self._schedule, self._clock.wall())
        try:
            file = await self._disk.run_aside(lambda: self._disk.replacing(path))
            try:
                while chunk := await export.next():
                    await self._disk.run_aside(partial(file.write, chunk))
                await self._disk.run_aside(file.commit)
            except BaseException:
                await self._disk.run_aside(file.abandon)
                raise
        finally:
            await export.close()
        log.info("saved a scheduled snapshot", path=str(path), index=export.index)
        await self._prune()
        return path

    async def _prune(self) -> None:
        retain = self._schedule.retain
        if retain <= 0:
            return
        own = [name for name in await self._names() if made_at(self._schedule, name) is not None]
        own.sort(key=self._made_at)
        for name in own[:-retain]:
            path = self._schedule.directory / name
            await self._disk.run_aside(partial(self._disk.remove, path))
