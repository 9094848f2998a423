"""The Raft driver: moves the core's output to disk, network and state machine in a safe order.

It is one task and contains no rule of Raft. Whatever arrives during one write goes into the next,
so batches form by themselves and each costs one fsync.

Invariants
    N1  At most one write is in flight (``log_writer.py``).
    N2  A proposal's future is resolved after its entry is on disk on a quorum and applied here.
        "Not committed" is reported only when certain; otherwise the error is OutcomeUnknown.
    N3  The first error of the log's storage stops the node. Snapshot files are retried.
    N4  Messages are stepped before ticks: a stalled event loop must not start an election while
        the leader's messages are queued.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from functools import partial
from math import inf

import structlog

from lictor.raft.config import RaftConfig
from lictor.raft.core.leader import Leadership
from lictor.raft.core.raft import Core
from lictor.raft.errors import (
    Busy,
    DiskFull,
    HandingOver,
    NoSpace,
    OutcomeUnknown,
    OutOfResources,
    RaftError,
    Stalled,
)
from lictor.raft.machine import StateMachine
from lictor.raft.membership import Configuration
from lictor.raft.messages import (
    AnyMessage,
    Entry,
    HeartbeatReply,
    InstallSnapshot,
    SnapshotHeader,
    size_of,
)
from lictor.raft.storage.interfaces import Storage
from lictor.raft.storage.thread import StorageThread
from lictor.raft.transport.interfaces import ProgressTransport, Transport
from lictor.runtime.interfaces import Runtime
from lictor.runtime.os_text import fatal_reason
from lictor.runtime.tasks import TaskSet, cancel_and_wait

from .applier import Applier
from .catchup_throttle import CatchupThrottle
from .commit_watch import NO_SPACE, NO_SPACE_YET, STALLED, STALLED_YET, CommitWatch
from .disk_space import DiskSpace
from .eraser import Eraser
from .freshness import Freshness
from .futures import ApplyWaiters, Proposals, Reads
from .leader_timings import LeaderTimings
from .leadership import LeadershipState
from .log_writer import FULL_RETRY, LogWriter
from .metrics import RaftMetrics
from .outbox import Outbox
from .recovery import bootstrapped, core_of
from .snapshotter import FIRST_RETRY, Snapshotter
from .ticker import Ticker
from .wakeup import Wakeup

log = structlog.get_logger("raft")

STEP_AT_ONCE = 1_024
"""Messages stepped in one turn."""
INBOX_LIMIT = 16 * STEP_AT_ONCE
"""Messages that may wait to be stepped. Further ones are dropped, and resent by their sender."""
COMMIT_NOTICE_DELAY = 0.002
"""Seconds that a new commit index may wait for another message to the followers."""
SLOW_WRITE = 0.005
"""Seconds after which a follower's write is slow: its next turn applies what is committed."""

STALLED_WRITE = 5.0
"""Seconds that a write may take before a leader transfers leadership."""
SPACE_REPORT_TIME = 0.6
"""Seconds that a leader with a full disk waits for its followers to check theirs.

If no quorum has space, a transfer would depose the leader, and no vote could be stored.
"""

SLOW_LINK_GRACE = 60.0
"""Seconds by which a read or a proposal may exceed its timeout, while messages keep arriving."""
SLOW_LINK_MEMORY = 2.0
"""Seconds for which that holds after such a message, for the round trips that follow it."""

RECOVERY_WARNING_INTERVAL = 30.0
"""Seconds between two warnings that the member is recovering."""


class Driver:
    """Runs one recovered member. The node reads the public attributes, and never assigns them."""

    def __init__(
        self,
        config: RaftConfig,
        runtime: Runtime,
        core: Core,
        *,
        storage: Storage,
        disk_bytes: int,
        machine: StateMachine,
        transport: Transport | None,
        reads: Reads,
        leader_state: LeadershipState,
        metrics: RaftMetrics,
        failed: asyncio.Future[BaseException],
        on_conflict: Callable[[], None],
    ) -> None:
        """``machine`` already holds the core's snapshot. A fatal error resolves ``failed``.

        After ``on_conflict``, the core's log conflicts with the leader's and the driver is closing.
        """
        self._on_conflict = on_conflict
        self._config = config
        self._clock = clock = runtime.clock
        self._rng = runtime.rng
        self._storage = storage
        self._thread = thread = StorageThread(storage, runtime.disk)
        self._transport = transport
        self._progress = transport if isinstance(transport, ProgressTransport) else None
        self._slow_link_at = -inf
        """When a message from the leader to a follower was last known to be arriving."""
        self._leader_state = leader_state
        self._metrics = metrics
        self._timings = LeaderTimings(metrics)
        self._failed = failed
        self._loop = loop = asyncio.get_running_loop()
        self.core = core
        self.closing = False
        self.wakeup = Wakeup(loop)
        self.proposals = Proposals(loop)
        self.reads = reads
        self._waiters = ApplyWaiters(loop)
        self.throttle = CatchupThrottle(config, clock, has_waiters=self._has_waiters)
        self.snapshots = Snapshotter(
            config,
            storage,
            thread,
            machine,
            self.throttle,
            latest=core.latest_snapshot,
            disk_bytes=disk_bytes,
        )
        self._eraser = Eraser(
            config, clock, storage, thread, machine, self.snapshots, wake=self.wakeup.set
        )
        self.applier = Applier(
            config,
            runtime,
            machine,
            index=core.log.applied,
            proposals=self.proposals,
            waiters=self._waiters,
            leader_state=leader_state,
            throttle=self.throttle,
            metrics=metrics,
            keep_alive=self._keep_alive,
        )
        self._ticker = Ticker(
            config,
            clock,
            metrics,
            core=lambda: self.core,
            has_periodic_tasks=self._has_periodic_tasks,
            wake=self.wakeup.set,
        )
        self.writer = LogWriter(
            storage,
            runtime.disk,
            clock,
            metrics,
            on_full=self._on_full_disk,
            log=lambda: self.core.log,
        )
        self.space = DiskSpace(storage, thread, min_free=config.min_free_bytes)
        self.commits = CommitWatch()
        self.freshness = Freshness()
        self.loaded_index = (core.log.last_index or inf) if core.lost is None else inf
        """What stale reads wait for: the end of the loaded log, unless that is empty or damaged.

        It is 0 once the member has been current."""
        self._inbox: deque[AnyMessage] = deque()
        self._tasks = TaskSet()
        self._recovery_warning = 0.0
        """When the next warning about recovery is due."""
        self._followed: int | None = None
        self._leader_refused = False
        self._outbox = Outbox(
            max_entries=config.max_append_entries, max_bytes=config.max_append_bytes
        )
        self._commit_notice: asyncio.TimerHandle | None = None
        self._offer: InstallSnapshot | None = None
        """The snapshot that was offered last."""
        self._has_led = False
        """Whether there may be a leadership or a lease to end."""
        self._main = loop.create_task(self._run(), name="raft")
        self._spawn(self._ticker.run())

    async def stop(self) -> None:
        """Stop the tasks, and fail what waits for them."""
        self.closing = True
        self.writer.end()
        self.wakeup.set()
        await asyncio.wait({self._main})
        await cancel_and_wait(*self._tasks)
        self._abort(OutcomeUnknown("the raft node has stopped"))
        self._leader_state.end(self.core.term)

    async def close(self) -> None:
        """Stop, and close the transport and the storage."""
        await self.stop()
        if self._transport is not None:
            await self._transport.close()
        if (hard := self.writer.waiting) is not None and not self._failed.done():
            with suppress(DiskFull):  # only the commit index is lost
                await self._thread.run(partial(self._storage.save, hard, []))
        await self._thread.run(self._storage.close)

    async def bootstrap(self, configuration: Configuration) -> None:
        """Store the first configuration, and replace the core by one that has it."""
        header = await self._thread.run(lambda: self._storage.bootstrap(configuration))
        self.snapshots.adopt(header)
        self.applier.jump(header.index)
        before, addresses = self.core.hard, self.core.addresses
        self.core = core_of(self._config, bootstrapped(self.core.id, header), self._rng)
        self.core.inherit_vote(before)
        self.core.addresses = addresses
        self.wakeup.set()

    def step(self, messages: Iterable[AnyMessage]) -> None:
        """Queue messages from peers for the next turn."""
        if self.closing:
            return
        for message in messages:
            self.throttle.observe(message, last_index=self.core.log.last_index)
            if isinstance(message, InstallSnapshot):
                self._consider_offer(message)
            elif len(self._inbox) < INBOX_LIMIT:
                self._inbox.append(message)
        self.wakeup.set()

    def unreachable(self, member: int) -> None:
        """Report that the last messages to ``member`` may be lost."""
        self.core.report_unreachable(member)
        if not self.snapshots.is_fetched_by(member):
            self.core.report_snapshot(member, installed=False)  # the offer may be lost, too
        self.wakeup.set()

    def readdressed(self, member: int) -> None:
        """Report that ``member`` has another address. Its queued messages are from the former."""
        self._inbox = deque(
            it for it in self._inbox if it.sender != member or isinstance(it, InstallSnapshot)
        )
        self.core.report_address(member)

    def refusal(self, leadership: Leadership) -> Busy:
        """The error for a proposal while this leader's disk is full, or it cannot commit."""
        self.core.lacks_space = self.space.is_short or self.writer.lacks_space
        if self.core.lacks_space and leadership.quorum_has_space():
            return HandingOver("leadership is being transferred to a member that has space")
        if self.core.lacks_space or self.commits.fault == NO_SPACE:
            return NoSpace(NO_SPACE)
        return Stalled(STALLED)

    def silence_of(self, member: int) -> float:
        """On the leader, seconds since the last message of ``member``."""
        return self._clock.now() - self._timings.heard.get(member, -inf)

    # -- the loop --------------------------------------------------------------------------------

    async def _run(self) -> None:
        try:
            while not self.closing:
                self.wakeup.clear()
                self._take_inputs()
                if self.core.conflict:
                    break
                if self.writer.is_done:
                    await self._finish_write()
                if not self.writer.in_flight:
                    self._take_proposals()
                    await self._work()
                    if self.snapshots.is_requested or self.snapshots.retry_delay:
                        self._maybe_snapshot()
                elif self._applies_meanwhile():
                    await self._apply_meanwhile()
                self._take_outputs()
                if self.proposals.is_queued and not self.writer.in_flight:
                    self.wakeup.set()  # more than one batch, or queued during the last write
                await self.wakeup.future
            if self.writer.in_flight and not self._failed.done():
                with suppress(DiskFull):  # nothing unwritten was acknowledged
                    await self._finish_write()
        except Exception as error:  # noqa: BLE001 - any error stops the node
            self._fail(error)

    async def _work(self) -> None:
        """Process each Ready until a write is in flight or nothing is left."""
        core = self.core
        writer = self.writer
        while not writer.in_flight and not core.conflict:
            ready = core.ready()
            if ready is None:
                return
            self._follow_leadership()
            self._outbox.add(ready.messages)
            if not writer.is_needed(ready):
                writer.defer(core.hard)
                self._outbox.add(ready.after_persist)
                await self._apply(ready.committed)
                core.advance(ready)
                continue
            stable = core.log.stable
            self._send()
            writer.begin(ready, core.hard, self.wakeup.set)
            if self._applies_meanwhile():
                await self._apply([entry for entry in ready.committed if entry.index <= stable])
            if writer.is_done:
                await self._finish_write()

    async def _finish_write(self) -> None:
        ready = await self.writer.finish()
        self._outbox.add(ready.after_persist)
        if ready.snapshot is not None:
            await self._install(ready.snapshot)
        if ready.recovering:
            log.error("raft log has lost entries that the leader saw acknowledged")
        elif ready.recovering is not None:
            log.info("raft log repaired by the leader", index=self.core.log.committed)
        if ready.after_persist:
            self._send()  # the leader waits for the acknowledgement, not for the apply
        await self._apply(ready.committed)
        self.core.advance(ready)
        self._follow_leadership()
        self._follow_lease(self._clock.now())  # the new commits may start a heartbeat round

    def _take_inputs(self) -> None:
        core = self.core
        now = self._clock.now()
        self._ticker.count_quiet(now)  # N5
        core.lacks_space = self.space.is_short or self.writer.lacks_space
        if self._inbox:
            self._step_messages(now)
        if core.conflict and not self.closing:
            self.closing = True
            self._on_conflict()
        if self._inbox:
            self.wakeup.set()
        if self._ticker.take():
            if core.leadership is not None:
                voters = (each for each in core.configuration.all_voters if each != core.id)
                self._timings.sample_contact(voters, now=now)
            elif self._is_receiving():
                self._slow_link_at = now
                core.report_receiving()
            core.tick()
            self._run_periodic_tasks(now)
        self._follow_leadership()
        if core.leader_refuses_writes != self._leader_refused:
            self._leader_refused = core.leader_refuses_writes
            self.space.check_soon()
        if core.leader != self._followed:
            self._followed = core.leader
            if core.leader is not None:
                self.reads.repeat(core, now, after=-1.0)  # the old leader may be gone
        self.reads.ask(core, now)
        self._follow_lease(now)

    def _step_messages(self, now: float) -> None:
        core = self.core
        if core.leadership is not None:
            core.leadership.is_lease_current = self._leader_state.lease.holds(now)
        for _ in range(min(len(self._inbox), STEP_AT_ONCE)):  # N4
            message = self._inbox.popleft()
            core.step(message)
            if core.leadership is not None:
                self._timings.heard[message.sender] = now
                if type(message) is HeartbeatReply and not message.round:
                    self._slow_link_at = now
            if (commit := core.reported_commit(message)) is not None:
                self.freshness.observe(commit, applied=self.applier.index, now=now)

    def _take_outputs(self) -> None:
        core, recent = self.core, self._metrics.recent
        if core.term != recent.term and core.leader is not None:
            is_transfer = core.term == core.election.transfer_term
            recent.note_leader(core.term, is_transfer=is_transfer, now=self._clock.now())
        if (election := self.core.election).started:
            self._metrics.elections += election.started
            election.started = 0
        if messages := self.core.take_messages():
            self._outbox.add(messages)
        self._send()
        if reads := self.core.take_reads():
            self.reads.answer(reads)

    def _take_proposals(self) -> None:
        if not self.proposals.is_queued:
            return
        appended = self.proposals.append(self.core, self._config.max_append_entries)
        self._metrics.proposals += appended
        if appended:
            self._timings.batches.append((self.core.log.last_index, appended, self._clock.now()))

    def _follow_lease(self, now: float) -> None:
        leadership = self.core.leadership
        if leadership is not None:
            self._leader_state.lease.follow(leadership.reads, now)

    def _follow_leadership(self) -> None:
        if self.core.leadership is not None:
            self._has_led = True
        elif self._has_led or self.proposals.pending:
            self._has_led = False
            self._timings.end()
            self.commits = CommitWatch()
            self._leader_state.end(self.core.term)
            if self.proposals.pending:
                # released Python clients tell an unknown outcome by the word "leadership"
                self._abort(OutcomeUnknown("leadership ended; the write may still take effect"))
            self._leader_state.lease.end()

    def _send(self, *, flush: bool = False) -> None:
        messages = self._outbox.take(flush=flush)
        if messages:
            if self._transport is not None:
                self._transport.send(messages)
        elif self._outbox and not self.writer.in_flight and self._commit_notice is None:
            self._commit_notice = self._loop.call_later(
                COMMIT_NOTICE_DELAY, self._send_commit_notice
            )

    def _send_commit_notice(self) -> None:
        self._commit_notice = None
        if not self.closing and not self.writer.in_flight:  # else sent when the write ends
            self._send(flush=True)

    def _is_receiving(self) -> bool:
        """Whether a message of the leader is arriving, which its heartbeats wait behind."""
        leader, progress = self.core.term_leader, self._progress
        return leader is not None and progress is not None and progress.is_receiving(leader)

    def _has_periodic_tasks(self, now: float) -> bool:
        return bool(self.reads or self._waiters) or self.space.is_due(now) or self._is_receiving()

    def _run_periodic_tasks(self, now: float) -> None:
        grace = SLOW_LINK_GRACE if now < self._slow_link_at + SLOW_LINK_MEMORY else 0.0
        self.reads.expire(now - grace)
        self.reads.repeat(self.core, now, after=self._config.election_timeout)
        if self._waiters:
            self._waiters.expire(now - grace)
        self.snapshots.expire_offers(self.core, now)
        if self.core.leadership is not None:
            self._watch_commits(self.core.leadership, now, grace)
        if self.writer.elapsed(now) > STALLED_WRITE and not self.writer.is_done:
            self._transfer_away()
        if self.space.is_due(now):
            self._spawn(self.space.check(now=now, idle=now - self.writer.last))
            self.snapshots.bound_replay(self.core, self.applier.index, now)
            if self._eraser.is_due(self.applier.index):
                self._spawn(self._eraser.run(self.core, self.applier.index))
        if self.core.lost is not None and now >= self._recovery_warning:
            self._recovery_warning = now + RECOVERY_WARNING_INTERVAL
            log.warning("not voting until a leader has repaired the raft log")

    def _watch_commits(self, leadership: Leadership, now: float, grace: float) -> None:
        """Fail the proposals that cannot be committed, and tell the followers."""
        core, commits, before = self.core, self.commits, self.commits.fault
        commits.tick(
            now,
            applied=self.applier.index,
            committed=core.log.committed,
            last_index=core.log.last_index,
            has_proposals=bool(self.proposals.pending) or self.writer.in_flight,
            has_space=not core.lacks_space and leadership.quorum_has_space(),
            grace=grace,
        )
        core.leader_refuses_writes = bool(commits.fault)
        if commits.is_overdue and self.proposals.pending:
            self._abort(OutcomeUnknown(NO_SPACE_YET if commits.fault == NO_SPACE else STALLED_YET))
        if core.lacks_space and now - commits.since >= SPACE_REPORT_TIME:
            self._transfer_away()
        if commits.fault and not before:
            cause = "disks are full" if commits.fault == NO_SPACE else "no majority stores entries"
            log.warning("refusing writes", reason=cause)
        elif before and not commits.fault:
            log.info("accepting writes again")

    def _on_full_disk(self, error: DiskFull) -> None:
        """Fail the pending proposals."""
        self.space.mark_full(error)
        if self.core.leadership is not None:
            self._abort(OutcomeUnknown(NO_SPACE_YET))

    def _transfer_away(self) -> None:
        """Transfer leadership, unless the next leader would lack a quorum with space too."""
        core = self.core
        if core.leadership and core.leadership.quorum_has_space() and core.transfer_to_successor():
            log.warning("transferring leadership", reason="the disk is full or stalled")
            self.wakeup.set()

    # -- applying and snapshots ------------------------------------------------------------------

    def _has_waiters(self) -> bool:
        """Whether anything waits for committed entries to be applied here."""
        return self.core.leadership is not None or bool(self.reads or self._waiters) or self.closing

    def _applies_meanwhile(self) -> bool:
        """Whether committed, durable entries are applied while a write is in flight.

        That competes with the writing thread for the GIL, so a follower does it only for readers or
        once the write proves slow.
        """
        return self._has_waiters() or self.writer.elapsed(self._clock.now()) > SLOW_WRITE

    async def _apply_meanwhile(self) -> None:
        """Apply what was committed since the write in flight began."""
        core = self.core
        await self._apply(
            core.log.durable_committed(
                self.applier.index,
                max_bytes=core.config.max_committed_bytes,
                max_entries=core.config.max_append_entries,
            )
        )

    async def _apply(self, entries: Sequence[Entry]) -> None:
        done = self.applier.index
        if entries and entries[0].index <= done:
            entries = entries[done + 1 - entries[0].index :]
        if entries:
            if self._timings.batches:
                self._timings.committed(self.core.log.committed, now=self._clock.now())
            await self.applier.apply(self.core, entries)
            self.snapshots.new_bytes += size_of(entries)
            self._maybe_snapshot()

    def _keep_alive(self) -> None:
        """Step messages and ticks while applying takes long, as during a slow write."""
        if not self.closing:
            self._take_inputs()
            self._take_outputs()

    def _maybe_snapshot(self) -> None:
        if self.snapshots.is_due(self.core, self.applier.index):
            # the state is copied here, before anything else is applied
            self._spawn(self._write_snapshot(self.snapshots.take(self.core, self.applier.index)))

    async def _write_snapshot(self, write: Callable[[], Awaitable[bool]]) -> None:
        if await write():
            self._metrics.snapshots.labels("taken").inc()
        elif self.snapshots.is_postponed:
            await self._clock.sleep(self.snapshots.retry_delay)
            self.snapshots.is_postponed = False
            self.wakeup.set()

    def _consider_offer(self, offer: InstallSnapshot) -> None:
        if self._transport is None:
            return
        if not self.snapshots.is_fetching:
            self._offer = offer
            self._spawn(self._fetch(self._transport, offer))
        elif self._offer is not None and offer.term > self._offer.term:
            self._offer = offer  # the core would reject the older offer
            self.snapshots.cancel_fetch()

    async def _fetch(self, transport: Transport, offer: InstallSnapshot) -> None:
        """Fetch the snapshot, retrying on a full disk: the next offer would take long to come."""
        snapshots = self.snapshots
        has_warned = False
        while self._offer is offer and not snapshots.is_fetching:
            try:
                if await snapshots.fetch(transport, offer, self.core.log.committed):
                    self._inbox.append(offer)
                    self.wakeup.set()
            except DiskFull as error:
                if not has_warned:
                    log.warning("no space for a snapshot", error=str(error))
                has_warned = True
                if self._offer is offer:
                    await self._clock.sleep(FULL_RETRY)
                    continue
            if self._offer is offer:
                return
            offer = self._offer  # from a later leader

    async def _install(self, header: SnapshotHeader) -> None:
        while True:
            try:
                await self.snapshots.restore(header)
                break
            except OutOfResources as error:
                if self.closing:
                    raise
                log.warning("snapshot not loaded", error=str(error), retry_in=FIRST_RETRY)
                await self._clock.sleep(FIRST_RETRY)
        self.core.latest_snapshot = header
        self._metrics.snapshots.labels("installed").inc()
        log.info("installed a snapshot", index=header.index)
        self.applier.jump(header.index)

    # -- tasks and failure -----------------------------------------------------------------------

    def _spawn(self, work: Coroutine[object, None, None]) -> None:
        self._tasks.start(work).add_done_callback(self._on_done)

    def _on_done(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._fail(error)  # N3; also a snapshot that cannot be encoded

    def _fail(self, error: BaseException) -> None:
        """Stop the node: continuing could lose data that it acknowledged."""
        if self._failed.done():
            return
        self.closing = True
        log.error(
            "raft node stopped on a fatal error",
            error=fatal_reason(error),
            exc_info=None if isinstance(error, RaftError) else error,
        )
        self._leader_state.end(self.core.term)
        self._abort(OutcomeUnknown(f"the server failed: {fatal_reason(error)}"))
        for task in self._tasks:
            if task is not asyncio.current_task():
                task.cancel()
        self._failed.set_result(error)
        self.wakeup.set()

    def _abort(self, error: RaftError) -> None:
        self.proposals.abort(error, self.core.leader)
        if self.closing:
            self.reads.abort()
            self._waiters.abort()
