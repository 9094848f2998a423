"""The Raft core of one member. No I/O: messages and ticks come in, :class:`Ready` goes out.

The driver writes a Ready to disk, sends the messages that waited for that, applies the committed
entries and calls :meth:`Core.advance`. :meth:`Core.take_messages` may be sent at any time.

Invariants
    C1  ``term`` never decreases, and within one term ``vote`` is given once.
    C2  A vote or an acknowledgement is sent only after the state that it reports is on disk.
    C3  A broken invariant is an AssertionError and ends the process: continuing could lose
        acknowledged data.
    C4  A member that may have lost entries is *recovering*: it accepts entries like any follower,
        but neither votes nor campaigns until a leader has brought it up to date.
    C5  A member whose committed entries conflict with a leader's log handles no further message.
        It may hold the last copy of acknowledged writes, which its owner must set aside.

The core is deterministic for given inputs and rng. Members are visited in ascending order.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any, ClassVar, TypeAlias

import msgspec

from lictor.raft.config import CoreConfig
from lictor.raft.errors import NotLeader
from lictor.raft.membership import ChangeSet, Configuration, apply_change_set, decode_change_set
from lictor.raft.messages import (
    AnyMessage,
    AppendEntries,
    AppendEntriesReply,
    Entry,
    EntryKind,
    Goodbye,
    HardState,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    PreVote,
    PreVoteReply,
    ReadIndex,
    ReadIndexReply,
    RequestVote,
    RequestVoteReply,
    SnapshotHeader,
    TimeoutNow,
)

from .election import Election, Role
from .follower import on_append, on_heartbeat, on_partial_message, on_snapshot
from .leader import Leadership
from .log import Log
from .placement import moved_voters
from .read_index import ReadState
from .watermark import Watermark

Handler: TypeAlias = "Callable[[Core, Any], None]"

DEDUPLICATE_AFTER = 1_024
"""Messages that may wait for one write before repeated ones are dropped."""


class Ready(msgspec.Struct, frozen=True):
    """The driver's next work, in this order: persist, send, apply."""

    hard: HardState | None
    """Term, vote and commit index, if one of them changed."""
    entries: list[Entry]
    """To be written; the first one replaces everything from its index on."""
    snapshot: SnapshotHeader | None
    """To be installed; it replaces the whole log."""
    committed: list[Entry]
    """To be applied, ascending."""
    messages: list[AnyMessage]
    """May be sent before the write."""
    after_persist: list[AnyMessage]
    """May be sent only after the write."""
    must_sync: bool
    """Whether the write must be synced before the messages are sent."""
    soft: tuple[int | None, Role] | None
    """Leader and role, if one of them changed."""
    recovering: bool | None = None
    """Whether the member is recovering, if that changed. To be written last."""


class Core:
    """The Raft state of one member. ``configuration`` is the one at ``log.applied``."""

    def __init__(
        self,
        config: CoreConfig,
        *,
        log: Log,
        hard: HardState,
        configuration: Configuration,
        rng: Random,
        latest_snapshot: SnapshotHeader | None = None,
        lost: Watermark | None = None,
    ) -> None:
        self.config = config
        self.id = config.node_id
        self.log = log
        self.configuration = configuration
        self.is_sole_voter = configuration.is_alone(self.id)
        """Whether this member alone is the quorum."""
        self.addresses: Mapping[int, str] = {}
        """The address that each member speaks from. Call :meth:`report_address` after a change."""
        self.moved: frozenset[int] = frozenset()
        """The voters whose address is not committed. Current on a candidate and on a leader."""
        self.latest_snapshot = latest_snapshot
        """The snapshot offered to followers that need compacted entries."""
        self._rng = rng
        self.term = hard.term
        self.vote = hard.vote
        self.lost = lost
        """The log position that it had acknowledged, while it is recovering (C4)."""
        self.conflict = ""
        """How its log conflicts with a leader's (C5); empty while it does not."""
        self.matched = 0
        """The last index at which its log is known to match that of this term's leader."""
        self.role = Role.FOLLOWER
        self.leader: int | None = None
        self.term_leader: int | None = None
        """The member that this one has followed in this term, also after an election timeout."""
        self.leadership: Leadership | None = None
        self.leader_refuses_writes = False
        """Whether this term's leader cannot commit. On the leader, the driver sets it."""
        self.lacks_space = False
        """Whether this member's disk is full or almost full. The driver sets it."""
        self.election_elapsed = 0
        self.election_timeout = 0
        self.election = Election(self, boot_ticks=config.boot_ticks)
        self._messages: list[AnyMessage] = []
        self._after_persist: list[AnyMessage] = []
        self._own_replies: list[AnyMessage] = []
        self._reads: list[ReadState] = []
        log.commit_to(min(hard.commit, log.last_index))
        self._draw_election_timeout()
        self._reported_soft: tuple[int | None, Role] = (None, Role.FOLLOWER)
        self._reported_hard = self.hard
        self._stored_hard = self.hard
        self._reported_recovering = lost is not None

    # -- what others read ----------------------------------------------------------------------

    @property
    def hard(self) -> HardState:
        """The current term, vote and commit index."""
        return HardState(self.term, self.vote, self.log.committed)

    @property
    def is_storing_vote(self) -> bool:
        """Whether the vote of this term is given, but not on disk yet."""
        stored = self._stored_hard
        return self.vote != 0 and (self.term, self.vote) != (stored.term, stored.vote)

    def successor(self) -> int | None:
        """On a leader, the best target for a leadership transfer, if there is one."""
        return self.leadership.successor if self.leadership is not None else None

    def reported_commit(self, message: AnyMessage) -> int | None:
        """The cluster's commit index, if ``message``, just stepped, is from a leader that knows it.

        Until it commits in its own term, a leader may not know all that is committed.
        """
        if isinstance(message, AppendEntries):
            commit = message.commit
        elif isinstance(message, Heartbeat):
            commit = message.leader_commit
        else:
            return None
        is_current = message.term == self.term and self.log.term(commit) in (None, self.term)
        return commit if is_current else None

    # -- inputs --------------------------------------------------------------------------------

    def tick(self) -> None:
        """Advance the timers by one tick."""
        if self.tick_quietly():
            return
        self._count_tick()
        leadership = self.leadership
        if leadership is None:
            self.election_elapsed = 0
            if self.election.boot_left == 0 or self.is_sole_voter:
                self.campaign()
            return
        if self.election_elapsed >= self.config.election_ticks:
            self.election_elapsed = 0
            if self.config.check_quorum and not leadership.quorum_is_active():
                self.become_follower(self.term, None)
                return
            leadership.transferee = None
        leadership.tick_heartbeat()

    def tick_quietly(self) -> bool:
        """Count one tick if it only advances timers; return whether it was counted."""
        if self.quiet_ticks(1) == 0:
            return False
        self._count_tick()
        return True

    def quiet_ticks(self, limit: int) -> int:
        """The number of coming ticks that only advance timers; at most ``limit``."""
        leadership = self.leadership
        if leadership is not None:
            left = self.config.election_ticks - self.election_elapsed
            left = min(left, leadership.ticks_to_heartbeat(left))
        elif self.is_storing_vote:
            return limit  # V4
        else:
            left = self.election.ticks_to_campaign(limit + 1)
        return max(0, min(limit, left - 1))

    def miss_ticks(self, count: int) -> None:
        """Report ticks lost to a stall. They advance the heartbeat timer, and no other.

        The peers were not stalled, so their election timers ran on. Their messages may still be
        queued here, so this member must not conclude that they were silent.
        """
        if self.leadership is not None:
            self.leadership.heartbeat_elapsed += count

    def _count_tick(self) -> None:
        if self.election.boot_left > 0:
            self.election.boot_left -= 1
        leadership = self.leadership
        if leadership is not None:
            leadership.heartbeat_elapsed += 1
        elif self.is_storing_vote:
            return  # V4
        self.election_elapsed += 1

    def campaign(self) -> None:
        """Start an election, if that is allowed."""
        self.election.campaign(Role.PRE_CANDIDATE if self.config.pre_vote else Role.CANDIDATE)

    def propose(self, batch: Sequence[bytes]) -> tuple[int, int]:
        """Append commands; return (term, index of the first).

        Raises:
            NotLeader, Busy: nothing was appended.
        """
        return self._require_leadership().propose(EntryKind.COMMAND, batch)

    def propose_change(self, changes: ChangeSet) -> tuple[int, int]:
        """Propose a membership change; return (term, index). At most one may be pending.

        Raises:
            NotLeader, Busy, ChangeRefused: nothing was appended.
        """
        return self._require_leadership().propose_change(changes)

    def transfer(self, to: int) -> None:
        """Transfer leadership to ``to``; the transfer is aborted after an election timeout.

        Raises:
            NotLeader: this member is not the leader.
            ChangeRefused: ``to`` is not a voter.
        """
        self._require_leadership().transfer(to)

    def transfer_to_successor(self) -> bool:
        """Transfer leadership to the :meth:`successor`; return whether that started a transfer."""
        leadership, successor = self.leadership, self.successor()
        if leadership is None or successor is None or successor == leadership.transferee:
            return False
        leadership.transfer(successor)
        return True

    def inherit_vote(self, before: HardState) -> None:
        """Keep the term and vote of the core that this one replaces at bootstrap (C1).

        Another member may have bootstrapped first, and won this member's vote already.
        """
        if before.term > self.term:
            self.enter_term(before.term)
            self.vote = before.vote

    def read_index(self, context: int, *, by_lease: bool = False) -> None:
        """Request the read index for the reads of ``context``.

        It is returned by :meth:`take_reads`, or never if the leader changes or a message is lost.

        Raises:
            NotLeader: no leader is known.
        """
        if self.leadership is not None:
            self.leadership.read_index(context, self.id)
        elif self.leader is None:
            raise NotLeader(None)
        else:
            self.send(ReadIndex(self.id, self.leader, self.term, context, by_lease))

    def forget_leader(self) -> None:
        """Forget the leader, to allow an election at once. No effect with ``lease_reads``."""
        if self.leadership is None and not self.config.lease_reads:
            self.leader = None

    def report_unreachable(self, member: int) -> None:
        """Report that the last messages to ``member`` may be lost."""
        if self.leadership is not None:
            self.leadership.unreachable(member)

    def report_address(self, member: int) -> None:
        """Report that ``member`` speaks from another address than before."""
        if member != self.id:  # M3 in placement.py
            self.election.forget(member)
            if self.leadership is not None:
                self.leadership.forget(member)
        self.find_moved()

    def find_moved(self) -> frozenset[int]:
        """Update ``moved``, and return it. This reads all unapplied entries."""
        self.moved = moved_voters(self, self.addresses)
        return self.moved

    def report_receiving(self) -> None:
        """Report that a message of ``term_leader`` is incomplete, and its bytes keep arriving."""
        if self.term_leader is not None and not self.conflict:
            on_partial_message(self, self.term_leader)

    def report_snapshot(self, member: int, *, installed: bool) -> None:
        """Report whether ``member`` fetched the snapshot that it was offered."""
        if self.leadership is not None:
            self.leadership.snapshot_ended(member, installed=installed)

    def _require_leadership(self) -> Leadership:
        if self.leadership is None:
            raise NotLeader(self.leader)
        return self.leadership

    # -- outputs -------------------------------------------------------------------------------

    def take_messages(self) -> list[AnyMessage]:
        """Take the messages that may be sent at once."""
        messages, self._messages = self._messages, []
        return messages

    def take_reads(self) -> list[ReadState]:
        """Take the reads whose index is known."""
        reads, self._reads = self._reads, []
        return reads

    def has_ready(self) -> bool:
        """Whether :meth:`ready` would return something."""
        return bool(
            self._messages
            or self._after_persist
            or self.log.stable < self.log.last_index
            or self.log.pending_snapshot is not None
            or self.log.has_next_committed()
            or self.hard != self._reported_hard
            or (self.leader, self.role) != self._reported_soft
            or (self.lost is not None) != self._reported_recovering
        )

    def ready(self) -> Ready | None:
        """The next work, or ``None``. The previous Ready must have been advanced."""
        if not self.has_ready():
            return None
        log = self.log
        hard = self.hard
        soft = (self.leader, self.role)
        entries = log.unstable()
        recovering = self.lost is not None
        waiting, self._after_persist = self._after_persist, []
        self._own_replies = [message for message in waiting if message.to == self.id]
        made = Ready(
            hard=hard if hard != self._reported_hard else None,
            entries=entries,
            snapshot=log.pending_snapshot,
            committed=log.next_committed(
                max_bytes=self.config.max_committed_bytes,
                max_entries=self.config.max_append_entries,
            ),
            messages=self.take_messages(),
            after_persist=[message for message in waiting if message.to != self.id],
            must_sync=bool(entries)
            or hard.term != self._reported_hard.term
            or hard.vote != self._reported_hard.vote
            or recovering != self._reported_recovering,
            soft=soft if soft != self._reported_soft else None,
            recovering=recovering if recovering != self._reported_recovering else None,
        )
        self._reported_recovering = recovering
        self._reported_hard = hard
        self._reported_soft = soft
        log.start_write()
        return made

    def advance(self, ready: Ready) -> None:
        """Record that ``ready`` is written, sent and applied."""
        own, self._own_replies = self._own_replies, []
        for message in own:
            self.step(message)
        if ready.hard is not None:
            self._stored_hard = ready.hard
        log = self.log
        log.finish_write()
        if ready.snapshot is not None and log.pending_snapshot is ready.snapshot:
            log.pending_snapshot = None
            log.apply_to(ready.snapshot.index)
            self.switch_configuration(ready.snapshot.configuration)
        if ready.committed:
            last = ready.committed[-1].index
            if last > log.applied:
                log.apply_to(last)
            if self.leadership is not None:
                size = sum([len(entry.data) for entry in ready.committed])
                self.leadership.uncommitted_bytes = max(0, self.leadership.uncommitted_bytes - size)
                self.leadership.leave_joint(log.applied)

    def apply_change(self, entry: Entry) -> Configuration:
        """Apply a committed entry of kind CHANGE; return the new configuration."""
        return self.switch_configuration(
            apply_change_set(self.configuration, decode_change_set(entry.data))
        )

    def switch_configuration(self, configuration: Configuration) -> Configuration:
        """Make ``configuration`` the applied one."""
        self.configuration = configuration
        self.is_sole_voter = configuration.is_alone(self.id)
        self.election.is_dismissed = False
        if self.role is not Role.FOLLOWER:
            self.find_moved()
        if self.leadership is not None:
            self.leadership.configuration_changed()
        return configuration

    def send(self, message: AnyMessage) -> None:
        """Queue a message that need not wait for a write."""
        self._messages.append(message)

    def send_after_persist(self, message: AnyMessage) -> None:
        """Queue a message that may be sent only after the next write (C2).

        A long queue drops repeats of its last message: a write to a full disk may take days.
        """
        waiting = self._after_persist
        if len(waiting) < DEDUPLICATE_AFTER or waiting[-1] != message:
            waiting.append(message)

    def detect_conflict(self, index: int, term: int) -> bool:
        """Whether this entry of the leader's log contradicts the local one; if so, stop."""
        if not self.log.contradicts(index, term):
            return False
        self.stop(f"an entry {index} of term {term}")
        return True

    def stop(self, leader_has: str) -> None:
        """Handle no further message, because the leader's log conflicts with this one (C5)."""
        committed = self.log.committed
        self.conflict = (
            f"the log is committed up to entry {committed} of term {self.log.term(committed)}, "
            f"but the leader of term {self.term} has {leader_has}"
        )
        self.lost = Watermark(self.id, recovering=True, is_exact=False)

    def add_read(self, read: ReadState) -> None:
        """Queue a confirmed local read."""
        self._reads.append(read)

    # -- roles ---------------------------------------------------------------------------------

    def become_follower(self, term: int, leader: int | None) -> None:
        """Follow ``leader``, if it is known, in ``term``."""
        self.enter_term(term)
        self.role = Role.FOLLOWER
        self.leader = leader

    def become_leader(self) -> None:
        """Become the leader, and append an empty entry of this term."""
        self.enter_term(self.term)
        self.role = Role.LEADER
        self.leader = self.id
        self.leadership = Leadership(self)
        self.leadership.append(EntryKind.EMPTY, [b""])
        self.leadership.broadcast_append()

    def enter_term(self, term: int) -> None:
        """Reset to ``term``, which may be the current one, with no known leader."""
        if term != self.term:
            assert term > self.term, f"term {term} after {self.term}"  # C1
            self.term = term
            self.vote = 0
            self.matched = 0
            self.term_leader = None
            self.leader_refuses_writes = False
        self.leader = None
        self.leadership = None
        self.election_elapsed = 0
        self.election.reset()
        self._draw_election_timeout()

    def _draw_election_timeout(self) -> None:
        ticks = self.config.election_ticks
        self.election_timeout = ticks + self._rng.randrange(ticks)

    # -- messages ------------------------------------------------------------------------------

    def step(self, message: AnyMessage) -> None:
        """Handle one message from a peer."""
        if self.conflict:  # C5
            return
        if message.term > self.term:
            if not self._on_newer_term(message):
                return
        elif message.term < self.term:
            self._on_older_term(message)
            return
        if isinstance(message, (RequestVote, PreVote)):
            self.election.on_vote_request(message)
            return
        handler = self.STEPS[self.role].get(type(message))
        if handler is not None:
            handler(self, message)

    def _on_newer_term(self, message: AnyMessage) -> bool:
        """Adopt the term, except for a pre-vote; return whether to handle the message."""
        if isinstance(message, RequestVote | PreVote):
            forced = isinstance(message, RequestVote) and message.transfer
            if not forced and self.election.keeps_a_lease():
                self.election.reject_non_member(message)
                return False
        if isinstance(message, PreVote):
            return True
        if isinstance(message, PreVoteReply) and not message.reject:
            return True
        leads = isinstance(message, AppendEntries | Heartbeat | InstallSnapshot)
        self.become_follower(message.term, message.sender if leads else None)
        return True

    def _on_older_term(self, message: AnyMessage) -> None:
        if isinstance(message, Heartbeat | AppendEntries):
            if self.config.check_quorum or self.config.pre_vote:
                # frees a member whose term ran ahead: the leader learns of it and steps down
                self.send_after_persist(AppendEntriesReply(self.id, message.sender, self.term, 0))
        elif isinstance(message, PreVote):
            self.send_after_persist(PreVoteReply(self.id, message.sender, self.term, reject=True))

    def _on_vote_reply(self, message: PreVoteReply | RequestVoteReply) -> None:
        self.election.count(message)

    def _on_timeout_now(self, message: TimeoutNow) -> None:
        del message
        self.election.campaign(Role.CANDIDATE, transfer=True)

    def _on_read_index_reply(self, message: ReadIndexReply) -> None:
        # a read index is committed in the leader's own term
        if not self.detect_conflict(message.index, message.term):
            self.add_read(ReadState(message.context, message.index))

    def _on_second_leader(self, message: AppendEntries | Heartbeat) -> None:
        """End a term that has two leaders, because a voter's storage was rolled back."""
        self.become_follower(message.term + 1, None)

    def _on_goodbye(self, message: Goodbye) -> None:
        self.election.is_dismissed = True
        self.become_follower(message.term, None)

    def _lead_append_reply(self, message: AppendEntriesReply) -> None:
        self._require_leadership().on_append_reply(message)

    def _lead_heartbeat_reply(self, message: HeartbeatReply) -> None:
        self._require_leadership().on_heartbeat_reply(message)

    def _lead_read_index(self, message: ReadIndex) -> None:
        self._require_leadership().on_read_index(message)

    _FROM_LEADER: ClassVar[dict[type, Handler]] = {
        AppendEntries: on_append,
        Heartbeat: on_heartbeat,
        InstallSnapshot: on_snapshot,
    }
    _CANDIDATE_STEPS: ClassVar[dict[type, Handler]] = {
        **_FROM_LEADER,
        PreVoteReply: _on_vote_reply,
        RequestVoteReply: _on_vote_reply,
        Goodbye: _on_goodbye,
    }
    STEPS: ClassVar[dict[Role, dict[type, Handler]]] = {
        Role.FOLLOWER: {
            **_FROM_LEADER,
            TimeoutNow: _on_timeout_now,
            ReadIndexReply: _on_read_index_reply,
            Goodbye: _on_goodbye,
        },
        Role.PRE_CANDIDATE: _CANDIDATE_STEPS,
        Role.CANDIDATE: _CANDIDATE_STEPS,
        Role.LEADER: {
            AppendEntries: _on_second_leader,
            Heartbeat: _on_second_leader,
            AppendEntriesReply: _lead_append_reply,
            HeartbeatReply: _lead_heartbeat_reply,
            ReadIndex: _lead_read_index,
        },
    }
    """Handlers by role, for messages of the current term. Every role handles vote requests."""
