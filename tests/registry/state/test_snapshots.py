"""The FSM snapshot format and staged restores."""

import msgspec
import pytest
from support.catalog import Log

from lictor.registry.errors import Refused
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands.base import SERVER
from lictor.registry.model.commands.cluster import (
    AbandonRestore,
    BeginRestore,
    CompleteRestore,
    StageRestore,
)
from lictor.registry.model.commands.kv import DeleteKey, SetKey
from lictor.registry.model.commands.log_entry import Entry, encode
from lictor.registry.model.questions.kv import ListKeys, ReadKey
from lictor.registry.model.records import KVEntry, ServiceIntentions, SourceIntention
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.state import snapshots
from lictor.registry.state.snapshots import BATCH_RECORDS, Head, Loader, Rows, framed
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.table import Table

KEY = KVEntry(lock_index=0, key="a", flags=0, value=b"", session="", create_index=1, modify_index=1)
ONCE = Rows("kv", msgspec.Raw(msgspec.msgpack.encode([KEY])))
TWICE = Rows("kv", msgspec.Raw(msgspec.msgpack.encode([KEY, KEY])))


def keys(log):
    return {key: row.value for key, row in log.state.kv.rows.items()}


def saved(**values):
    """The frames of a state with these keys, each written at an index of its own from 1 on."""
    other = Log()
    other.commit(*[SetKey(key, value) for key, value in values.items()])
    return other.frames()


def restoring(frames, *, id_="r"):
    parts = [StageRestore(id_, number, frame) for number, frame in enumerate(frames)]
    return [BeginRestore(id_), *parts, CompleteRestore(id_, len(parts))]


def test_a_restored_state_replaces_everything_at_once(log):
    log.commit(SetKey("old", b"1"))
    *before, last = restoring(saved(new=b"2"))
    log.commit(*before)
    assert keys(log) == {"old": b"1"}
    log.commit(last)
    assert keys(log) == {"new": b"2"}
    assert log.state.staged is None


def test_records_keep_their_indexes_and_the_states_own_goes_on_from_the_higher(log):
    log.commit(*restoring(saved(**{f"k{number}": b"" for number in range(50)})))
    assert log.state.kv.rows["k49"].modify_index == 50
    assert log.state.index == 51
    log.commit(SetKey("next", b""))
    assert log.state.kv.rows["next"].create_index == 52


def test_no_answers_index_ever_goes_back_and_every_watcher_is_woken(log):
    questions = [ReadKey("a"), ReadKey("gone"), ReadKey("never"), ListKeys(""), ListKeys("x/")]
    log.commit(SetKey("a", b"1"), SetKey("x/1", b""), SetKey("gone", b""), DeleteKey("gone"))
    frames = log.frames()
    log.commit(SetKey("a", b"2"), SetKey("x/2", b""), SetKey("gone", b"again"))
    answers = log.answers
    before = [answers.get(question) for question in questions]
    woken = [answer.changed() for answer in before]
    log.commit(*restoring(frames))
    assert all(event.is_set() for event in woken)
    after = [answers.get(question) for question in questions]
    for old, new in zip(before, after, strict=True):
        assert new.index > old.index
        assert new.index == log.state.index
    log.commit(SetKey("x/3", b""))
    assert answers.get(ListKeys("x/")).index == log.state.index
    assert answers.get(ReadKey("a")).index == log.state.index - 1


def test_a_restore_notifies_listeners_of_a_full_change(log):
    received = []
    log.machine.listen(received.append)
    log.commit(*restoring(saved(a=b"1")))
    assert received == [set()]


def test_the_offset_of_a_restored_state_is_part_of_it(log):
    log.commit(*restoring(saved(**{f"k{number}": b"" for number in range(50)})))
    again = FSM()
    again.rebuild(log.frames())()
    results = again.apply([(log.index + 1, encode(Entry(0, SERVER, SetKey("next", b""))))])
    assert results == [True]
    assert again.state.kv.rows["next"].create_index == 52


@pytest.mark.parametrize("left", [1, 2, 5, 12])
@pytest.mark.parametrize("size", [None, 50])
def test_a_snapshot_taken_while_restoring_can_complete_the_restore(log, left, size):
    parts = saved(**{f"k{number}": b"x" for number in range(20)})
    if size is not None:  # a long frame comes in pieces
        content = b"".join(parts)
        parts = [content[start : start + size] for start in range(0, len(content), size)]
    commands = restoring(parts)
    half = len(commands) - left
    log.commit(SetKey("old", b"1"), *commands[:half])
    other = Log()
    other.machine.rebuild(log.frames())()
    other.index = log.index
    assert other.frames() == log.frames()
    for each in (log, other):
        each.commit(*commands[half:])
    assert other.frames() == log.frames()
    assert "old" not in set(keys(other))


def test_a_second_restore_ends_the_first(log):
    first, second = restoring(saved(a=b"1"), id_="1"), restoring(saved(b=b"2"), id_="2")
    log.commit(*first[:2], *second[:2])
    with pytest.raises(Refused, match="another restore began"):
        log.commit(first[2])
    log.commit(*second[2:])
    assert keys(log) == {"b": b"2"}


def test_a_part_that_is_missing_is_noticed_and_changes_nothing(log):
    log.commit(SetKey("old", b"1"))
    begin, *parts, _ = restoring(saved(a=b"1"))
    log.commit(begin, *parts[:-1])
    with pytest.raises(Refused, match="ends early"):
        log.commit(CompleteRestore("r", len(parts) - 1))
    log.commit(begin, parts[0])
    with pytest.raises(Refused, match="a part is missing"):
        log.commit(parts[2])
    log.commit(AbandonRestore())
    assert log.state.staged is None
    assert keys(log) == {"old": b"1"}


@pytest.mark.parametrize(
    "frames",
    [
        [b"\x00\x00\x00\x00\x00"],
        [b"\xff\xff\xff\xff\x00"],
        [b"\x00\x00\x00\x02\x63\x80"],
        [framed(Rows("kv", msgspec.Raw(b"\x90")))],
        [framed(Head(99, 1, 0, 0, {}))],
        [framed(Head(2, 1, 0, 0, {})), framed(Rows("from-the-future", msgspec.Raw(b"\x90")))],
        [framed(Head(2, 1, 0, 0, {})), framed(Rows("kv", msgspec.Raw(b"\x91\x80")))],
        [framed(Head(2, 1, 0, 0, {})), framed(TWICE)],
        [framed(Head(2, 1, 0, 0, {})), framed(ONCE), framed(ONCE)],
    ],
)
def test_an_undecodable_part_ends_the_restore(log, frames):
    log.commit(SetKey("old", b"1"), BeginRestore("r"))
    with pytest.raises(Refused, match="not restored"):
        log.commit(StageRestore("r", 0, b"".join(frames)))
    assert log.state.staged is None
    assert keys(log) == {"old": b"1"}


def test_records_newer_than_their_state_are_refused(log):
    log.commit(SetKey("a", b""))
    _, *rest = log.frames()
    loader = Loader(State())
    with pytest.raises(ValueError, match="newer than its index"):
        loader.feed(framed(Head(2, 0, 0, 0, {})) + b"".join(rest))


def test_frames_are_small_whatever_the_records_are(log):
    log.commit(*[SetKey(f"k{number}", b"x" * 100_000) for number in range(20)])
    log.commit(*[SetKey(f"s{number}", b"") for number in range(2 * BATCH_RECORDS)])
    frames = log.frames()
    assert max(map(len, frames)) < 3 * snapshots.BATCH_BYTES
    assert State.restored(frames).kv.rows == log.state.kv.rows


def test_frames_are_small_with_many_tombstones(log):
    """A longer frame is not read: no server could start again, and none be restored."""
    for number in range(32):
        name = f"{number:04d}{'x' * 40_000}"
        log.commit(SetKey(name, b""))
        log.commit(DeleteKey(name))
        log.state.services.load_changes({("n", name): number}, {("name", name): number})
        log.state.lock_delays[name] = number
    frames = log.frames()
    assert max(map(len, frames)) < 2 * snapshots.BATCH_BYTES
    restored = State.restored(frames)
    assert list(restored.snapshot().frames()) == frames
    assert len(restored.lock_delays) == 32


def test_a_record_may_be_as_long_as_many_writes_have_made_it(log):
    rules = tuple(
        SourceIntention(name=f"{number}{'x' * 1_000_000}", precedence=9, type="consul")
        for number in range(20)
    )
    record = ServiceIntentions(name="web", sources=rules, create_index=0, modify_index=0)
    log.state.intentions.extend([record])
    assert State.restored(log.frames()).intentions.rows == {"web": record}


def test_a_copy_is_point_in_time(log):
    log.commit(SetKey("a", b"1"))
    copied = log.state.snapshot()
    log.commit(SetKey("a", b"2"), SetKey("b", b""))
    restored = State.restored(copied.frames())
    assert {key: row.value for key, row in restored.kv.rows.items()} == {"a": b"1"}


def test_answers_after_a_restore_are_those_of_the_state_that_was_saved(log):
    log.commit(SetKey("a", b"1"), SetKey("a/b", b"2"))
    expected = log.answers.get(ListKeys("a")).value
    frames = log.frames()
    log.commit(DeleteKey("a"), *restoring(frames))
    assert AnswerCache(log.state).get(ListKeys("a")).value == expected
    assert log.do(DeleteKey("a")) is True


class LaterState(State):
    """The state of a later format version, with one more table."""

    def __init__(self):
        super().__init__()
        self.later = Table("later", record=KVEntry, key_of=lambda entry: entry.key, since=5)


def test_an_older_server_reads_a_snapshot_until_a_new_table_is_used():
    state = LaterState()
    assert State.restored(state.snapshot().frames()).index == 0
    state.replace(LaterState(), index=5)
    assert State.restored(state.snapshot().frames()).index == 5

    change = Transaction(state)
    change.begin(6, 0)
    change.put(state.later, KEY)
    assert list(LaterState.restored(state.snapshot().frames()).later.rows) == ["a"]
    change.begin(7, 0)
    change.delete(state.later, "a")
    assert LaterState.restored(state.snapshot().frames()).later.index == 7


def test_loaded_keys_share_the_memory_of_equal_indexes():
    state = State()
    change = Transaction(state)
    change.begin(2000, 0)
    for key, created in (("a", 1000), ("b", 2000)):
        record = msgspec.structs.replace(KEY, key=key, create_index=created, modify_index=2000)
        change.put(state.kv, record)
    loaded = State.restored(state.snapshot().frames()).kv.rows
    assert loaded == state.kv.rows
    assert loaded["a"].modify_index is loaded["b"].modify_index is loaded["b"].create_index
