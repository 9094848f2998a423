"""Writes log entries, term and vote to storage, one batch at a time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Final

from lictor.raft.core.log import Log
from lictor.raft.core.raft import Ready
from lictor.raft.core.watermark import Position
from lictor.raft.errors import DiskFull
from lictor.raft.messages import HardState, has_change
from lictor.raft.storage.interfaces import CommitNote, ConflictStorage, Storage
from lictor.runtime.interfaces import Clock, Disk

from .metrics import RaftMetrics

FULL_RETRY: Final = 0.5
"""Seconds between two attempts to write to a full disk."""

COMMIT_LAG: Final = 1_024
"""Entries by which the commit index on disk may lag behind."""

NOTE_DELAY: Final = 0.002
"""Seconds that a new commit index waits for a write to go with, before it is noted alone."""


class LogWriter:
    """Writes one :class:`Ready` after another.

    Invariants
        N1  At most one write is in flight.
        W1  A membership change is written with a commit index that covers the previous change.
            Otherwise a restart could count votes by a configuration that is two changes old, whose
            majorities need not overlap the current ones.
        W2  A write to a full disk is a slow write: it stays in flight until there is space.
        W3  The commit of a membership change is written at once. Otherwise a restart could wait for
            the vote of a recovering member that the new configuration does not need.
    """

    def __init__(
        self,
        storage: Storage,
        disk: Disk,
        clock: Clock,
        metrics: RaftMetrics,
        *,
        on_full: Callable[[DiskFull], None],
        log: Callable[[], Log] = Log,
    ) -> None:
        """``on_full`` is called each time that a write finds no space.

        ``log`` gives the log whose commits are noted.
        """
        self._log = log
        self._storage = storage
        self._notes = storage if isinstance(storage, ConflictStorage) else None
        self._note_timer: asyncio.TimerHandle | None = None
        self._noted = 0
        self._disk = disk
        self._clock = clock
        self._metrics = metrics
        self._on_full = on_full
        self._ends = asyncio.Event()
        self._future: asyncio.Future[None] | None = None
        self._retry: asyncio.Task[None] | None = None
        self._ready: Ready | None = None
        self.in_flight = False
        """Whether a write has begun and :meth:`finish` has not seen its end."""
        self._began = 0.0
        self._stored = HardState()
        self.waiting: HardState | None = None
        """A hard state that is newer than the stored one, and may wait for the next write."""
        self.lacks_space = False
        """Whether the write in flight waits for space. Unwritten entries are not applied."""
        self.last = clock.now()
        """When the last write ended."""

    @property
    def is_done(self) -> bool:
        """Whether :meth:`finish` would not wait."""
        return self._future is not None and self._future.done()

    def elapsed(self, now: float) -> float:
        """Seconds since the write in flight began; 0 without one."""
        return now - self._began if self._future is not None else 0.0

    @staticmethod
    def is_needed(ready: Ready) -> bool:
        """Whether ``ready`` has something that cannot wait for a later write."""
        return ready.must_sync or ready.snapshot is not None or has_change(ready.committed)  # W3

    def defer(self, hard: HardState) -> None:
        """Defer the commit index of ``hard`` to a later write, and note it without a flush."""
        self.waiting = hard
        if self._note_timer is None and self._notes is not None and hard.commit > self._noted:
            loop = asyncio.get_running_loop()
            self._note_timer = loop.call_later(NOTE_DELAY, self._note_alone)

    def _note_alone(self) -> None:
        log = self._log()
        if (note := self._note(min(log.committed, log.stable))) is None:
            return
        if self._notes is not None and self._notes.notes_inline:
            note()
        else:
            self._disk.run(note)

    def _note(self, index: int) -> Callable[[], None] | None:
        """The storage call that notes ``index`` as committed; ``None`` if that is not news."""
        self._cancel_note()
        if self._notes is None or index <= self._noted:
            return None
        self._noted, log = index, self._log()
        note = CommitNote(Position(log.term(index) or 0, index), log.compacted_terms)
        return partial(self._notes.note_commit, note)

    def _cancel_note(self) -> None:
        if self._note_timer is not None:
            self._note_timer.cancel()
            self._note_timer = None

    def begin(self, ready: Ready, hard: HardState, done: Callable[[], None]) -> None:
        """Start writing ``ready``, and ``hard`` if it is due; ``done`` is called at the end."""
        assert self._future is None  # N1
        storage = self._storage
        snapshot = ready.snapshot
        entries = ready.entries
        recovering = ready.recovering
        is_due = snapshot is not None or recovering is not None or self._is_due(hard, ready)
        if is_due:
            self._stored = hard
        self.waiting = None if is_due else hard
        note = self._note(hard.commit)

        def write() -> None:
            if snapshot is not None:
                storage.install_snapshot(snapshot, hard)
                storage.save(None, entries)
            else:
                storage.save(hard if is_due else None, entries)
            if recovering is not None:
                storage.set_recovering(recovering=recovering)
            if note is not None:
                note()

        self._ready = ready
        self._began = self._clock.now()
        self._future = asyncio.get_running_loop().create_future()
        self.in_flight = True
        if storage.inline:
            write()
            self._future.set_result(None)
        else:
            self._disk.run(write).add_done_callback(partial(self._attempted, write, done))

    def _attempted(
        self, write: Callable[[], None], done: Callable[[], None], attempt: asyncio.Future[None]
    ) -> None:
        """Complete the write after an attempt, or retry it if the disk is full."""
        future = self._future
        if future is None or future.cancelled() or attempt.cancelled():
            return  # the node's tasks were cancelled
        error = attempt.exception()
        self.lacks_space = isinstance(error, DiskFull)
        if error is None:
            future.set_result(None)
        elif isinstance(error, DiskFull) and not self._ends.is_set():
            self._retry = asyncio.create_task(self._attempt_again(write, error))
            self._retry.add_done_callback(partial(self._attempted, write, done))
            return
        else:
            self.waiting = None  # its commit index may cover the unwritten entries
            future.set_exception(error)
        done()

    async def _attempt_again(self, write: Callable[[], None], error: DiskFull) -> None:
        self._on_full(error)
        await self._clock.wait(self._ends, until=self._clock.now() + FULL_RETRY)  # W2
        await self._disk.run(write)

    def end(self) -> None:
        """Stop waiting for space: the next attempt is the last."""
        self._ends.set()
        self._cancel_note()

    def _is_due(self, hard: HardState, ready: Ready) -> bool:
        stored = self._stored
        return (
            (hard.term, hard.vote) != (stored.term, stored.vote)
            or hard.commit - stored.commit >= COMMIT_LAG
            or has_change(ready.entries)  # W1
            or has_change(ready.committed)  # W3
        )

    async def finish(self) -> Ready:
        """Wait for the write in flight; return what was written.

        Raises:
            StorageError: it may not be on disk.
        """
        assert self._future is not None
        assert self._ready is not None
        await self._future
        ready = self._ready
        self._future = self._ready = None
        self.in_flight = False
        self.last = self._clock.now()
        self._metrics.write_seconds.observe(self.last - self._began)
        self._metrics.recent.flushes.append((self._began, self.last))
        self._metrics.write_entries.observe(len(ready.entries))
        return ready
