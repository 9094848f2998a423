"""A voter at a new address may be a clone, so it counts only in a quorum of all voters."""

from itertools import combinations, product

import pytest
from support.raft_core import elect, make_core, pick, turn

from lictor.raft.core.election import Role
from lictor.raft.core.quorum import VoteResult, committed, vote_result
from lictor.raft.membership import Change, ChangeKind, ChangeSet, Configuration, encode
from lictor.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    EntryKind,
    Heartbeat,
    HeartbeatReply,
    RequestVoteReply,
    make_entry,
)

PLACED = Configuration(voters=(1, 2, 3), addresses=((1, "a"), (2, "b"), (3, "c")))
UPDATE = ChangeSet((Change(ChangeKind.UPDATE, 3, "new"),))


def speaks_from(core, member, address):
    core.addresses = {**core.addresses, member: address}
    core.report_address(member)


def acknowledge(core, member):
    """Let ``member`` acknowledge the whole log; return whether all of it is committed."""
    turn(core)
    core.step(AppendEntriesReply(member, core.id, core.term, core.log.last_index))
    turn(core)
    return core.log.committed == core.log.last_index


def leader():
    core = make_core(configuration=PLACED)
    elect(core)
    assert acknowledge(core, 2)
    return core


@pytest.mark.parametrize("count", range(1, 7))
def test_two_quorums_share_a_process_unless_a_majority_is_cloned(count):
    voters = range(count)
    for clones in range(count // 2 + 1):
        choices = [("", "original", "clone")[: 3 if it < clones else 2] for it in voters]
        quorums = []
        for choice in product(*choices):
            processes = {(it, choice[it]) for it in voters if choice[it]}
            moved = {it for it, kind in processes if kind == "clone"}
            agreed = {it: True for it, _ in processes}
            is_quorum = bool(committed(voters, (), agreed, moved))
            assert is_quorum == (vote_result(voters, (), agreed, moved) is VoteResult.WON)
            if is_quorum:
                quorums.append(processes)
        assert all(one & other for one, other in combinations(quorums, 2))


def test_a_new_address_counts_once_the_other_voters_have_committed_it():
    core = leader()
    speaks_from(core, 3, "new")
    core.propose_change(UPDATE)
    assert not acknowledge(core, 3)
    assert acknowledge(core, 2)
    core.propose([b"x"])
    assert acknowledge(core, 3)


def test_voters_that_have_all_moved_commit_together():
    core = leader()
    for member in (1, 2, 3):
        speaks_from(core, member, f"new {member}")
    core.propose([b"x"])
    assert not acknowledge(core, 2)
    assert acknowledge(core, 3)


def test_a_leader_that_has_moved_does_not_count_itself():
    core = leader()
    speaks_from(core, 1, "new")
    core.propose([b"x"])
    assert not acknowledge(core, 2)
    assert acknowledge(core, 3)


def test_a_former_address_does_not_count_from_the_proposal_on():
    core = leader()
    core.propose_change(UPDATE)
    assert not acknowledge(core, 3)


def test_a_candidate_does_not_count_an_address_that_its_log_may_have_replaced():
    core = make_core(configuration=PLACED)
    entry = make_entry(1, 1, EntryKind.CHANGE, encode(UPDATE))
    core.step(AppendEntries(2, 1, 1, 0, 0, 0, (entry,)))
    turn(core)
    core.campaign()
    turn(core)
    core.step(RequestVoteReply(3, 1, core.term))
    assert core.role is Role.CANDIDATE
    core.step(RequestVoteReply(2, 1, core.term))
    assert core.role is Role.LEADER


def test_what_a_clone_has_acknowledged_does_not_count_for_its_original():
    core = leader()
    speaks_from(core, 3, "new")
    core.propose([b"x"])
    assert not acknowledge(core, 3)
    speaks_from(core, 3, "c")
    assert not core.leadership.maybe_commit()


def test_a_new_address_confirms_no_read():
    core = leader()
    speaks_from(core, 3, "new")
    core.read_index(7)
    (heartbeat,) = pick(turn(core), Heartbeat, to=3)
    core.step(HeartbeatReply(3, 1, core.term, heartbeat.round))
    assert not core.take_reads()
    core.step(HeartbeatReply(2, 1, core.term, heartbeat.round))
    assert core.take_reads()
