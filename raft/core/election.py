"""Leader election: campaigning, pre-votes, granting votes, and the voter's side of the lease.

Only the term and the vote, which the core holds, survive a restart.

Invariants
    V1  A vote, and a candidate's vote request, is sent only after the vote is on disk.
    V2  A member that a leader's lease may rely on grants no vote, except for a transfer.
    V3  Votes are counted by sender, and the first reply of each is final. They count until their
        term ends, even if the candidate has started a pre-vote for the next term.
    V4  The election timer stops while a vote is being written. Otherwise a disk that is slower than
        the election timeout would end every candidacy before it began.
"""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING

from lictor.raft.config import OnRemoval
from lictor.raft.messages import (
    EntryKind,
    Goodbye,
    PreVote,
    PreVoteReply,
    RequestVote,
    RequestVoteReply,
)

from .quorum import VoteResult, vote_result

if TYPE_CHECKING:
    from .raft import Core


class Role(StrEnum):
    """What a member is at the moment."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Election:
    """The election state of one member."""

    def __init__(self, core: Core, *, boot_ticks: int) -> None:
        self._core = core
        self.boot_left = boot_ticks
        """Ticks for which a lease from before the restart may rely on this member."""
        self.is_dismissed = False
        """Whether a leader replied that this member is not in its cluster."""
        self.started = 0
        """Elections started since the driver last took this count. A pre-vote starts one."""
        self.transfer_term = 0
        """The last term that is known to have begun with a leadership transfer."""
        self._votes: dict[int, bool] = {}
        """Vote replies in this term."""
        self._pre_votes: dict[int, bool] = {}
        """Pre-vote replies for the next term."""
        self._was_candidate = False
        """Whether this member has been a candidate in this term."""

    @property
    def is_promotable(self) -> bool:
        """Whether this member may campaign."""
        core = self._core
        if core.log.pending_snapshot is not None or core.lost is not None:  # C4
            return False
        return core.id in core.configuration.all_voters or self._must_hand_over()

    def _must_hand_over(self) -> bool:
        """Whether this removed member must campaign because the voters may depend on its log.

        A leader that crashed between its removal and the transfer may have the longest log. Voters
        that have not seen the removal need its vote, but cannot get it with shorter logs. So it
        campaigns among the voters it knows, and transfers leadership at once. A member that has a
        leader refuses it, and that leader replies with Goodbye.
        """
        core = self._core
        return (
            core.config.on_removal is OnRemoval.HAND_OVER
            and bool(core.configuration.voters)
            and core.log.last_index > core.log.committed
            and not self.is_dismissed
        )

    def ticks_to_campaign(self, never: int) -> int:
        """Ticks until the election timeout; ``never`` if this member may not campaign."""
        core = self._core
        timeout = core.election_timeout
        if core.id not in core.configuration.all_voters:
            timeout *= 3  # voters first
        left = timeout - core.election_elapsed
        return left if left >= never or self.is_promotable else never

    def reset(self) -> None:
        """Forget the votes of the last election."""
        self._votes = {}
        self._pre_votes = {}
        self._was_candidate = False

    def forget(self, member: int) -> None:
        """Drop the votes of ``member``."""
        self._votes.pop(member, None)
        self._pre_votes.pop(member, None)

    # -- campaigning ---------------------------------------------------------------------------

    def campaign(self, role: Role, *, transfer: bool = False) -> None:
        """Become a candidate or pre-candidate and request votes, if that is allowed."""
        core = self._core
        if core.role is Role.LEADER or not self.is_promotable or self._change_is_unapplied():
            return
        self.started += role is Role.PRE_CANDIDATE or core.role is not Role.PRE_CANDIDATE
        if role is Role.PRE_CANDIDATE:
            self._pre_votes = {}
            core.leader = None
            term = core.term + 1
        else:
            core.enter_term(core.term + 1)
            core.vote = core.id
            self._was_candidate = True
            term = core.term
        if transfer:
            self.transfer_term = term
        core.role = role
        core.find_moved()
        last_index, last_term = core.log.last_index, core.log.last_term
        for member in core.configuration.all_voters:
            if member == core.id:
                reply = PreVoteReply if role is Role.PRE_CANDIDATE else RequestVoteReply
                core.send_after_persist(reply(core.id, core.id, term))
            elif role is Role.PRE_CANDIDATE:
                core.send(PreVote(core.id, member, term, last_index, last_term))
            else:
                # V1: otherwise a candidate that crashed with unwritten entries could receive votes
                # that were granted to its longer log
                core.send_after_persist(
                    RequestVote(core.id, member, term, last_index, last_term, transfer)
                )

    def _change_is_unapplied(self) -> bool:
        log = self._core.log
        if log.applied >= log.committed:
            return False
        waiting = log.slice(log.applied + 1, log.committed + 1, max_bytes=2**62, max_entries=2**62)
        return any(entry.kind == EntryKind.CHANGE for entry in waiting)

    def count(self, message: PreVoteReply | RequestVoteReply) -> None:
        """Count a reply, which may decide the election."""
        core = self._core
        is_pre = isinstance(message, PreVoteReply)
        if is_pre and core.role is not Role.PRE_CANDIDATE:
            return
        if not is_pre and not self._was_candidate:
            return
        votes = self._pre_votes if is_pre else self._votes
        votes.setdefault(message.sender, not message.reject)  # V3
        configuration = core.configuration
        result = vote_result(configuration.voters, configuration.outgoing, votes, core.moved)
        if result is VoteResult.WON:
            if is_pre:
                self.campaign(Role.CANDIDATE)
            else:
                core.become_leader()
        elif result is VoteResult.LOST and (is_pre or core.role is Role.CANDIDATE):
            core.become_follower(core.term, None)

    # -- voting --------------------------------------------------------------------------------

    def keeps_a_lease(self) -> bool:
        """Whether a leader's lease may rely on this member not to vote now (V2)."""
        core = self._core
        if not core.config.check_quorum:
            return False
        if self.boot_left > 0:
            return True  # the leader from before the restart is unknown, but may hold a lease
        return core.leader is not None and core.election_elapsed < core.config.election_ticks

    def reject_non_member(self, message: RequestVote | PreVote) -> None:
        """On the leader, reply with Goodbye to a candidate that is not a member."""
        core = self._core
        leadership = core.leadership
        if leadership is not None and message.sender not in leadership.progress:
            core.send(Goodbye(core.id, message.sender, core.term, "no member of this cluster"))

    def on_vote_request(self, message: RequestVote | PreVote) -> None:
        """Grant or refuse a vote. Learners vote too: they may have been promoted unknowingly."""
        core = self._core
        if isinstance(message, RequestVote) and message.transfer:
            self.transfer_term = message.term
        free = core.vote == 0 and core.leader is None
        later = isinstance(message, PreVote) and message.term > core.term
        granted = (core.vote == message.sender or free or later) and core.log.is_up_to_date(
            message.last_index, message.last_term
        )
        reply = PreVoteReply if isinstance(message, PreVote) else RequestVoteReply
        if not granted or self._abstains(message):
            core.send_after_persist(reply(core.id, message.sender, core.term, reject=True))
            return
        core.send_after_persist(reply(core.id, message.sender, message.term))
        if isinstance(message, RequestVote):
            core.election_elapsed = 0  # not for a pre-vote, which could stall all elections
            core.vote = message.sender

    def _abstains(self, message: RequestVote | PreVote) -> bool:
        """Whether this member withholds its vote because it is recovering (C4).

        With two voters there would then never be a leader to repair it. So in that case it votes
        for a candidate that has everything it ever acknowledged, as it would have without the
        damage.
        """
        lost = self._core.lost
        if lost is None:
            return False
        has_all = lost.is_exact and (message.last_term, message.last_index) >= lost.position
        return not (has_all and lost.other_voters == 1)
