"""When a leader gives up its proposals, and when it accepts new ones."""

import pytest

from lictor.raft.node.commit_watch import COMMIT_TIMEOUT, NO_SPACE, STALLED, CommitWatch

WAITING = {"applied": 5, "committed": 5, "last_index": 9, "has_proposals": True, "has_space": True}
LONG = range(int(COMMIT_TIMEOUT) + 2)


def after(times, watch=None, **facts):
    watch = watch or CommitWatch()
    for now in times:
        watch.tick(now, **WAITING | facts)
    return watch


@pytest.mark.parametrize(
    "facts",
    [{"applied": 4}, {"last_index": 5, "has_proposals": False}, {"grace": 60.0}],
    ids=["applying", "idle", "slow link"],
)
def test_a_long_time_without_a_commit_may_be_no_fault(facts):
    assert not after(LONG, **facts).fault


def test_a_pause_of_the_process_is_no_fault():
    assert not after([0.0, 3600.0]).fault


def test_steady_commits_are_no_fault():
    watch = CommitWatch()
    for now in range(100):
        index = now // 5
        assert not after([now], watch, applied=index, committed=index, last_index=99).fault


@pytest.mark.parametrize(("has_space", "fault"), [(True, STALLED), (False, NO_SPACE)])
def test_proposals_are_refused_until_those_that_were_given_up_are_applied(has_space, fault):
    watch = after(LONG, has_space=has_space)
    assert (watch.fault, watch.is_overdue) == (fault, True)
    assert after([20.0], watch, applied=8, committed=9).fault == fault
    assert not after([21.0], watch, applied=9, committed=9).fault
