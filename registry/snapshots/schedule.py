"""Scheduled snapshots, saved to a directory on the leader.

Files are written atomically, by rename, and named by their time. The oldest are pruned, but only
this cluster's: the directory may have the backups of a lost one.

The newest file must be able to bring all hosts back, so an extra one follows a restore and each
change of the hosts or of a CA. It prunes no regular file, and the next save replaces it.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
import structlog

from lictor.registry.errors import RegistryError
from lictor.registry.state.store import State
from lictor.runtime.interfaces import Runtime

from .archive import PROBE_BYTES, Meta, peek_meta
from .ownership import expired, is_same_cluster, newest_of_others
from .save import Cluster, Export

log = structlog.get_logger("snapshot")

RETRY_INTERVAL: Final = 60.0
"""Seconds until a failed snapshot is retried, or the interval if that is shorter."""

LEADER_POLL_INTERVAL: Final = 5.0
"""Seconds between checks of whether this server is the leader, and needs an extra file."""

REST_FACTOR: Final = 20
"""An extra save waits this many times as long as the last save took."""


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


def oldest_first(schedule: Schedule, names: Iterable[str], wall: float) -> list[tuple[float, str]]:
    """The time and name of each file of the schedule.

    A time after ``wall`` means that the clock was set back. It counts as 0, so the file delays
    nothing and is pruned first.
    """
    latest = file_name(schedule, wall)  # whose time may be rounded up
    times = ((made_at(schedule, name), name) for name in names)
    return sorted(
        (at if at <= wall or name == latest else 0.0, name) for at, name in times if at is not None
    )


class SnapshotScheduler:
    """Saves snapshots on a schedule while this server is the leader."""

    def __init__(
        self,
        schedule: Schedule,
        runtime: Runtime,
        *,
        export: Callable[[], Awaitable[Export]],
        cluster: Callable[[], Cluster],
        leads: Callable[[], bool],
        state: Callable[[], State],
    ) -> None:
        """``export`` creates an archive; ``leads`` returns whether this server is the leader."""
        self._schedule = schedule
        self._clock = runtime.clock
        self._disk = runtime.disk
        self._export = export
        self._leads = leads
        self._cluster = cluster
        self._state = state
        self._saved_index = 0
        self._regular_at = 0.0
        self._extra: Path | None = None
        self._rest_until = runtime.clock.now()
        self._has_reported = False
        self.interval = schedule.interval
        self.failures = 0
        self.last_saved_at = 0.0
        """The Unix time of this cluster's newest file at the last look; 0 if there was none."""

    async def run(self) -> None:
        """Save whenever it is due, until cancelled."""
        interval = self.interval
        try:
            await self._find_newest()
        except OSError as error:  # it becomes an error once this server leads
            log.warning("snapshot directory unreadable", error=str(error))
        while True:
            try:
                wait = await self._until_due() if self._leads() else LEADER_POLL_INTERVAL
                if self._needs_extra() or (wait <= 0 and self._leads()):
                    await self.save(is_extra=wait > 0)
                else:
                    await self._pause(min(max(wait, LEADER_POLL_INTERVAL), interval))
            except (RegistryError, OSError) as error:
                self.failures += 1
                # the message is enough; a traceback would not help the operator
                log.error("scheduled snapshot failed", error=str(error))  # noqa: TRY400
                await self._clock.sleep(min(RETRY_INTERVAL, interval))

    async def _pause(self, seconds: float) -> None:
        while seconds > 0 and not self._needs_extra():
            await self._clock.sleep(min(seconds, LEADER_POLL_INTERVAL))
            seconds -= LEADER_POLL_INTERVAL

    def _needs_extra(self) -> bool:
        if not self._leads() or self._clock.now() < self._rest_until:
            return False
        state = self._state()
        tables = (state.hosts, state.host_trust, state.ca_roots)
        return max(state.restored_at, *(each.index for each in tables)) > self._saved_index

    async def _until_due(self) -> float:
        """Seconds until the next regular snapshot, from this cluster's newest one."""
        await self._find_newest()
        if not self._regular_at:
            return 0.0
        return self._regular_at + self.interval - self._clock.wall()

    async def _find_newest(self) -> None:
        # A file under a former ID may have a higher index, and would hide the need for a new one.
        present = msgspec.structs.replace(self._cluster().identity, former_cluster_ids={})
        newest, self._regular_at = None, 0.0
        for at, name in reversed(await self._files()):
            if (meta := await self._meta(name)) and is_same_cluster(meta, present):
                newest = newest or (at, meta.index)
                if self._schedule.directory / name != self._extra:
                    self._regular_at = at
                    break
        self.last_saved_at, self._saved_index = newest or (0.0, 0)

    async def _files(self) -> list[tuple[float, str]]:
        names = await self._disk.run_aside(lambda: self._disk.names(self._schedule.directory))
        return oldest_first(self._schedule, names, self._clock.wall())

    async def _meta(self, name: str) -> Meta | None:
        path = self._schedule.directory / name
        try:
            return await self._disk.run_aside(
                lambda: peek_meta(self._disk.read_start(path, PROBE_BYTES))
            )
        except OSError as error:  # such as another user's file
            log.debug("snapshot file unreadable", path=str(path), error=str(error))
            return None

    async def save(self, *, is_extra: bool = False) -> Path:
        """Save once; return the file.

        Raises:
            RegistryError: no archive could be made.
            OSError: the disk failed; there is no new file.
        """
        began = self._clock.now()
        export = await self._export()
        wall = self._clock.wall()
        path = self._schedule.directory / file_name(self._schedule, wall)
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
        self.last_saved_at = wall
        log.info("saved a scheduled snapshot", path=str(path), index=export.index)
        now = self._clock.now()
        self._rest_until = now + max(LEADER_POLL_INTERVAL, REST_FACTOR * (now - began))
        replaced, self._extra = self._extra, path if is_extra else None
        # The last file from before a restore stays: it can undo that restore.
        if replaced and replaced != path and self._saved_index >= self._state().restored_at:
            await self._disk.run_aside(partial(self._disk.remove, replaced))
        if not is_extra:
            await self._prune(export.meta)
        return path

    async def _prune(self, own: Meta) -> None:
        retain = self._schedule.retain
        if retain <= 0 and self._has_reported:
            return
        files = {name: await self._meta(name) for _, name in await self._files()}
        if not self._has_reported:
            self._has_reported = True
            for name in sorted(newest_of_others(files, own)):
                newest = str(self._schedule.directory / name)
                log.warning("snapshots of another or an unknown cluster are kept", newest=newest)
        for name in expired(files, own, retain):
            path = self._schedule.directory / name
            await self._disk.run_aside(partial(self._disk.remove, path))
