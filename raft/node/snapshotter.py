"""Takes, restores, serves and fetches snapshots.

The state is copied on the event loop between two batches, which is cheap, and encoded on a second
thread, so writes continue. A fetched snapshot is on disk and verified before the core sees the
offer.
"""

from __future__ import annotations

import asyncio
import errno
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial

import structlog

from lictor.raft.config import MIB, RaftConfig
from lictor.raft.core.progress import ProgressState
from lictor.raft.core.raft import Core
from lictor.raft.errors import CorruptStorage, DiskFull, StorageError
from lictor.raft.machine import StateMachine
from lictor.raft.membership import Configuration
from lictor.raft.messages import InstallSnapshot, SnapshotHeader
from lictor.raft.storage.interfaces import Storage
from lictor.raft.storage.snapshot_files import Encoder
from lictor.raft.storage.thread import StorageThread
from lictor.raft.transport.interfaces import Transport
from lictor.runtime.backoff import Backoff

from .catchup_throttle import CatchupThrottle
from .recovery import load_snapshot

log = structlog.get_logger("raft")

FETCH_TIMEOUT = 10.0
"""Seconds without a fetch request after which a follower is offered its snapshot again."""

FIRST_RETRY = 1.0
MAX_RETRY = 60.0
"""Bounds of the exponential backoff after a snapshot could not be written, in seconds."""

DISK_SHARE = 8
"""A snapshot is due when the log exceeds the disk size divided by this."""

LOG_SHARE = 4
"""A snapshot is worth taking once the log reaches the last one's size divided by this.

A longer log would mean fewer writes to the disk, but the log is also in memory.
"""

REPLAY_BYTES = 4 * MIB
REPLAY_SHARE = 16
REPLAY_SECONDS = 30
"""A restart applies the log again, which takes far longer for each byte than loading a snapshot.

So one is taken, but not more often than this, once the new entries have that size, and that of the
last snapshot divided by that share.
"""


def _stagger(core: Core, threshold: int) -> int:
    """Extra entries that this member waits for, so that members do not all snapshot at once."""
    members = core.configuration.members
    rank = members.index(core.id) if core.id in members else 0
    return threshold // 2 * rank // max(1, len(members))


def is_sending_snapshot(core: Core) -> bool:
    """Whether a follower is fetching this leader's snapshot."""
    followers = core.leadership.progress.values() if core.leadership is not None else ()
    return any(progress.state is ProgressState.SNAPSHOT for progress in followers)


def _has_lagging_follower(core: Core, *, lag: int) -> bool:
    """Whether a follower is fetching this leader's snapshot, or lags by more than ``lag`` entries.

    A new snapshot would then free no log and delay the thread that reads the pieces, and a second
    one would remove the file that is being fetched.
    """
    leadership, applied = core.leadership, core.log.applied
    return leadership is not None and (
        is_sending_snapshot(core) or leadership.needed(applied) < applied - lag
    )


class Snapshotter:
    """The snapshots of one member."""

    def __init__(
        self,
        config: RaftConfig,
        storage: Storage,
        thread: StorageThread,
        machine: StateMachine,
        throttle: CatchupThrottle,
        *,
        latest: SnapshotHeader | None,
        disk_bytes: int,
    ) -> None:
        self._config = config
        self._storage = storage
        self._thread = thread
        self._machine = machine
        self._throttle = throttle
        self.latest = latest
        """The current snapshot."""
        limit = disk_bytes // DISK_SHARE
        self._snapshot_bytes = min(config.snapshot_bytes, limit)
        self._trailing_bytes = min(config.trailing_bytes, limit // 2)
        self.is_taking = False
        self.is_fetching = False
        """Whether a fetch is running; a second offer is not fetched meanwhile."""
        self._pull: asyncio.Future[None] | None = None
        self._fetched_at: dict[int, float] = {}
        self._begun: dict[int, SnapshotHeader] = {}
        """The snapshot that each follower began to fetch last."""
        self.is_damaged = False
        """Whether the current snapshot's file is damaged, so that another must be taken."""
        self.requested_index = 0
        """A snapshot is due until the current one has reached this index."""
        self._backoff = Backoff(FIRST_RETRY, MAX_RETRY)
        self.retry_delay = 0.0
        """The current backoff in seconds; 0 unless the last snapshot failed."""
        self.is_postponed = False
        """Whether that time has yet to pass. The driver clears it."""
        self.new_bytes = 0
        """The size of the entries that were applied after the last copy. The driver adds to it."""
        self._new_since: float | None = None

    @property
    def index(self) -> int:
        """The index of the current snapshot; 0 without one."""
        return self.latest.index if self.latest is not None else 0

    @property
    def is_requested(self) -> bool:
        """Whether a snapshot is to be taken even if nothing more is applied."""
        return self.is_damaged or self.requested_index > self.index

    def is_due(self, core: Core, applied: int) -> bool:
        """Whether a snapshot is due at ``applied``."""
        if core.log.pending_snapshot is not None:
            return False  # a snapshot that is being installed has replaced the log
        entries = applied - self.index
        if self.is_taking or self.is_postponed:
            return False
        if self.is_damaged or entries == 0:
            return self.is_damaged
        config = self._config
        log_bytes = core.log.size_bytes
        if log_bytes > self._snapshot_bytes or self.is_requested:
            return True
        if entries < config.snapshot_threshold:
            return False
        # a large state is not rewritten for a comparatively small log
        size = self.latest.size if self.latest is not None else 0
        stagger = _stagger(core, config.snapshot_threshold)
        return (
            log_bytes >= size // LOG_SHARE
            and entries >= config.snapshot_threshold + stagger
            and not _has_lagging_follower(core, lag=config.trailing_logs)
        )

    def bound_replay(self, core: Core, applied: int, now: float) -> None:
        """Request a snapshot if a restart would take long to apply the log."""
        if self._new_since is None:
            self._new_since = now
        size = self.latest.size if self.latest is not None else 0
        if (
            self.new_bytes >= max(REPLAY_BYTES, size // REPLAY_SHARE)
            and now >= self._new_since + REPLAY_SECONDS + _stagger(core, REPLAY_SECONDS)
            and not _has_lagging_follower(core, lag=self._config.trailing_logs)
        ):
            self.requested_index = max(self.requested_index, applied)

    def take(self, core: Core, index: int) -> Callable[[], Awaitable[bool]]:
        """Copy the state at ``index`` now; return the coroutine function that writes it.

        That returns whether the snapshot became current. A failure of the snapshot file or a full
        disk postpones it; any other failure of the log's database raises StorageError.
        """
        self.is_taking = True
        self.new_bytes, self._new_since = 0, None
        term = core.log.term(index)
        assert term is not None
        encoder = self._machine.snapshot()
        return partial(self._write, core, index, term, core.configuration, encoder)

    async def _write(
        self, core: Core, index: int, term: int, configuration: Configuration, encoder: Encoder
    ) -> bool:
        config = self._config
        header = None
        try:
            header = await self._thread.aside(
                lambda: self._storage.write_snapshot(index, term, configuration, encoder)
            )
            is_newer = index > self.index or (index == self.index and self.is_damaged)
            if not is_newer or core.log.pending_snapshot is not None:
                return False  # a newer one was installed meanwhile, or is being installed
            compact_to = core.log.trailing(
                index, entries=config.trailing_logs, size_bytes=self._trailing_bytes
            )
            if core.leadership is not None:
                # a follower that is catching up needs the log after its snapshot
                needed = core.leadership.needed(index)
                limit = self._snapshot_bytes // 2  # so that the next snapshot is not due at once
                bound = core.log.trailing(index, entries=index, size_bytes=limit)
                compact_to = min(compact_to, max(needed, bound))
            await self._thread.run(
                lambda: self._storage.keep_snapshot(header, compact_to=compact_to)
            )
        except StorageError as error:
            if header is not None and not isinstance(error, DiskFull):
                raise
            self.is_postponed = True
            self.retry_delay = self._backoff.next()
            log.warning("snapshot not taken", error=str(error), retry_in=self.retry_delay)
            return False
        finally:
            self.is_taking = False
        self.adopt(header)
        core.latest_snapshot = header
        core.log.compact(compact_to)
        log.info("took a snapshot", index=index, size_bytes=header.size)
        return True

    def adopt(self, header: SnapshotHeader) -> None:
        """Make ``header`` the current snapshot."""
        self.latest = header
        self.is_damaged = False
        self.retry_delay = 0.0
        self._backoff.reset()

    async def restore(self, header: SnapshotHeader) -> None:
        """Replace the state machine's state by the snapshot ``header``, and make that current.

        Raises:
            StorageError: it cannot be read.
        """
        self.adopt(header)
        self.new_bytes, self._new_since = 0, None
        throttled = partial(self._throttle.through, index=header.index)
        await load_snapshot(self._storage, self._thread, self._machine, header, throttled)

    async def fetch(self, transport: Transport, offer: InstallSnapshot, committed: int) -> bool:
        """Download the offered snapshot; return whether the offer may be passed to the core.

        Raises:
            DiskFull: there is no space for it. After other failures, the leader offers it again.
        """
        header = offer.snapshot
        if header.index <= committed or not header.size:
            return True  # nothing to download
        self.is_fetching = True
        try:
            await self._receive(transport, offer.sender, header)
        except DiskFull:
            raise
        except (OSError, StorageError) as error:
            if isinstance(error, OSError) and error.errno == errno.ENOSPC:
                raise DiskFull(str(error)) from error
            log.warning("snapshot could not be fetched", index=header.index, error=str(error))
            return False
        finally:
            self.is_fetching = False
        return True

    def cancel_fetch(self) -> None:
        """Abort :meth:`fetch`, because its sender is no longer the leader."""
        if self._pull is not None:
            self._pull.cancel()

    async def _receive(self, transport: Transport, member: int, header: SnapshotHeader) -> None:
        incoming = await self._thread.aside(lambda: self._storage.receive_snapshot(header))
        whole = False
        self._pull = pull = asyncio.ensure_future(
            transport.fetch_snapshot(
                member, header, lambda chunk: self._thread.aside(lambda: incoming.write(chunk))
            )
        )
        try:
            await pull
            whole = True
        except asyncio.CancelledError:
            if (task := asyncio.current_task()) is None or task.cancelling():
                raise
            raise ConnectionError("a later leader offered another snapshot") from None
        finally:
            self._pull = None
            await self._thread.aside(incoming.finish if whole else incoming.abandon)

    async def read_chunk(
        self, member: int, header: SnapshotHeader, offset: int, size: int, *, now: float
    ) -> bytes:
        """Bytes of a snapshot that ``member`` fetches.

        A follower that starts over may have received a damaged file, so it is verified first.

        Raises:
            StorageError: there is no such snapshot any more, or it is damaged.
        """
        self._fetched_at[member] = now
        is_suspect = offset == 0 and self._begun.get(member) == header == self.latest
        if offset == 0:
            self._begun[member] = header

        def read() -> bytes:
            if is_suspect:
                deque(self._storage.read_snapshot(header), maxlen=0)
            return self._storage.snapshot_piece(header, offset, size)

        try:
            return await self._thread.aside(read)
        except CorruptStorage as error:
            if header == self.latest and not self.is_damaged:
                self.is_damaged = True
                log.warning("replacing a damaged snapshot", error=str(error))
            raise

    def is_fetched_by(self, member: int) -> bool:
        """Whether ``member`` has fetched a chunk recently."""
        return member in self._fetched_at

    def expire_offers(self, core: Core, now: float) -> None:
        """Probe a follower again that was offered a snapshot and does not fetch it."""
        leadership = core.leadership
        if leadership is None:
            self._fetched_at.clear()
            self._begun.clear()
            return
        for member, progress in leadership.progress.items():
            if progress.state is not ProgressState.SNAPSHOT:
                self._fetched_at.pop(member, None)
            elif now - self._fetched_at.setdefault(member, now) > FETCH_TIMEOUT:
                del self._fetched_at[member]
                leadership.snapshot_ended(member, installed=False)
