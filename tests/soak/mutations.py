"""Mutations: bugs that Raft implementations have had, as edits to our source.

Each is applied to a copy, and a test must detect it. The replaced text occurs exactly once in
``raft/`` and the runtime.
"""

from __future__ import annotations

import msgspec


class Mutant(msgspec.Struct, frozen=True, kw_only=True):
    """One fault."""

    name: str
    edits: tuple[tuple[str, str], ...]
    """Pairs of old and new text."""
    noticed_by: tuple[str, ...] = ()
    """``cores FIRST-LAST`` or ``nodes FIRST-LAST`` (seeds, of which one is enough), or a test in
    ``tests/raft``: ``file.py::name``."""
    quick: bool = False
    """Tried in every ``make test-long``; the rest in a soak."""


def fault(name: str, old: str, new: str, *noticed_by: str, quick: bool = False) -> Mutant:
    """A mutation with one edit."""
    return Mutant(name=name, edits=((old, new),), noticed_by=noticed_by, quick=quick)


MUTANTS: tuple[Mutant, ...] = (
    # -- elections -----------------------------------------------------------------------------
    fault(
        "a vote skips the log up-to-date check",
        "(core.vote == message.sender or free or later) and core.log.is_up_to_date(\n"
        "            message.last_index, message.last_term\n        )",
        "core.vote == message.sender or free or later",
        "core/test_raft.py::test_conditions_for_granting_a_vote",
        "cores 0-19",
        "nodes 0-19",
        quick=True,
    ),
    fault(
        "a longer log with an older term counts as more up to date",
        "(last_term, last_index) >= (self.last_term, self.last_index)",
        "last_index >= self.last_index",
        "core/test_log.py::test_log_up_to_date_comparison",
        "core/test_raft.py::test_conditions_for_granting_a_vote",
    ),
    fault(
        "a member votes twice in a term",
        "free = core.vote == 0 and core.leader is None",
        "free = True",
        "core/test_raft.py::test_conditions_for_granting_a_vote",
        "cores 0-19",
        "nodes 0-19",
    ),
    fault(
        "the vote is lost at a restart",
        "self.vote = hard.vote",
        "self.vote = 0",
        "core/test_raft.py::test_conditions_for_granting_a_vote",
        "cores 0-19",
    ),
    fault(
        "term and vote are not written",
        " or self._is_due(hard, ready)",
        "",
        "simulation/test_world_faults.py::test_a_disk_that_fails_ends_the_node_and_nothing_acknowledged_is_lost",
        "nodes 0-19",
        quick=True,
    ),
    fault(
        "a membership change is written without the commit index",
        "or has_change(ready.entries)",
        "or False",
        "node/test_log_writer.py::test_a_membership_change_is_written_with_the_preceding_commit_index",
    ),
    fault(
        "a vote is sent before it is on disk",
        "core.send_after_persist(reply(core.id, message.sender, message.term))",
        "core.send(reply(core.id, message.sender, message.term))",
        "core/test_raft.py::test_a_vote_and_its_term_are_on_disk_before_it_leaves",
        "nodes 0-19",
    ),
    fault(
        "a candidate requests votes before its own is on disk",
        "core.send_after_persist(\n"
        "                    RequestVote(core.id, member, term, last_index, last_term, transfer)\n"
        "                )",
        "core.send(\n"
        "                    RequestVote(core.id, member, term, last_index, last_term, transfer)\n"
        "                )",
        "core/test_raft.py::test_a_candidate_asks_for_votes_only_after_its_own_is_on_disk",
    ),
    fault(
        "half of the votes win an election",
        "needed = len(voters) // 2 + 1",
        "needed = (len(voters) + 1) // 2",
        "core/test_quorum.py::test_agrees_with_the_given_case",
        "cores 0-19",
        "nodes 0-19",
    ),
    fault(
        "an election is won in one half of a joint configuration",
        "results = (majority_vote(voters, votes, moved), majority_vote(outgoing, votes, moved))",
        "results = (majority_vote(voters, votes, moved),)",
        "core/test_quorum.py::test_agrees_with_the_given_case",
    ),
    fault(
        "a pre-vote counts as a vote",
        "is_pre = isinstance(message, PreVoteReply)",
        "is_pre = core.role is Role.PRE_CANDIDATE",
        "core/test_raft.py::test_pre_votes_do_not_count_as_votes",
        "core/test_interaction.py::test_replays_the_given_trace[prevote]",
    ),
    fault(
        "a pre-vote raises terms",
        "        if isinstance(message, PreVote):\n            return True\n",
        "",
        "core/test_raft.py::test_a_pre_vote_changes_no_term_or_timer",
        "core/test_interaction.py::test_replays_the_given_trace[prevote]",
    ),
    fault(
        "a granted pre-vote is recorded as a vote",
        "if isinstance(message, RequestVote):\n            core.election_elapsed = 0",
        "if True:\n            core.election_elapsed = 0",
        "core/test_raft.py::test_a_pre_vote_changes_no_term_or_timer",
        "core/test_interaction.py::test_replays_the_given_trace[prevote]",
    ),
    fault(
        "a candidacy ends while its own vote is being written",
        "return self.vote != 0 and (self.term, self.vote) != (stored.term, stored.vote)",
        "return False",
        "test_elections.py::test_a_disk_that_is_slower_than_the_election_timeout_lets_members_elect",
    ),
    fault(
        "quiet ticks are counted after later messages",
        "        self._ticker.count_quiet(now)  # N5\n",
        "",
        "test_elections.py::test_quiet_ticks_from_before_a_heartbeat_are_not_counted_after_it",
    ),
    fault(
        "a stall delays the leader's next heartbeat",
        "self.leadership.heartbeat_elapsed += count",
        "pass",
        "test_elections.py::test_a_leader_that_stalls_again_and_again_sends_heartbeats_in_between",
    ),
    fault(
        "votes are dropped once the next pre-vote starts",
        "if not is_pre and not self._was_candidate:",
        "if not is_pre and core.role is not Role.CANDIDATE:",
        "test_elections.py::test_a_disk_that_is_slower_than_the_election_timeout_lets_members_elect",
    ),
    fault(
        "a learner campaigns",
        "return core.id in core.configuration.all_voters or",
        "return core.id in core.configuration.members or",
        "core/test_raft.py::test_a_non_voter_with_nothing_to_transfer_never_campaigns",
        quick=True,
    ),
    fault(
        "a member campaigns with an unapplied membership change",
        "return any(entry.kind == EntryKind.CHANGE for entry in waiting)",
        "return False",
        "core/test_raft.py::test_no_campaign_while_a_committed_change_is_unapplied",
    ),
    fault(
        "a leader without a quorum does not step down",
        "and not leadership.quorum_is_active()",
        "and False",
        "core/test_raft.py::test_a_leader_without_a_quorum_steps_down",
        "core/test_interaction.py::test_replays_the_given_trace[checkquorum]",
    ),
    fault(
        "check-quorum ignores the outgoing voters",
        "result = vote_result(configuration.voters, configuration.outgoing, votes, core.moved)\n"
        "        return result is VoteResult.WON",
        "result = vote_result(configuration.voters, (), votes, core.moved)\n"
        "        return result is VoteResult.WON",
        "core/test_faults.py::test_check_quorum_needs_both_halves_of_a_joint_configuration",
    ),
    fault(
        "a member with a higher term never rejoins",
        "if self.config.check_quorum or self.config.pre_vote:\n                # frees",
        "if False:\n                # frees",
        "core/test_raft.py::test_a_member_with_a_higher_term_can_rejoin",
        "core/test_interaction.py::test_replays_the_given_trace[checkquorum]",
    ),
    # -- the log -------------------------------------------------------------------------------
    fault(
        "a follower truncates without a conflict",
        "if not self.matches(entry.index, entry.term):",
        "if entry.index > self.committed:",
        "core/test_log.py::test_only_a_conflict_truncates",
        quick=True,
    ),
    fault(
        "a follower keeps conflicting entries",
        "if not self.matches(entry.index, entry.term):",
        "if entry.index > self.last_index:",
        "core/test_log.py::test_only_a_conflict_truncates",
        "core/test_interaction.py::test_replays_the_given_trace[probe_and_replicate]",
    ),
    fault(
        "a follower appends after a mismatching entry",
        "if not self.matches(prev_index, prev_term):\n            return None\n        for",
        "if prev_index > self.last_index:\n            return None\n        for",
        "core/test_log.py::test_an_append_that_does_not_match_changes_nothing",
        "core/test_interaction.py::test_replays_the_given_trace[probe_and_replicate]",
    ),
    fault(
        "entries are acknowledged before they are on disk",
        "core.send_after_persist(AppendEntriesReply(core.id, leader, core.term, index))",
        "core.send(AppendEntriesReply(core.id, leader, core.term, index))",
        "core/test_faults.py::test_entries_are_acknowledged_after_they_are_on_disk",
        quick=True,
    ),
    fault(
        "a follower acknowledges beyond the matched prefix",
        "        return proven\n\n    def find_conflict",
        "        return self.last_index\n\n    def find_conflict",
        "core/test_log.py::test_only_a_conflict_truncates",
    ),
    fault(
        "a follower commits beyond the matched prefix",
        "self.commit_to(min(commit, proven))",
        "self.commit_to(min(commit, self.last_index))",
        "core/test_log.py::test_commits_no_further_than_what_the_append_proved",
        "core/test_raft.py::test_a_follower_commits_no_further_than_the_matched_prefix",
    ),
    fault(
        "a heartbeat's commit index exceeds the follower's match index",
        "commit = min(progress.match, core.log.committed)",
        "commit = core.log.committed",
        "core/test_interaction.py::test_replays_the_given_trace[lagging_commit]",
    ),
    fault(
        "old entries are committed by counting (figure 8)",
        "index > self.committed and self.term(index) == term",
        "index > self.committed",
        "core/test_raft.py::test_figure_8_an_old_entry_on_a_majority_is_not_yet_committed",
        quick=True,
    ),
    fault(
        "too small a quorum commits",
        "indexes[(count - 1) // 2]",
        "indexes[count // 2]",
        "core/test_interaction.py::test_replays_the_given_trace[confchange_v1_remove_leader]",
        "core/test_quorum.py::test_agrees_with_the_given_case",
    ),
    fault(
        "a joint commit ignores the outgoing voters",
        "min(index, majority_committed(outgoing, acknowledged, moved)) if outgoing else index",
        "index",
        "core/test_quorum.py::test_agrees_with_the_given_case",
    ),
    fault(
        "learners count in the quorum",
        "index = committed(configuration.voters, configuration.outgoing, match, core.moved)",
        "index = committed(tuple(sorted(match)), configuration.outgoing, match, core.moved)",
        "core/test_interaction.py::test_replays_the_given_trace[confchange_disable_validation]",
    ),
    fault(
        "a leader counts its own entries before they are on disk",
        "        core.send_after_persist(AppendEntriesReply(core.id, core.id, term, last))",
        "        self.progress[core.id].maybe_update(last)",
        "core/test_interaction.py::test_replays_the_given_trace[single_node]",
        "core/test_raft.py::test_a_sole_voter_leads_on_its_own",
    ),
    fault(
        "an acknowledgement of an older term counts",
        "elif message.term < self.term:",
        "elif message.term < self.term and not isinstance(message, AppendEntriesReply):",
        "core/test_faults.py::test_an_acknowledgement_of_an_older_term_commits_nothing",
    ),
    fault(
        "a finished write marks replaced entries as stable",
        "self.writing = min(self.writing, after)  # L4",
        "pass",
        "core/test_log.py::test_a_finished_write_does_not_mark_replaced_entries_stable",
    ),
    fault(
        "a new leader appends no empty entry",
        '        self.leadership.append(EntryKind.EMPTY, [b""])\n',
        "",
        "core/test_interaction.py::test_replays_the_given_trace[campaign]",
    ),
    fault(
        "a stale rejection resets a follower's progress",
        "            if rejected <= self.match:  # P1: a stale reply\n"
        "                return False\n",
        "",
        "core/test_faults.py::test_a_stale_rejection_does_not_reset_progress",
    ),
    fault(
        "the log is compacted beyond what is applied and written",
        "index = min(index, self.applied, self.stable)  # L2, and what is unwritten must stay",
        "index = min(index, self.last_index)",
        "core/test_log.py::test_compaction_keeps_what_is_not_applied_or_not_written",
    ),
    # -- snapshots -----------------------------------------------------------------------------
    fault(
        "an outdated snapshot is accepted",
        "    if snapshot.index <= log.committed:\n        return False\n",
        "",
        "core/test_faults.py::test_a_snapshot_from_before_the_log_begins_is_not_taken",
        quick=True,
    ),
    fault(
        "a snapshot replaces a log that already holds it",
        "    if log.matches(snapshot.index, snapshot.term):\n"
        "        log.commit_to(snapshot.index)\n"
        "        return False\n",
        "",
        "core/test_raft.py::test_a_snapshot_that_the_log_holds_only_commits",
    ),
    fault(
        "a snapshot's configuration takes effect before it is installed",
        "    log.restore(snapshot)\n    return True",
        "    log.restore(snapshot)\n    core.configuration = snapshot.configuration\n"
        "    return True",
        "core/test_raft.py::test_a_snapshots_configuration_waits_for_its_installation",
    ),
    fault(
        "replication continues during a snapshot transfer",
        "self.paused or self.state is ProgressState.SNAPSHOT",
        "self.paused",
        "core/test_interaction.py::test_replays_the_given_trace[snapshot_succeed_via_app_resp]",
    ),
    fault(
        "a snapshot that is outdated when it is installed is not followed by a newer one",
        "elif progress.match >= progress.pending_snapshot:",
        "elif False:",
        "core/test_faults.py::test_an_outdated_installed_snapshot_is_followed_by_a_newer_one",
    ),
    fault(
        "an installed snapshot leaves the old log on the disk",
        'db.execute("DELETE FROM log")\n            db.execute("DELETE FROM snapshot")',
        'db.execute("DELETE FROM snapshot")',
        "storage/test_sqlite.py::test_an_installed_snapshot_discards_a_longer_log",
    ),
    fault(
        "the log is compacted past the older retained snapshot",
        "(min(oldest, compact_to),)",
        "(compact_to,)",
        "storage/test_sqlite.py::test_the_log_reaches_back_to_the_older_of_two_snapshots",
    ),
    # -- membership, transfer ------------------------------------------------------------------
    fault(
        "a second membership change is accepted while one is pending",
        "if self.pending_change > core.log.applied:  # D2",
        "if False:",
        "core/test_raft.py::test_only_one_change_may_be_pending",
    ),
    fault(
        "a new leader overlooks a change in its log",
        "self.pending_change = last  # D2",
        "self.pending_change = 0",
        "core/test_raft.py::test_a_new_leader_treats_its_whole_log_as_a_pending_change",
    ),
    fault(
        "a removed leader does not transfer leadership",
        "            if self.is_retiring and self._core.config.on_removal is OnRemoval.HAND_OVER:\n"
        "                self._hand_over()\n",
        "",
        "core/test_raft.py::test_a_leader_that_is_no_voter_any_more_hands_over",
    ),
    fault(
        "a removed leader accepts proposals",
        "if core.id not in self.progress or self.is_retiring:",
        "if core.id not in self.progress:",
        "core/test_faults.py::test_a_leader_that_became_a_learner_proposes_nothing_any_more",
    ),
    fault(
        "a transfer does not wait for the target to catch up",
        "if self.progress[to].match == core.log.last_index:\n            core.send(Timeout",
        "if True:\n            core.send(Timeout",
        "core/test_raft.py::test_a_transfer_waits_until_the_other_has_everything",
    ),
    fault(
        "proposals are accepted during a transfer",
        "if self.transferee is not None:  # D3",
        "if False:",
        "core/test_raft.py::test_nothing_is_proposed_during_a_transfer_and_it_ends_by_itself",
    ),
    # -- reads ---------------------------------------------------------------------------------
    fault(
        "a read index is served before the first commit of the term",
        "        if not self.has_committed:\n"
        "            self._early_reads.append((context, origin))\n"
        "            return\n",
        "",
        "core/test_raft.py::test_a_read_needs_a_commit_of_this_term_and_a_round_that_began_after_it",
    ),
    fault(
        "a read is answered by a round that began before it",
        "PendingRead(context, index, origin, self.round + 1)",
        "PendingRead(context, index, origin, self.round)",
        "core/test_raft.py::test_a_read_needs_a_commit_of_this_term_and_a_round_that_began_after_it",
        quick=True,
    ),
    fault(
        "read contexts repeat after a restart",
        "first=rng.getrandbits(62)",
        "first=0",
        "test_cluster.py::test_read_contexts_differ_across_restarts",
    ),
    fault(
        "a read does not wait until its index is applied",
        "        await driver.applier.reach(index, timeout=self._config.read_timeout)\n",
        "",
        "node/test_long_commands.py::test_the_term_stays_and_commands_keep_their_order",
    ),
    fault(
        "a lease never expires",
        "return now < self._until",
        "return self._until > 0",
        "core/test_faults.py::test_a_lease_counts_from_when_its_round_was_sent",
        "test_cluster.py::test_a_leader_that_is_cut_off_loses_its_lease_before_another_leads",
    ),
    fault(
        "a lease starts at the reply instead of the heartbeat",
        "self.confirmed_at = self._sent.popleft()[1]",
        "self.confirmed_at = (self._sent.popleft(), now)[1]",
        "core/test_faults.py::test_a_lease_counts_from_when_its_round_was_sent",
        quick=True,
    ),
    fault(
        "a lease is as long as the longest election timeout",
        "Lease(config.election_timeout * config.lease_fraction)",
        "Lease(config.election_timeout * 2)",
        "test_cluster.py::test_a_leader_that_is_cut_off_loses_its_lease_before_another_leads",
    ),
    fault(
        "voters ignore the leader's lease",
        "if not core.config.check_quorum:\n            return False\n",
        "return False\n",
        "core/test_raft.py::test_a_follower_with_a_leader_votes_only_in_a_transfer",
        "core/test_interaction.py::test_replays_the_given_trace[checkquorum]",
    ),
    fault(
        "a restarted voter ignores an earlier lease",
        "if self.boot_left > 0:\n            return True",
        "if False:\n            return True",
        "core/test_raft.py::test_a_restarted_voter_grants_nothing_for_one_election_timeout",
    ),
    fault(
        "a lease is renewed after an aborted transfer",
        "self.is_lease_forfeit = True",
        "pass",
        "core/test_faults.py::test_a_lease_that_was_forfeited_comes_back_with_the_next_term",
        "test_cluster.py::test_an_aborted_transfer_may_still_complete",
    ),
    fault(
        "a removed leader keeps its lease",
        "self.is_lease_forfeit |= self.is_retiring",
        "pass",
        "test_cluster.py::test_a_leader_that_removes_itself_has_no_lease_when_it_hands_over",
    ),
    fault(
        "a leader confirms a follower's read after its lease has expired",
        "is_lease_current = self._leader_state.lease.holds(now)",
        "is_lease_current = True",
        "test_slow_peers.py::test_a_leader_without_a_lease_confirms_no_read_of_its_follower",
    ),
    fault(
        "a leader serves lease reads with unapplied commits",
        "if caught_up and driver.applier.index < driver.core.log.committed:",
        "if False:",
        "node/test_long_commands.py::test_the_term_stays_and_commands_keep_their_order",
        quick=True,
    ),
    # -- the driver and its disk ---------------------------------------------------------------
    fault(
        "a failed write is ignored",
        "        await self._future\n        ready = self._ready",
        "        await asyncio.wait({self._future})\n        ready = self._ready",
        "simulation/test_world_faults.py::test_a_disk_that_fails_ends_the_node_and_nothing_acknowledged_is_lost",
        quick=True,
    ),
    Mutant(
        name="writes continue after the first error",
        edits=(
            ("            self._failed = kind is not DiskFull  # S2\n", ""),
            (
                "                self._failed = True\n                self._connection.rollback()",
                "                self._connection.rollback()",
            ),
        ),
        noticed_by=("storage/test_sqlite.py::test_nothing_is_written_after_the_first_error",),
    ),
    fault(
        "another leader's entry resolves a proposal",
        "if proposed_in != entry.term:",
        "if False:",
        "core/test_faults.py::test_an_overwritten_proposal_fails_with_not_leader",
    ),
    fault(
        "a possibly committed proposal is reported as not committed",
        'self._abort(OutcomeUnknown("leadership ended; the write may still take effect"))',
        "self._abort(NotLeader(None))",
        "test_cluster.py::test_a_leader_that_is_cut_off_loses_its_lease_before_another_leads",
    ),
    fault(
        "a recovering member votes",
        "if not granted or self._abstains(message):",
        "if not granted:",
        "test_damaged_members.py::test_a_damaged_member_does_not_elect_one_that_missed_the_writes",
    ),
    fault(
        "a leader does not resend what a follower has lost",
        "if message.hint_index < progress.match:",
        "if False:",
        "test_damaged_members.py::test_the_leader_repairs_a_follower_without_an_election",
    ),
    fault(
        "the watermark is not lowered before the log is shortened",
        "self._marks.write(self._summary.mark.floor(after.mark))",
        "self._marks.write(self._summary.mark)",
        "storage/test_damage.py::test_a_crash_between_the_log_and_the_watermark_is_no_damage",
    ),
    fault(
        "a stream is written to after it was lost",
        "        self.transport = None  # to write to it now would raise in uvloop\n",
        "",
        "transport/test_tcp.py::test_a_message_for_a_stream_that_was_lost_this_instant_is_lost_with_it",
    ),
    fault(
        "a stream from another cluster is accepted",
        "if hello.cluster != handshake.cluster:",
        "if False:",
        "transport/test_handshake.py::test_a_wrong_cluster_or_member_is_rejected",
    ),
)
