"""The outbox: which messages are merged or held, and that a follower gets the same content."""

from __future__ import annotations

from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st

from lictor.raft.config import CoreConfig
from lictor.raft.core.log import Log
from lictor.raft.core.raft import Core
from lictor.raft.membership import Configuration
from lictor.raft.messages import (
    AppendEntries,
    AppendEntriesReply,
    EntryKind,
    HardState,
    HeartbeatReply,
    make_entry,
)
from lictor.raft.node.outbox import Outbox

ENTRIES = [make_entry(index, 1, EntryKind.COMMAND, b"x") for index in range(1, 21)]


def append(after, count, commit=0, *, to=2, term=1):
    entries = tuple(ENTRIES[after : after + count])
    return AppendEntries(1, to, term, after, 1 if after else 0, commit, entries)


def box(*messages, max_entries=100, max_bytes=1_000_000):
    outbox = Outbox(max_entries=max_entries, max_bytes=max_bytes)
    outbox.add(messages)
    return outbox


def test_consecutive_appends_are_merged():
    outbox = box(append(0, 2), append(0, 2, to=3), append(2, 3, commit=1), append(5, 0, commit=4))
    assert outbox.take() == [append(0, 5, commit=4), append(0, 2, to=3)]
    assert not outbox


def test_a_non_consecutive_message_is_sent_separately():
    again = [append(0, 2), append(0, 2), append(3, 1), append(4, 1, term=2)]
    assert box(*again).take() == again


def test_joined_appends_stay_within_the_limits_of_one():
    parts = [append(0, 3), append(3, 3)]
    assert box(*parts, max_entries=5).take() == parts
    assert box(*parts, max_bytes=100).take() == parts
    assert len(box(*parts, max_entries=6).take()) == 1


def test_a_commit_index_update_waits_for_other_messages():
    outbox = box(append(5, 0, commit=5))
    assert outbox.take() == []
    outbox.add([HeartbeatReply(1, 3, 1)])
    assert outbox.take() == [append(5, 0, commit=5), HeartbeatReply(1, 3, 1)]
    assert box(append(5, 0, commit=5)).take(flush=True) == [append(5, 0, commit=5)]


def test_only_the_last_acknowledgement_is_sent():
    first, last = AppendEntriesReply(1, 2, 1, 3), AppendEntriesReply(1, 2, 1, 5)
    rejection = AppendEntriesReply(1, 2, 1, 4, reject=True)
    assert box(first, last).take() == [last]
    assert box(last, first).take() == [last, first]
    assert box(first, rejection, last).take() == [first, rejection, last]


def follower():
    return Core(
        CoreConfig(node_id=2),
        log=Log(),
        hard=HardState(1),
        configuration=Configuration(voters=(1, 2, 3)),
        rng=Random(1),
    )


@given(
    parts=st.lists(st.tuples(st.integers(0, 20), st.integers(0, 5), st.integers(0, 20))),
    limit=st.integers(1, 20),
)
@settings(derandomize=True)
def test_merging_leaves_the_followers_log_the_same(parts, limit):
    """Whatever a leader says, again or out of order: joined, it leads to the same log."""
    messages = [append(after, count, min(commit, after)) for after, count, commit in parts]
    apart, together = follower(), follower()
    for message in messages:
        apart.step(message)
    for message in box(*messages, max_entries=limit).take(flush=True):
        together.step(message)
    assert together.log.last_index == apart.log.last_index
    assert together.log.committed == apart.log.committed
