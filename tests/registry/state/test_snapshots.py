"""The FSM snapshot format and staged restores."""

import msgspec
import pytest

from lictor.registry.errors import Refused
from lictor.registry.fsm.apply import apply
from lictor.registry.fsm.fsm import FSM
from lictor.registry.model.commands import (
    SERVER,
    AbandonRestore,
    BeginRestore,
    CompleteRestore,
    DeleteKey,
    Entry,
    SetKey,
    StageRestore,
    encode,
)
from lictor.registry.model.questions import ListKeys, ReadKey
from lictor.registry.model.records import KVEntry, ServiceIntentions, SourceIntention
from lictor.registry.queries.answer_cache import AnswerCache
from lictor.registry.state import snapshots
from lictor.registry.state.snapshots import BATCH_RECORDS, Head, Loader, Rows, framed
from lictor.registry.state.store import State, Transaction
from lictor.registry.state.table import Table

KEY = KVEntry(lock_index=0, key="a", flags=0, value=b"", session="", create_index=1, modify_index=1)
ONCE = Rows("kv", msgspec.Raw(msgspec.msgpack.encode([KEY])))
TWICE = Rows("kv", msgspec.Raw(msgspec.msgpack.encode([KEY, KEY])))


class Log:
    """An FSM that applies commands one by one."""

    def __init__(self):
        self.machine = FSM()
        self.index = 0

    def do(self, *commands):
        for command in commands:
            self.index += 1
            (result,) = self.machine.apply([(self.index, encode(Entry(0, SERVER, command)))])
            if isinstance(result, Exception):
                raise result

    @property
    def state(self):
        return self.machine.state

    def frames(self):
        return list(self.state.snapshot().frames())

    def keys(self):
        return {key: row.value for key, row in self.state.kv.rows.items()}


@pytest.fixture
def log():
    return Log()


def saved(**keys):
    """The frames of a state with these keys, each written at an index of its own from 1 on."""
    other = Log()
    other.do(*[SetKey(key, value) for key, value in keys.items()])
    return other.frames()


def restoring(frames, *, id_="r"):
    parts = [StageRestore(id_, number, frame) for number, frame in enumerate(frames)]
    return [BeginRestore(id_), *parts, CompleteRestore(id_, len(parts))]


def test_a_restored_state_replaces_everything_at_once(log):
    log.do(SetKey("old", b"1"))
    *before, last = restoring(saved(new=b"2"))
    log.do(*before)
    assert log.keys() == {"old": b"1"}
    log.do(last)
    assert log.keys() == {"new": b"2"}
    assert log.state.staged is None


def test_records_keep_their_indexes_and_the_states_own_goes_on_from_the_higher(log):
    log.do(*restoring(saved(**{f"k{number}": b"" for number in range(50)})))
    assert log.state.kv.rows["k49"].modify_index == 50
    assert log.state.index == 51
    log.do(SetKey("next", b""))
    assert log.state.kv.rows["next"].create_index == 52


def test_no_answers_index_ever_goes_back_and_every_watcher_is_woken(log):
    questions = [ReadKey("a"), ReadKey("gone"), ReadKey("never"), ListKeys(""), ListKeys("x/")]
    log.do(SetKey("a", b"1"), SetKey("x/1", b""), SetKey("gone", b""), DeleteKey("gone"))
    frames = log.frames()
    log.do(SetKey("a", b"2"), SetKey("x/2", b""), SetKey("gone", b"again"))
    answers = log.machine.answers
    before = [answers.get(question) for question in questions]
    woken = [answer.changed() for answer in before]
    log.do(*restoring(frames))
    assert all(event.is_set() for event in woken)
    after = [answers.get(question) for question in questions]
    for old, new in zip(before, after, strict=True):
        assert new.index > old.index
        assert new.index == log.state.index
    log.do(SetKey("x/3", b""))
    assert answers.get(ListKeys("x/")).index == log.state.index
    assert answers.get(ReadKey("a")).index == log.state.index - 1


def test_listeners_hear_that_anything_may_have_changed(log):
    heard = []
    log.machine.listen(heard.append)
    log.do(*restoring(saved(a=b"1")))
    assert heard == [set()]


def test_the_offset_of_a_restored_state_is_part_of_it(log):
    log.do(*restoring(saved(**{f"k{number}": b"" for number in range(50)})))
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
    log.do(SetKey("old", b"1"), *commands[:half])
    other = Log()
    other.machine.rebuild(log.frames())()
    other.index = log.index
    assert other.frames() == log.frames()
    for each in (log, other):
        each.do(*commands[half:])
    assert other.frames() == log.frames()
    assert "old" not in set(other.keys())


def test_a_second_restore_ends_the_first(log):
    first, second = restoring(saved(a=b"1"), id_="1"), restoring(saved(b=b"2"), id_="2")
    log.do(*first[:2], *second[:2])
    with pytest.raises(Refused, match="another restore began"):
        log.do(first[2])
    log.do(*second[2:])
    assert log.keys() == {"b": b"2"}


def test_a_part_that_is_missing_is_noticed_and_changes_nothing(log):
    log.do(SetKey("old", b"1"))
    begin, *parts, _ = restoring(saved(a=b"1"))
    log.do(begin, *parts[:-1])
    with pytest.raises(Refused, match="ends early"):
        log.do(CompleteRestore("r", len(parts) - 1))
    log.do(begin, parts[0])
    with pytest.raises(Refused, match="a part is missing"):
        log.do(parts[2])
    log.do(AbandonRestore())
    assert log.state.staged is None
    assert log.keys() == {"old": b"1"}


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
    log.do(SetKey("old", b"1"), BeginRestore("r"))
    with pytest.raises(Refused, match="Raft error when restoring snapshot: "):
        log.do(StageRestore("r", 0, b"".join(frames)))
    assert log.state.staged is None
    assert log.keys() == {"old": b"1"}


def test_records_newer_than_their_state_are_refused(log):
    log.do(SetKey("a", b""))
    _, *rest = log.frames()
    loader = Loader(State())
    with pytest.raises(ValueError, match="newer than its index"):
        loader.feed(framed(Head(2, 0, 0, 0, {})) + b"".join(rest))


def test_frames_are_small_whatever_the_records_are(log):
    log.do(*[SetKey(f"k{number}", b"x" * 100_000) for number in range(20)])
    log.do(*[SetKey(f"s{number}", b"") for number in range(2 * BATCH_RECORDS)])
    frames = log.frames()
    assert max(map(len, frames)) < 3 * snapshots.BATCH_BYTES
    assert State.restored(frames).kv.rows == log.state.kv.rows


def test_frames_are_small_with_many_tombstones(log):
    """A longer frame is not read: no server could start again, and none be restored."""
    for number in range(32):
        name = f"{number:04d}{'x' * 40_000}"
        log.do(SetKey(name, b""))
        log.do(DeleteKey(name))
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
    log.do(SetKey("a", b"1"))
    copied = log.state.snapshot()
    log.do(SetKey("a", b"2"), SetKey("b", b""))
    restored = State.restored(copied.frames())
    assert {key: row.value for key, row in restored.kv.rows.items()} == {"a": b"1"}


def test_answers_after_a_restore_are_those_of_the_state_that_was_saved(log):
    log.do(SetKey("a", b"1"), SetKey("a/b", b"2"))
    wanted = log.machine.answers.get(ListKeys("a")).value
    frames = log.frames()
    log.do(DeleteKey("a"), *restoring(frames))
    assert AnswerCache(log.state).get(ListKeys("a")).value == wanted
    entry = encode(Entry(0, SERVER, DeleteKey("a")))
    assert apply(log.state, [(log.index + 1, entry)])[0] == [True]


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
