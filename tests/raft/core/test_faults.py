"""Faults that nothing noticed when they were planted, one test each."""

import asyncio
from random import Random

import pytest
from support.raft_core import THREE, elect, make_core, pick, turn
from support.state_machines import entries

from lictor.raft.core.log import Log
from lictor.raft.core.progress import Inflights, Progress
from lictor.raft.core.raft import Role
from lictor.raft.core.read_index import ReadRounds, ReadState
from lictor.raft.errors import NotLeader
from lictor.raft.membership import Change, ChangeKind, ChangeSet, Configuration
from lictor.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    HardState,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    ReadIndex,
    SnapshotHeader,
    make_entry,
)
from lictor.raft.node.futures import Proposals, Reads
from lictor.raft.node.lease import Lease


def test_entries_are_acknowledged_after_they_are_on_disk():
    core = make_core(2, hard=HardState(1))
    core.step(AppendEntries(1, 2, 1, 0, 0, 0, tuple(entries(1, [1, 1]))))
    assert pick(core.take_messages(), AppendEntriesReply) == []
    assert [reply.index for reply in pick(core.ready().after_persist, AppendEntriesReply)] == [2]


def test_a_snapshot_from_before_the_log_begins_is_not_taken():
    log = Log(base_index=5, base_term=1, entries=entries(6, [1, 1, 1]))
    core = make_core(2, log=log, hard=HardState(1, 0, 8))
    turn(core)
    core.step(InstallSnapshot(1, 2, 1, SnapshotHeader(3, 1, THREE)))
    assert (core.log.last_index, core.log.pending_snapshot) == (8, None)


def test_a_lease_counts_from_when_its_round_was_sent():
    """Raft dissertation, section 6.4.1."""
    lease, rounds = Lease(1.0), ReadRounds()
    number = rounds.start()
    lease.follow(rounds, 10.0)
    rounds.acknowledge(2, number, me=1, voters=(1, 2, 3), outgoing=())
    lease.follow(rounds, 10.8)
    assert lease.holds(10.99)
    assert not lease.holds(11.0)


def test_a_lease_that_was_forfeited_comes_back_with_the_next_term():
    core = make_core()
    for _ in range(2):
        elect(core)
        assert not core.leadership.is_lease_forfeit
        core.transfer(2)
        for _ in range(10):
            core.tick()
        assert core.leadership.transferee is None
        assert core.leadership.is_lease_forfeit
        core.become_follower(core.term, None)


def test_check_quorum_needs_both_halves_of_a_joint_configuration():
    joint = Configuration(voters=(1, 2, 3), outgoing=(1, 4, 5))
    core = make_core(configuration=joint, check_quorum=True)
    elect(core)
    for _ in range(25):
        for member in (2, 3):
            core.step(HeartbeatReply(member, 1, core.term, 0))
        core.tick()
    assert core.role is not Role.LEADER


def test_an_acknowledgement_of_an_older_term_commits_nothing():
    """What it acknowledged may have been replaced since."""
    core = make_core(log=Log(entries=entries(1, [1])), hard=HardState(3))
    elect(core)
    core.step(AppendEntriesReply(2, 1, core.term - 1, core.log.last_index))
    assert core.log.committed == 0
    core.step(AppendEntriesReply(2, 1, core.term, core.log.last_index))
    assert core.log.committed == core.log.last_index


def test_a_leader_that_became_a_learner_proposes_nothing_any_more():
    core = make_core(configuration=Configuration(voters=(1, 2)))
    elect(core)
    core.step(AppendEntriesReply(2, 1, core.term, 1))
    turn(core)
    core.propose_change(ChangeSet((Change(ChangeKind.ADD_LEARNER, 1),)))
    turn(core)
    core.step(AppendEntriesReply(2, 1, core.term, 2))
    turn(core)
    assert (core.role, core.configuration.learners) == (Role.LEADER, (1,))
    with pytest.raises(NotLeader):
        core.propose([b"x"])


def test_a_stale_rejection_does_not_reset_progress():
    progress = Progress(match=5, next_index=6, inflights=Inflights(64, 2**20), active=True)
    progress.become_replicate()
    progress.sent_entries(4, 100)
    assert not progress.maybe_decrease(4, 3)
    assert progress.next == 10


async def test_an_overwritten_proposal_fails_with_not_leader():
    core = make_core(configuration=Configuration(voters=(1,)))
    core.campaign()
    turn(core)
    proposals = Proposals(asyncio.get_running_loop())
    future = proposals.add(b"mine")
    proposals.append(core, 10)
    theirs = make_entry(core.log.last_index, core.term + 1, 0, b"theirs")
    proposals.resolve([theirs], ["theirs"], 2)
    with pytest.raises(NotLeader):
        await future


async def test_a_read_ignores_replies_from_before_a_restart():
    """Seed 2591: a leader that stood still answered after the follower had been restarted."""
    loop, rng = asyncio.get_running_loop(), Random(1)
    core = make_core(2)
    core.step(Heartbeat(1, 2, 1, 0))
    turn(core)
    contexts, futures = [], []
    for _ in range(2):  # two lives
        reads = Reads(loop, first=rng.getrandbits(62))
        futures.append(reads.add(10.0, by_lease=False))
        reads.ask(core, 0.0)
        (question,) = pick(core.take_messages(), ReadIndex)
        contexts.append(question.context)
    reads.answer([ReadState(contexts[0], 5)])
    assert not futures[1].done()
    reads.answer([ReadState(contexts[1], 7)])
    assert futures[1].result() == 7
    futures[0].cancel()


def test_an_outdated_installed_snapshot_is_followed_by_a_newer_one():
    """Otherwise it waits until the driver gives the offer up, and serves no read until then."""
    core = make_core(log=Log(base_index=5, base_term=1), hard=HardState(1, 0, 5))
    core.latest_snapshot = SnapshotHeader(5, 1, THREE)
    elect(core)
    core.step(AppendEntriesReply(3, 1, core.term, 5, reject=True, hint_index=0, hint_term=0))
    assert pick(core.take_messages(), InstallSnapshot, to=3)
    core.step(AppendEntriesReply(2, 1, core.term, 6))
    turn(core)
    core.propose([b"x", b"y"])
    turn(core)
    core.step(AppendEntriesReply(2, 1, core.term, 8))
    turn(core)
    core.latest_snapshot = SnapshotHeader(8, core.term, THREE)
    core.log.compact(8)
    core.step(AppendEntriesReply(3, 1, core.term, 5))
    (offer,) = pick(core.take_messages(), InstallSnapshot, to=3)
    assert offer.snapshot.index == 8


@pytest.mark.parametrize(("periods", "grows"), [(0, True), (1, True), (2, False)])
def test_only_a_quick_acknowledgement_widens_the_window(periods, grows):
    window = Inflights(64, 2**23)
    window.add(1, 500_000)
    for _ in range(periods):
        window.end_period()
    window.free_to(1)
    window.add(2, 500_000)
    assert window.full != grows
