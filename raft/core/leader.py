"""The leader's state: follower progress, replication, reads and leadership transfer.

It is created for one term and then dropped, so nothing leaks from one term into the next.

Invariants
    D1  Only entries of the leader's own term are committed by counting replicas.
    D2  At most one membership change is unapplied; a new leader treats its whole log as one.
    D3  Nothing is proposed during a leadership transfer.
    D4  A leader that has started a transfer, or is retiring, has no lease for the rest of its term:
        TimeoutNow overrides the voters' lease however late it arrives.
    D5  Nothing is committed before it is on the leader's own disk. The leader could not apply it,
        so its reads would wait for that disk.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from lictor.raft.config import OnRemoval
from lictor.raft.errors import Busy, ChangeRefused, HandingOver, InvalidChange, NotLeader
from lictor.raft.membership import ChangeSet, apply_change_set, encode
from lictor.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    EntryKind,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    ReadIndex,
    ReadIndexReply,
    TimeoutNow,
    make_entry,
    size_of,
)

from .progress import Inflights, Progress, ProgressState
from .quorum import EVERYTHING, VoteResult, committed, vote_result
from .read_index import ReadRounds, ReadState

if TYPE_CHECKING:
    from .raft import Core

MAX_PROBE_BYTES = 4096
"""A larger probe goes without its entries, since every heartbeat reply repeats it."""


class Leadership:
    """The state of a leader in one term."""

    def __init__(self, core: Core) -> None:
        self._core = core
        last = core.log.last_index
        self.progress = {
            member: self._new_progress(next_index=last + 1, active=False)
            for member in core.configuration.members
        }
        self.followers = self._other_members()
        """Every other member, ascending."""
        own = self.progress.get(core.id)
        if own is not None:
            own.match = last
            own.become_replicate()
            own.active = True
        self.pending_change = last  # D2
        self.uncommitted_bytes = 0
        self.transferee: int | None = None
        self.is_retiring = core.id not in core.configuration.all_voters
        """Whether this leader is no longer a voter, and looks for a successor."""
        self.is_lease_forfeit = self.is_retiring
        """Whether it may have asked another voter to campaign (D4)."""
        self.is_lease_current = False
        """Whether the lease held after the messages being stepped arrived. The driver sets it."""
        self.heartbeat_elapsed = 0
        self.reads = ReadRounds()
        self._early_reads: list[tuple[int, int]] = []

    def _new_progress(self, *, next_index: int, active: bool) -> Progress:
        config = self._core.config
        return Progress(
            match=0,
            next_index=next_index,
            inflights=Inflights(config.max_inflight, config.max_inflight_bytes),
            active=active,
        )

    def _other_members(self) -> list[int]:
        me = self._core.id
        return [member for member in sorted(self.progress) if member != me]

    @property
    def has_committed(self) -> bool:
        """Whether an entry of this term is committed."""
        log = self._core.log
        return log.term(log.committed) == self._core.term

    @property
    def successor(self) -> int | None:
        """The most up-to-date live voter other than this one, if there is one.

        Right after a quorum check no follower has replied yet, so the period before counts too.
        A voter with a full disk comes last.
        """
        able = [
            (not progress.lacks_space, progress.active, progress.match, member)
            for member in self.followers
            if member in self._core.configuration.voters
            and ((progress := self.progress[member]).active or progress.was_active)
        ]
        return max(able)[-1] if able else None

    # -- proposals -----------------------------------------------------------------------------

    def propose(self, kind: EntryKind, batch: Sequence[bytes]) -> tuple[int, int]:
        """Append ``batch`` to the log and replicate it; (term, index of the first).

        Raises:
            NotLeader: this leader has been removed.
            HandingOver: leadership is being transferred.
            Busy: too much is uncommitted.
        """
        core = self._core
        if core.id not in self.progress or self.is_retiring:
            raise NotLeader(None)
        if self.transferee is not None:  # D3
            raise HandingOver("leadership is being transferred")
        size = sum(map(len, batch))
        limit = core.config.max_uncommitted_bytes
        if size and self.uncommitted_bytes and self.uncommitted_bytes + size > limit:
            raise Busy(f"{self.uncommitted_bytes} bytes wait to be committed")
        self.uncommitted_bytes += size
        first = core.log.last_index + 1
        self.append(kind, batch)
        self.broadcast_append()
        return core.term, first

    def append(self, kind: EntryKind, batch: Iterable[bytes]) -> None:
        """Append entries of this term; the leader counts them for itself once they are on disk."""
        core = self._core
        term, number = core.term, int(kind)  # an enum is slow to encode, and for SQLite to bind
        first = core.log.last_index + 1
        last = core.log.append(
            [make_entry(index, term, number, data) for index, data in enumerate(batch, first)]
        )
        core.send_after_persist(AppendEntriesReply(core.id, core.id, term, last))

    def propose_change(self, changes: ChangeSet) -> tuple[int, int]:
        """Propose a membership change; return (term, index).

        Raises:
            ChangeRefused: a change is pending, or this one is invalid.
            NotLeader: this leader has been removed.
            Busy: leadership is being transferred, or too much is uncommitted.
        """
        core = self._core
        if core.config.validate_changes:
            if self.pending_change > core.log.applied:  # D2
                raise ChangeRefused(f"another change is pending at index {self.pending_change}")
            if core.configuration.is_joint and not changes.leaves_joint:
                raise ChangeRefused("the configuration is joint; it must be left first")
            if not core.configuration.is_joint and changes.leaves_joint:
                raise ChangeRefused("the configuration is not joint; nothing is to be left")
            try:
                apply_change_set(core.configuration, changes)
            except InvalidChange as error:
                raise ChangeRefused(str(error)) from error
        index = core.log.last_index + 1
        proposed = self.propose(EntryKind.CHANGE, [encode(changes)])
        self.pending_change = index
        core.find_moved()
        return proposed

    def leave_joint(self, applied: int) -> None:
        """Propose to leave the joint configuration if it is left automatically."""
        if self._core.configuration.auto_leave and applied >= self.pending_change:
            try:
                self.propose_change(ChangeSet())
            except Busy, NotLeader:
                return  # retried after the next applied entry

    # -- replication ---------------------------------------------------------------------------

    def broadcast_append(self) -> None:
        """Send each follower the entries that its flow control allows."""
        for member in self.followers:
            self.send_append(member)

    def send_append(self, member: int, *, even_empty: bool = True) -> bool:
        """Send ``member`` the entries it lacks, or a snapshot; whether anything was sent."""
        core = self._core
        progress = self.progress[member]
        if progress.is_paused:
            return False
        log = core.log
        previous = progress.next - 1
        previous_term = log.term(previous)
        if previous_term is None:
            return self._offer_snapshot(member, progress)
        entries = []
        if previous < log.last_index and (
            progress.state is not ProgressState.REPLICATE or not progress.inflights.full
        ):
            entries = log.slice(
                progress.next,
                log.last_index + 1,
                max_bytes=min(core.config.max_append_bytes, progress.inflights.capacity),
                max_entries=core.config.max_append_entries,
            )
        if not entries and not even_empty:
            return False
        if progress.state is ProgressState.PROBE and size_of(entries) > MAX_PROBE_BYTES:
            entries, progress.paused = [], True
        core.send(
            AppendEntries(
                core.id,
                member,
                core.term,
                previous,
                previous_term,
                log.committed,
                tuple(entries),
                () if progress.match else log.checksums(previous),
            )
        )
        progress.sent_entries(len(entries), size_of(entries) if entries else 0)
        progress.sent_commit = log.committed
        if progress.next + core.config.max_append_entries <= log.committed:
            progress.shrink_window()
        return True

    def _offer_snapshot(self, member: int, progress: Progress) -> bool:
        core = self._core
        snapshot = core.latest_snapshot
        if not progress.active or snapshot is None:
            return False
        progress.become_snapshot(snapshot.index)
        core.send(InstallSnapshot(core.id, member, core.term, snapshot, core.log.compacted_terms))
        return True

    def on_append_reply(self, message: AppendEntriesReply) -> None:
        """Handle an acknowledgement or rejection from a follower, or from the local disk."""
        progress = self.progress.get(message.sender)
        if progress is None:
            return
        progress.active = True
        if message.reject:
            self._on_rejection(progress, message)
            return
        if message.index > self._core.log.last_index:
            return  # it has committed entries that this log lacks (C5)
        probing = progress.state is ProgressState.PROBE and progress.match == message.index
        if progress.maybe_update(message.index) or probing:
            self._on_match(progress, message)

    def _on_rejection(self, progress: Progress, message: AppendEntriesReply) -> None:
        hint = message.hint_index
        if message.hint_term > 0:
            hint, _ = self._core.log.find_conflict_by_term(hint, message.hint_term)
        if message.hint_index < progress.match:
            # replies arrive in order, so it has lost entries; a stale reply would only cost a probe
            progress.forget(hint)
            self.send_append(message.sender)
        elif progress.maybe_decrease(message.index, hint):
            if progress.state is ProgressState.REPLICATE:
                progress.become_probe()
            self.send_append(message.sender)

    def _on_match(self, progress: Progress, message: AppendEntriesReply) -> None:
        core = self._core
        member = message.sender
        if progress.state is ProgressState.PROBE:
            progress.become_replicate()
        elif progress.state is ProgressState.REPLICATE:
            progress.inflights.free_to(message.index)
        elif progress.match + 1 >= core.log.first_index:
            progress.become_probe()
            progress.become_replicate()
        elif progress.match >= progress.pending_snapshot:
            progress.become_probe()  # the log was compacted meanwhile: offer a newer snapshot
        committed_more = self.maybe_commit()
        if committed_more:
            self._start_early_reads()
            self.broadcast_append()
        if member == core.id:
            return
        if not committed_more and progress.can_bump_commit(core.log.committed):
            self.send_append(member)
        while self.send_append(member, even_empty=False):
            pass  # bounded by the window
        if member == self.transferee and progress.match == core.log.last_index:
            core.send(TimeoutNow(core.id, member, core.term))

    def maybe_commit(self) -> bool:
        """Commit what a quorum holds; return whether the commit index advanced."""
        core = self._core
        configuration = core.configuration
        match = {member: progress.match for member, progress in self.progress.items()}
        index = committed(configuration.voters, configuration.outgoing, match, core.moved)
        if index == EVERYTHING:
            return False
        index = min(index, match.get(core.id, index))  # D5
        return core.log.maybe_commit(index, core.term)  # D1

    def configuration_changed(self) -> None:
        """Update the leader's state for the configuration that was just applied."""
        core = self._core
        members = core.configuration.members
        for member in sorted(self.progress.keys() - set(members)):
            del self.progress[member]
        for member in members:
            if member not in self.progress:
                self.progress[member] = self._new_progress(
                    next_index=max(core.log.last_index, 1), active=True
                )
        self.followers = self._other_members()
        self.is_retiring = core.id not in core.configuration.all_voters
        self.is_lease_forfeit |= self.is_retiring  # D4
        if self.is_retiring and core.config.on_removal is OnRemoval.STEP_DOWN:
            core.become_follower(core.term, None)
        if self.is_retiring and core.config.on_removal is not OnRemoval.HAND_OVER:
            return
        if self.maybe_commit():
            self.broadcast_append()
        else:
            for member in self.followers:
                self.send_append(member, even_empty=False)
        if self.transferee is not None and self.transferee not in core.configuration.all_voters:
            self.transferee = None

    def needed(self, index: int) -> int:
        """The index after which live followers still need the log; at most ``index``.

        A follower that fetches a snapshot needs the entries after it; one that is behind the log
        needs none.
        """
        core = self._core
        has = [
            max(progress.match, progress.pending_snapshot)
            for member, progress in self.progress.items()
            if member != core.id and (progress.active or progress.state is not ProgressState.PROBE)
        ]
        return min([index, *(each for each in has if each >= core.log.base_index)])

    def forget(self, member: int) -> None:
        """Drop what ``member`` has acknowledged, and compare its log anew."""
        self.reads.forget(member)
        if member in self.progress:
            self.progress[member].forget(self._core.log.last_index)

    def unreachable(self, member: int) -> None:
        """Handle the loss of the messages to ``member``."""
        progress = self.progress.get(member)
        if progress is not None and progress.state is ProgressState.REPLICATE:
            progress.become_probe()

    def snapshot_ended(self, member: int, *, installed: bool) -> None:
        """Handle the end of a snapshot fetch by ``member``."""
        progress = self.progress.get(member)
        if progress is None or progress.state is not ProgressState.SNAPSHOT:
            return
        if not installed:
            progress.pending_snapshot = 0
        progress.become_probe()
        progress.paused = True  # until its answer, or a heartbeat

    # -- time, heartbeats, reads ---------------------------------------------------------------

    def ticks_to_heartbeat(self, never: int) -> int:
        """Ticks until the next heartbeat; ``never`` without followers."""
        if len(self.progress) == 1 and self._core.id in self.progress:
            return never
        return self._core.config.heartbeat_ticks - self.heartbeat_elapsed

    def tick_heartbeat(self) -> None:
        """Count a tick, and start a heartbeat round if one is due."""
        if self.heartbeat_elapsed >= self._core.config.heartbeat_ticks:
            self.heartbeat_elapsed = 0
            self.broadcast_heartbeat()
            if self.is_retiring and self._core.config.on_removal is OnRemoval.HAND_OVER:
                self._hand_over()

    def _hand_over(self) -> None:
        """Send TimeoutNow to an up-to-date voter; another one each time, as some may be down."""
        core = self._core
        last = core.log.last_index
        able = [
            member
            for member in core.configuration.all_voters
            if self.progress[member].match == last and self.progress[member].active
        ]
        if able and core.log.committed == last:
            core.send(TimeoutNow(core.id, able[self.reads.round % len(able)], core.term))

    def broadcast_heartbeat(self) -> None:
        """Start a round of heartbeats. The commit index never exceeds what a follower holds."""
        core = self._core
        number, refuses = self.reads.start(), core.leader_refuses_writes
        for member in self.followers:
            progress = self.progress[member]
            commit = min(progress.match, core.log.committed)
            core.send(
                Heartbeat(core.id, member, core.term, commit, number, core.log.committed, refuses)
            )
            progress.sent_commit = commit
        if core.is_sole_voter:
            self._acknowledge_round(core.id, number)

    def on_heartbeat_reply(self, message: HeartbeatReply) -> None:
        """Resume replication to the follower, and count its reply for pending reads."""
        progress = self.progress.get(message.sender)
        if progress is None:
            return
        core = self._core
        progress.active = True
        progress.lacks_space = message.lacks_space
        if not message.round:
            return
        progress.paused = False
        if progress.match < core.log.last_index or progress.state is ProgressState.PROBE:
            self.send_append(message.sender)
        self._acknowledge_round(message.sender, message.round)
        if self.reads.start_next():
            self.broadcast_heartbeat()

    def _acknowledge_round(self, member: int, number: int) -> None:
        core = self._core
        configuration = core.configuration
        for read in self.reads.acknowledge(
            member,
            number,
            me=core.id,
            voters=configuration.voters,
            outgoing=configuration.outgoing,
            moved=core.moved,
        ):
            self._answer_read(read.context, read.index, read.origin)

    def quorum_is_active(self) -> bool:
        """Check quorum: whether a quorum has replied since the last call."""
        core = self._core
        configuration = core.configuration
        votes = {
            member: progress.active or member == core.id
            for member, progress in self.progress.items()
        }
        for member, progress in self.progress.items():
            if member != core.id:
                progress.was_active, progress.active = progress.active, False
                progress.inflights.end_period()
        result = vote_result(configuration.voters, configuration.outgoing, votes, core.moved)
        return result is VoteResult.WON

    def quorum_has_space(self) -> bool:
        """Whether no voter's disk is full, or the live voters with space are a quorum."""
        core = self._core
        configuration = core.configuration
        lacking, able = False, {}
        for member, progress in self.progress.items():
            lacks_space = core.lacks_space if member == core.id else progress.lacks_space
            lacking |= lacks_space and member in configuration.all_voters
            able[member] = not lacks_space and (progress.active or progress.was_active)
        if not lacking:
            return True
        result = vote_result(configuration.voters, configuration.outgoing, able, core.moved)
        return result is VoteResult.WON

    def read_index(self, context: int, origin: int) -> None:
        """Determine the read index for the reads of ``context``."""
        if not self.has_committed:
            self._early_reads.append((context, origin))
            return
        core = self._core
        if core.is_sole_voter:
            self._answer_read(context, core.log.committed, origin)
        elif self.reads.add(context, core.log.committed, origin):
            self.broadcast_heartbeat()

    def on_read_index(self, message: ReadIndex) -> None:
        """Handle a follower's request for a read index."""
        has_lease = self.is_lease_current and not self.is_lease_forfeit and self.has_committed
        if message.by_lease and has_lease:
            self._answer_read(message.context, self._core.log.committed, message.sender)
        else:
            self.read_index(message.context, message.sender)

    def _start_early_reads(self) -> None:
        if self._early_reads and self.has_committed:
            early, self._early_reads = self._early_reads, []
            for context, origin in early:
                self.read_index(context, origin)

    def _answer_read(self, context: int, index: int, origin: int) -> None:
        core = self._core
        if origin == core.id:
            core.add_read(ReadState(context, index))
        else:
            core.send(ReadIndexReply(core.id, origin, core.term, context, index))

    # -- transfer ------------------------------------------------------------------------------

    def transfer(self, to: int) -> None:
        """Transfer leadership to ``to`` as soon as it has the whole log.

        Raises:
            ChangeRefused: ``to`` is not a voter.
        """
        core = self._core
        if to not in core.configuration.all_voters:
            raise ChangeRefused(f"{to:x} is not a voter")
        self.is_lease_forfeit = True  # D4
        if to in (core.id, self.transferee):
            return
        core.election_elapsed = 0
        self.transferee = to
        if self.progress[to].match == core.log.last_index:
            core.send(TimeoutNow(core.id, to, core.term))
        else:
            self.send_append(to)
