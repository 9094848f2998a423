"""The commit note, and setting a conflicting log aside, on real files."""

import pytest
from support.state_machines import entries

from lictor.raft.core.watermark import Position
from lictor.raft.membership import Configuration
from lictor.raft.messages import HardState
from lictor.raft.storage.interfaces import CommitNote
from lictor.raft.storage.sqlite import SqliteStorage

LOG = entries(2, [1, 1, 2, 2])


def filled(directory, note):
    storage = SqliteStorage(directory)
    storage.open(new_node_id=7)
    storage.bootstrap(Configuration(voters=(5, 6, 7), cluster_id=9))
    storage.save(HardState(3, 5, 1), LOG)
    storage.note_commit(note)
    return storage


def reopened(directory):
    storage = SqliteStorage(directory)
    try:
        return storage.open(new_node_id=1)
    finally:
        storage.close()


@pytest.mark.parametrize(("position", "commit"), [((2, 4), 4), ((1, 4), 1), ((2, 9), 1)])
def test_a_noted_commit_counts_only_if_the_log_has_that_entry(tmp_path, position, commit):
    filled(tmp_path, CommitNote(Position(*position))).close()
    assert reopened(tmp_path).hard.commit == commit


@pytest.mark.parametrize(
    "damage", [lambda data: data[:-1], lambda data: b"\xff" * 64, bytes.swapcase]
)
def test_a_damaged_note_is_ignored(tmp_path, damage):
    filled(tmp_path, CommitNote(Position(2, 4), ((ord("a"), 1),))).close()
    (tmp_path / "commit").write_bytes(damage((tmp_path / "commit").read_bytes()))
    recovered = reopened(tmp_path)
    assert (recovered.hard.commit, recovered.lost) == (1, None)


def test_a_log_that_is_set_aside_stays_whole_and_the_member_keeps_its_vote(tmp_path):
    storage = filled(tmp_path, CommitNote(Position(2, 5)))
    path, left = storage.set_aside("why")
    storage.close()
    for recovered in (left, reopened(tmp_path)):
        assert (recovered.node_id, recovered.hard) == (7, HardState(3, 5, 0))
        assert (recovered.snapshot, recovered.entries) == (None, [])
        assert recovered.lost is not None
    kept = reopened(tmp_path / path)
    assert (kept.entries, kept.hard.commit, kept.lost) == (LOG, 5, None)
